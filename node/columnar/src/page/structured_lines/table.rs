//! Writes structured lines as a field table, and prints them again.

use oteld_env::bound;

use super::split::{Member, MemberValue, split};
use super::{AssembledLines, INVALID, LINE_BYTES_MAX, numbers, spelling};
use crate::attributes::{Blocks, FieldRows, FieldTable, FieldTableWriter, GROUP, Shapes};
use crate::column::{FormatError, Scalar, Selection, Table, TableWriter, Vector, values};

/// A line needs this many members, including its root. Text with a single `=` is rarely structured.
const MEMBERS_MIN: usize = 3;

/// The lines of a page are stored as text unless the average column has this many values. Otherwise, the lines are too few, or
/// their keys are data.
const COLUMN_VALUES_MIN: usize = 32;

/// Adds the structured lines among `bodies` to `page`. Returns whether each row is one; `None` if the page gets no table.
pub(in super::super) fn encode(page: &mut TableWriter<'_>, bodies: &[Scalar<'_>]) -> Option<Vec<bool>> {
    if bodies.iter().map(|body| body.memory_bytes()).sum::<usize>() > LINE_BYTES_MAX {
        return None;
    }
    let mut table = Shapes::default();
    let mut is_structured = Vec::with_capacity(bodies.len());
    let mut members = Vec::new();
    let mut groups = Vec::new();
    for body in bodies {
        members.clear();
        let is_split = matches!(*body, Scalar::Text(line) if split(line, &mut members).is_some());
        if !is_split || members.len() < MEMBERS_MIN {
            members.clear();
        }
        is_structured.push(!members.is_empty());
        push_row(&mut table, &members, &mut groups);
    }

    let value_count: usize = table.columns.iter().map(|column| column.values.len()).sum();
    if value_count == 0 || value_count < bound("line values", COLUMN_VALUES_MIN) * table.columns.len() {
        return None;
    }
    for column in table.columns.iter_mut().filter(|column| column.code == values::TEXT) {
        if let Some(typed) = numbers::typed(&column.values) {
            column.code = typed[0].type_code();
            column.values = typed;
        }
    }
    FieldTableWriter::new(table).encode(page, Blocks::LINES);
    Some(is_structured)
}

/// Appends a row. `groups` is a buffer for the column of the current group at each depth.
fn push_row<'a>(table: &mut Shapes<'a>, members: &[Member<'a>], groups: &mut Vec<u32>) {
    let mut shape = Shapes::EMPTY;
    for &Member { depth, key, value } in members {
        let (code, scalar) = match value {
            MemberValue::Group => (GROUP, Scalar::EMPTY),
            MemberValue::Text(text) => (values::TEXT, Scalar::Text(text)),
            MemberValue::None => (values::EMPTY, Scalar::EMPTY),
        };
        groups.truncate(depth);
        let column = table.extend_shape(&mut shape, groups.last().copied(), key, code);
        table.columns[column].values.push(scalar);
        groups.extend((code == GROUP).then_some(column as u32));
    }
    table.push_row(shape);
}

/// Returns whether each row of the page has its body in `table`.
pub(super) fn structured_rows(table: &FieldTable, page: &mut Table<'_>) -> Result<Vec<bool>, FormatError> {
    let mut has_root = vec![false; table.shape_count()];
    for root in [spelling::JSON_ROOT, spelling::LOGFMT_ROOT].into_iter().filter_map(|key| table.root(key)) {
        let counts = table.open(page, root.index)?.counts;
        has_root.iter_mut().zip(counts).for_each(|(has_root, count)| *has_root |= count > 0);
    }
    Ok(table.shapes.iter().map(|shape| has_root[*shape as usize]).collect())
}

/// Prints the lines of the selected rows, which must be [structured](structured_rows).
pub(super) fn assemble(
    table: &FieldTable,
    page: &mut Table<'_>,
    selection: &Selection,
) -> Result<AssembledLines, FormatError> {
    let rows = table.rows(page, selection)?;
    let mut printer = Printer::new(table, &rows);
    let mut lengths = Vec::with_capacity(selection.len());
    let printed = rows.for_each(selection, |columns| {
        let start = printer.text.len();
        printer.print(columns)?;
        lengths.push(printer.text.len() - start);
        Some(())
    });
    printed.ok_or(INVALID)?;
    Ok(AssembledLines { text: printer.text, lengths })
}

/// A column, with the text around its values.
struct PrintedColumn<'r> {
    /// The key, after a comma if the column needs one between members.
    prefix: Box<[u8]>,
    has_comma: bool,
    closer: Option<u8>,
    group: Option<u32>,
    code: u8,
    values: &'r Vector,
    /// The codes of the values that have not been printed.
    codes: std::slice::Iter<'r, u32>,
}

struct Printer<'r> {
    columns: Vec<PrintedColumn<'r>>,
    /// The groups that the current line has not closed, outermost first.
    open_groups: Vec<u32>,
    text: Vec<u8>,
}

impl<'r> Printer<'r> {
    fn new(table: &FieldTable, rows: &'r FieldRows) -> Self {
        let mut columns = Vec::with_capacity(rows.values.len());
        // Growing the text instead would take up to three times its size.
        let mut capacity = 0;
        for (index, values) in rows.values.iter().enumerate() {
            let key = table.key(index);
            let group = table.group(index);
            let has_comma = group.is_some_and(|group| spelling::follows_comma(table.key(group), key));
            let column = PrintedColumn {
                prefix: [if has_comma { "," } else { "" }, key].concat().into_bytes().into(),
                has_comma,
                closer: spelling::closer(key).bytes().next(),
                group: group.map(|group| group as u32),
                code: table.code(index),
                values,
                codes: values.codes().iter(),
            };
            let lengths =
                values.map_codes(|value| column.prefix.len() + value.map_or(0, numbers::len_max) + 1);
            capacity += values.codes().iter().map(|code| lengths[*code as usize]).sum::<usize>();
            columns.push(column);
        }
        Printer { columns, open_groups: Vec::new(), text: Vec::with_capacity(capacity.min(LINE_BYTES_MAX)) }
    }

    /// Appends the line that has the next value of each of `columns`. Returns `None` if the table is corrupt.
    fn print(&mut self, columns: &[u32]) -> Option<()> {
        let mut group = None;
        let mut is_first_member = true;
        for index in columns {
            while self.columns[*index as usize].group != group {
                self.close_group()?;
                group = self.open_groups.last().copied();
                is_first_member = false;
            }
            let column = &mut self.columns[*index as usize];
            self.text.extend_from_slice(&column.prefix[usize::from(column.has_comma && is_first_member)..]);
            is_first_member = column.code == GROUP;
            if column.code == GROUP {
                self.open_groups.push(*index);
                group = Some(*index);
            } else if column.code != values::EMPTY {
                numbers::write(column.values.decode(*column.codes.next()?)?, &mut self.text);
                self.text.extend(column.closer);
            }
            if self.text.len() > LINE_BYTES_MAX {
                return None;
            }
        }
        while self.close_group().is_some() {}
        Some(())
    }

    /// Returns `None` if no group is open.
    fn close_group(&mut self) -> Option<()> {
        let group = self.open_groups.pop()?;
        self.text.extend(self.columns[group as usize].closer);
        Some(())
    }
}
