//! The buffered output file of a segment writer.

use std::fmt;
use std::path::{Path, PathBuf};

use oteld_columnar::column::FormatError;
use oteld_env::{Disk, DiskFile};
use xxhash_rust::xxh3::Xxh3;

use super::SegmentError;

/// Size of the write buffer in bytes.
const BUFFER_BYTES: usize = 1 << 20;

/// A buffered file writer that computes a running checksum.
pub(super) struct Output {
    file: Box<dyn DiskFile>,
    path: PathBuf,
    buffer: Vec<u8>,
    /// Number of bytes written to the file, excluding the buffer.
    written: u64,
    hash: Xxh3,
}

impl fmt::Debug for Output {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Output").field("path", &self.path).field("position", &self.position()).finish()
    }
}

impl Output {
    /// Creates the file, truncating any existing one.
    pub(super) fn create(disk: &dyn Disk, path: &Path) -> Result<Self, SegmentError> {
        let file = disk.open(path, true).map_err(SegmentError::io("create", path))?;
        file.set_len(0).map_err(SegmentError::io("truncate", path))?;
        Ok(Output { file, path: path.to_owned(), buffer: Vec::new(), written: 0, hash: Xxh3::new() })
    }

    /// Fails unless `is_valid`. Not an assertion, because a merge takes its rows from files that may be corrupt.
    pub(super) fn check(&self, is_valid: bool, what: &'static str) -> Result<(), SegmentError> {
        if is_valid { Ok(()) } else { Err(SegmentError::corrupt(&self.path)(FormatError::Invalid { what })) }
    }

    /// Returns the xxh3 of everything written so far.
    pub(super) fn checksum(&self) -> u64 {
        self.hash.digest()
    }

    /// Writes the buffer and fsyncs the file. Returns its length.
    pub(super) fn finish(mut self) -> Result<u64, SegmentError> {
        self.flush()?;
        self.file.sync_data().map_err(SegmentError::io("sync", &self.path))?;
        Ok(self.written)
    }

    pub(super) fn position(&self) -> u64 {
        self.written + self.buffer.len() as u64
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<(), SegmentError> {
        self.hash.update(bytes);
        for piece in bytes.chunks(BUFFER_BYTES) {
            self.buffer.extend_from_slice(piece);
            if self.buffer.len() >= BUFFER_BYTES {
                self.flush()?;
            }
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<(), SegmentError> {
        self.file.write_all_at(self.written, &self.buffer).map_err(SegmentError::io("write", &self.path))?;
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }
}
