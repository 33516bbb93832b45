//! Reads the lines of a possibly compressed file in bounded memory.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use anyhow::anyhow;
use flate2::read::MultiGzDecoder;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::error::LineError;

/// Same as the default of `ingest.request_bytes_max`.
pub(super) const LINE_BYTES_MAX: u64 = 64 << 20;

const GZIP_MAGIC: &[u8] = b"\x1f\x8b";
const ZSTD_MAGIC: &[u8] = b"\x28\xb5\x2f\xfd";
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

pub(super) type Input = Box<dyn Read + Send>;

/// The end of a line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    /// The line's number, from 1.
    pub(super) line: u64,
    /// A hash of the file's content up to here.
    hash: u64,
}

pub(super) struct Line {
    pub(super) position: Position,
    /// The content without the line ending; `None` if it exceeds [`LINE_BYTES_MAX`].
    pub(super) bytes: Option<Vec<u8>>,
    pub(super) has_newline: bool,
}

/// The error of a line that exceeds [`LINE_BYTES_MAX`].
pub(super) const TOO_LONG: LineError = LineError::TooLong { bytes_max: LINE_BYTES_MAX };

/// An iterator over the lines that are not blank. It ends after the first error.
pub(super) struct Lines {
    reader: BufReader<Input>,
    position: Position,
    pub(super) is_compressed: bool,
    has_ended: bool,
}

impl Lines {
    /// Detects the compression from the first bytes.
    pub(super) fn new(mut input: Input) -> io::Result<Self> {
        let head = read_up_to(&mut input, 8)?;
        let input = Box::new(Cursor::new(head.clone()).chain(input));
        let mut is_compressed = true;
        let decoded: Input = if head.starts_with(GZIP_MAGIC) {
            Box::new(MultiGzDecoder::new(input))
        } else if head.starts_with(ZSTD_MAGIC) {
            Box::new(zstd::Decoder::new(input)?)
        } else if head.ends_with(ZSTD_MAGIC) {
            Box::new(Frames { input, current: Box::new(io::empty()) })
        } else {
            is_compressed = false;
            input
        };
        Ok(Lines {
            reader: BufReader::new(decoded),
            position: Position::default(),
            is_compressed,
            has_ended: false,
        })
    }

    /// Skips to `position`. Returns false if the file has changed before it.
    pub(super) fn seek(&mut self, position: Position) -> bool {
        let mut positions = self.map_while(Result::ok).map(|line| line.position);
        positions.find(|found| found.line >= position.line) == Some(position)
    }

    fn read_line(&mut self) -> io::Result<Line> {
        let mut bytes = Vec::new();
        (&mut self.reader).take(LINE_BYTES_MAX).read_until(b'\n', &mut bytes)?;
        let hash = xxh3_64_with_seed(&bytes, self.position.hash);
        let has_newline = bytes.pop_if(|byte| *byte == b'\n').is_some();
        let is_too_long = bytes.len() as u64 == LINE_BYTES_MAX;
        if is_too_long {
            self.reader.skip_until(b'\n')?;
        }
        // If the file grows now, the rest of this line must not become a line of its own.
        self.has_ended = !has_newline && !is_too_long;
        bytes.pop_if(|byte| *byte == b'\r');
        if bytes.starts_with(BYTE_ORDER_MARK) {
            bytes.drain(..BYTE_ORDER_MARK.len());
        }
        self.position = Position { line: self.position.line + 1, hash };
        Ok(Line { position: self.position, bytes: (!is_too_long).then_some(bytes), has_newline })
    }
}

impl Iterator for Lines {
    type Item = anyhow::Result<Line>;

    fn next(&mut self) -> Option<Self::Item> {
        while !self.has_ended {
            match self.read_line() {
                Ok(Line { bytes: Some(bytes), .. }) if bytes.trim_ascii().is_empty() => {}
                Ok(line) => return Some(Ok(line)),
                Err(error) => {
                    self.has_ended = true;
                    return Some(Err(anyhow!(
                        "cannot read from line {} on: {error}",
                        self.position.line + 1
                    )));
                }
            }
        }
        None
    }
}

fn read_up_to(input: &mut Input, count: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    input.take(count).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Converts the output of the Collector's file exporter with `compression: zstd` to lines. It writes each request as
/// a big-endian 32-bit length and a zstd frame.
struct Frames {
    input: Input,
    current: Input,
}

impl Read for Frames {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if let count @ 1.. = self.current.read(buffer)? {
            return Ok(count);
        }
        let length = match read_up_to(&mut self.input, 4)?[..] {
            [] => return Ok(0),
            [a, b, c, d] => u64::from(u32::from_be_bytes([a, b, c, d])),
            _ => return Err(io::ErrorKind::UnexpectedEof.into()),
        };
        let frame = read_up_to(&mut self.input, length.min(LINE_BYTES_MAX))?;
        if frame.len() as u64 != length {
            return Err(io::Error::other("a compressed request is truncated or too long"));
        }
        self.current = Box::new(zstd::Decoder::with_buffer(Cursor::new(frame))?.chain(&b"\n"[..]));
        self.current.read(buffer)
    }
}
