//! Reads the lines of a possibly compressed file as UTF-8, in bounded memory.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use anyhow::anyhow;
use encoding_rs::{Encoding, UTF_8};
use encoding_rs_io::DecodeReaderBytesBuilder;
use flate2::read::MultiGzDecoder;

use super::container::Output;
use super::error::LineError;

/// Same as the default of `ingest.request_bytes_max`.
pub(super) const LINE_BYTES_MAX: u64 = 64 << 20;

const GZIP_MAGIC: &[u8] = b"\x1f\x8b";
const ZSTD_MAGIC: &[u8] = b"\x28\xb5\x2f\xfd";
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// A format that the import does not read, and the bytes at an offset by which its files are recognized.
struct Signature {
    offset: usize,
    bytes: &'static [u8],
    /// The format and the remedy.
    advice: &'static str,
}

const SIGNATURES: [Signature; 8] = [
    Signature { offset: 0, bytes: b"\xfd7zXZ\0", advice: "compressed with xz; decompress it with `xz -dk`" },
    Signature {
        offset: 4,
        bytes: b"1AY&SY",
        advice: "compressed with bzip2; decompress it with `bzip2 -dk`",
    },
    Signature {
        offset: 0,
        bytes: b"\x04\x22\x4d\x18",
        advice: "compressed with LZ4; decompress it with `lz4 -d`",
    },
    Signature {
        offset: 0,
        bytes: b"PK\x03\x04",
        advice: "a zip archive or a workbook; extract its files, or save it as CSV",
    },
    Signature { offset: 0, bytes: b"7z\xbc\xaf", advice: "a 7z archive; extract its files" },
    Signature { offset: 256, bytes: b"\0ustar", advice: "a tar archive; extract its files with `tar -xf`" },
    Signature {
        offset: 0,
        bytes: b"ElfFile\0",
        advice: "an event log of Windows; save it as CSV in Event Viewer",
    },
    Signature {
        offset: 0,
        bytes: b"LPKSHHRH",
        advice: "a journal; import the output of `journalctl -o json --file`",
    },
];

/// Fails if the first line of a file is the start of an archive, or of another known binary format.
pub(super) fn check_signature(line: &[u8]) -> anyhow::Result<()> {
    match SIGNATURES.iter().find(|of| line.get(of.offset..).is_some_and(|rest| rest.starts_with(of.bytes))) {
        Some(Signature { advice, .. }) => Err(anyhow!("the file is {advice}")),
        None => Ok(()),
    }
}

pub(super) type Input = Box<dyn Read + Send>;

pub(super) struct Line {
    /// The line's number, from 1.
    pub(super) number: u64,
    /// The content without the line ending; `None` if it exceeds [`LINE_BYTES_MAX`].
    pub(super) bytes: Option<Vec<u8>>,
    pub(super) has_newline: bool,
}

/// The error of a line that exceeds [`LINE_BYTES_MAX`].
pub(super) const TOO_LONG: LineError = LineError::TooLong { bytes_max: LINE_BYTES_MAX };

/// An iterator over the lines that are not blank. It ends after the first error.
pub(super) struct Lines {
    reader: BufReader<Input>,
    number: u64,
    pub(super) is_compressed: bool,
    /// Whether the last line ended in CR, to which a following LF belongs.
    follows_return: bool,
    has_ended: bool,
}

impl Lines {
    /// Detects the compression from the first bytes. A byte order mark overrides `encoding`.
    pub(super) fn new(mut input: Input, encoding: Option<&'static Encoding>) -> io::Result<Self> {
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
        // UTF-8 passes unchecked, because a container runtime can divide a line within a character.
        let text = DecodeReaderBytesBuilder::new()
            .encoding(encoding.filter(|encoding| *encoding != UTF_8))
            .bom_override(true)
            .utf8_passthru(true)
            .build(decoded);
        let reader = BufReader::new(Box::new(text) as Input);
        Ok(Lines { reader, number: 0, is_compressed, follows_return: false, has_ended: false })
    }

    /// Appends the input up to LF, or up to CR if that `ends_at_return`. Returns that byte; `None` if the input ends first.
    fn read_to_ending(&mut self, line: &mut Vec<u8>, ends_at_return: bool) -> io::Result<Option<u8>> {
        loop {
            let buffer = match self.reader.fill_buf() {
                Ok([]) => return Ok(None),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                result => result?,
            };
            if std::mem::take(&mut self.follows_return) && buffer[0] == b'\n' {
                self.reader.consume(1);
                continue;
            }
            let end = memchr::memchr2(b'\n', if ends_at_return { b'\r' } else { b'\n' }, buffer);
            let ending = end.map(|end| buffer[end]);
            let len = end.unwrap_or(buffer.len());
            line.extend_from_slice(&buffer[..len.min((LINE_BYTES_MAX as usize).saturating_sub(line.len()))]);
            self.reader.consume(len + usize::from(end.is_some()));
            if ending.is_some() {
                return Ok(ending);
            }
        }
    }

    fn read_line(&mut self) -> io::Result<Line> {
        let mut bytes = Vec::new();
        let mut ending = self.read_to_ending(&mut bytes, true)?;
        if ending == Some(b'\r') && !bytes.starts_with(b"{") && Output::parse(&bytes).is_some() {
            // In the CRI format, CR is part of the application's output, as in a progress bar.
            bytes.push(b'\r');
            ending = self.read_to_ending(&mut bytes, false)?;
            bytes.pop_if(|byte| *byte == b'\r');
        }
        self.follows_return = ending == Some(b'\r');
        // If the file grows now, the rest of this line must not become a line of its own.
        self.has_ended = ending.is_none();
        let is_too_long = bytes.len() as u64 >= LINE_BYTES_MAX;
        // A file that was truncated under its writer starts with a hole.
        bytes.drain(..bytes.iter().take_while(|byte| **byte == 0).count());
        // Files that were joined have a mark at the start of each.
        if bytes.starts_with(BYTE_ORDER_MARK) {
            bytes.drain(..BYTE_ORDER_MARK.len());
        }
        self.number += 1;
        Ok(Line {
            number: self.number,
            bytes: (!is_too_long).then_some(bytes),
            has_newline: ending.is_some(),
        })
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
                    return Some(Err(anyhow!("cannot read from line {} on: {error}", self.number + 1)));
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
