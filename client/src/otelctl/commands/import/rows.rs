//! Divides the lines of a table into rows of cells. A quote that is not closed costs only its own line.

use std::collections::VecDeque;

use csv_core::{ReadRecordResult, ReaderBuilder};

/// A quote that is open for this many lines is taken for a mistake.
const ROW_LINES_MAX: u64 = 2000;

pub(super) type Cells = Vec<Vec<u8>>;

pub(super) struct RowLine {
    pub(super) number: u64,
    pub(super) bytes: Vec<u8>,
    pub(super) has_newline: bool,
}

pub(super) struct Row {
    /// At least one line.
    pub(super) lines: Vec<RowLine>,
    /// `None` if the row has a quote that is not closed.
    pub(super) cells: Option<Cells>,
}

/// Takes lines, and returns a row once its last line has arrived.
pub(super) struct Rows {
    separator: u8,
    reader: csv_core::Reader,
    /// The lines of the open row, its cells so far, and their ends.
    lines: Vec<RowLine>,
    cells: Vec<u8>,
    ends: Vec<usize>,
}

impl Rows {
    pub(super) fn new(separator: u8) -> Self {
        let reader = ReaderBuilder::new().delimiter(separator).build();
        Rows { separator, reader, lines: Vec::new(), cells: Vec::new(), ends: Vec::new() }
    }

    pub(super) fn push(&mut self, line: RowLine) -> Vec<Row> {
        self.read(VecDeque::from([line]))
    }

    /// Returns the remaining rows at the end of the file.
    pub(super) fn finish(&mut self) -> Vec<Row> {
        let mut rows = Vec::new();
        while !self.lines.is_empty() {
            let mut unread = VecDeque::new();
            rows.push(self.abandon(&mut unread));
            rows.extend(self.read(unread));
        }
        rows
    }

    fn read(&mut self, mut unread: VecDeque<RowLine>) -> Vec<Row> {
        let mut rows = Vec::new();
        while let Some(line) = unread.pop_front() {
            if let Some(first) = self.lines.first()
                && (line.number - first.number >= ROW_LINES_MAX || !self.is_well_quoted(&line.bytes, true))
            {
                unread.push_front(line);
                rows.push(self.abandon(&mut unread));
            } else {
                rows.extend(self.add(line));
            }
        }
        rows
    }

    /// Fails the first line of the open row, and returns its other lines to the `unread` ones.
    fn abandon(&mut self, unread: &mut VecDeque<RowLine>) -> Row {
        for line in self.lines.drain(1..).rev() {
            unread.push_front(line);
        }
        self.reader.reset();
        self.take_row(None)
    }

    fn add(&mut self, line: RowLine) -> Option<Row> {
        // Many writers of TSV do not quote, so their quotes are text.
        if self.lines.is_empty() && self.separator == b'\t' && !self.is_well_quoted(&line.bytes, false) {
            return Some(Row { cells: Some(split(&line.bytes, self.separator)), lines: vec![line] });
        }
        // The blank lines within a cell were skipped.
        let skipped = self.lines.last().map_or(0, |last| line.number - last.number - 1);
        let input = [&b"\n".repeat(skipped as usize)[..], &line.bytes[..], b"\n"].concat();
        let cells_len = self.cells.len();
        let ends_len = self.ends.len();
        self.cells.resize(cells_len + input.len(), 0);
        self.ends.resize(ends_len + 1 + input.split(|byte| *byte == self.separator).count(), 0);
        let (result, _, written, ended) =
            self.reader.read_record(&input, &mut self.cells[cells_len..], &mut self.ends[ends_len..]);
        self.cells.truncate(cells_len + written);
        self.ends.truncate(ends_len + ended);
        self.lines.push(line);
        if result != ReadRecordResult::Record {
            return None;
        }
        let starts = [0].into_iter().chain(self.ends.iter().copied());
        let cells = starts.zip(&self.ends).map(|(start, end)| self.cells[start..*end].to_vec()).collect();
        Some(self.take_row(Some(cells)))
    }

    fn take_row(&mut self, cells: Option<Cells>) -> Row {
        self.cells.clear();
        self.ends.clear();
        Row { lines: std::mem::take(&mut self.lines), cells }
    }

    /// Returns whether each closing quote ends its cell (RFC 4180). Text after one shows that it opens another cell.
    fn is_well_quoted(&self, line: &[u8], starts_in_quotes: bool) -> bool {
        let mut is_quoted = starts_in_quotes;
        for part in line.split(|byte| *byte == self.separator) {
            let quoted = if is_quoted { Some(part) } else { part.strip_prefix(b"\"") };
            let Some(quoted) = quoted else { continue };
            match after_closing_quote(quoted) {
                Some(rest) if !rest.trim_ascii().is_empty() => return false,
                rest => is_quoted = rest.is_none(),
            }
        }
        true
    }
}

fn after_closing_quote(mut quoted: &[u8]) -> Option<&[u8]> {
    loop {
        let rest = &quoted[memchr::memchr(b'"', quoted)? + 1..];
        let Some(after_escape) = rest.strip_prefix(b"\"") else { return Some(rest) };
        quoted = after_escape;
    }
}

/// Divides a line without regard to quotes.
pub(super) fn split(line: &[u8], separator: u8) -> Cells {
    line.split(|byte| *byte == separator).map(<[u8]>::to_vec).collect()
}
