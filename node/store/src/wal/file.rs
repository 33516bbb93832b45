//! WAL file naming, and reading headers and commit groups from a WAL file.

use std::io;
use std::path::{Path, PathBuf};

use bytes::{Bytes, BytesMut};
use memchr::memmem;
use oteld_columnar::format::checksum_matches;
use oteld_env::{Disk, DiskFile};
use xxhash_rust::xxh3::xxh3_64;

use super::WalEnd;
use super::group::{FileHeader, GROUP_MAGIC, GroupHeader, HEADER_BYTES};
use super::record::{Record, RecordError};
use crate::error::OpenError;

/// Path of WAL file `seq`.
pub(crate) fn path(dir: &Path, seq: u64) -> PathBuf {
    dir.join(format!("wal-{seq:020}.log"))
}

/// Parses the sequence number from a WAL file path. Returns `None` for other files.
pub(crate) fn seq_of(path: &Path) -> Option<u64> {
    let name = path.file_name()?.to_str()?;
    let digits = name.strip_prefix("wal-")?.strip_suffix(".log")?;
    if digits.len() == 20 { digits.parse().ok() } else { None }
}

/// A WAL commit group with verified checksums. `payload` holds its encoded records.
#[derive(Clone, Debug)]
pub(crate) struct Group {
    pub header: GroupHeader,
    pub payload: Bytes,
}

impl Group {
    /// Calls `visit` with each record and its file offset.
    ///
    /// # Errors
    /// Fails if a record cannot be decoded or `visit` fails.
    pub(crate) fn each_record<E: From<RecordError>>(
        self,
        mut visit: impl FnMut(u64, Record) -> Result<(), E>,
    ) -> Result<(), E> {
        let Group { header, mut payload } = self;
        let end = header.end().ok_or(RecordError::GroupTooLong)?;
        for _ in 0..header.records {
            let start = end - payload.len() as u64;
            visit(start, Record::decode(&mut payload)?)?;
        }
        if payload.is_empty() { Ok(()) } else { Err(RecordError::TrailingBytes.into()) }
    }
}

/// Fails if another build wrote the WAL file at `path`. An incomplete or corrupt file passes.
pub(crate) fn check_format(disk: &dyn Disk, path: &Path) -> Result<(), OpenError> {
    let mut bytes = [0; HEADER_BYTES];
    match disk.open(path, false).and_then(|file| file.read_exact_at(0, &mut bytes)) {
        Ok(()) => FileHeader::check_format(&bytes).map_err(|source| OpenError::incompatible(path, source)),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
        Err(source) => Err(OpenError::Io { what: format!("cannot read {}", path.display()), source }),
    }
}

/// Reads the header of WAL file `seq`. Returns `None` if the header is missing or invalid.
pub(crate) fn read_header(file: &dyn DiskFile, seq: u64) -> io::Result<Option<FileHeader>> {
    if file.len()? < HEADER_BYTES as u64 {
        return Ok(None);
    }
    let mut bytes = [0; HEADER_BYTES];
    file.read_exact_at(0, &mut bytes)?;
    Ok(FileHeader::decode(&bytes).filter(|header| header.seq == seq))
}

/// Reads the commit group at `offset`, reusing `spare` as the payload buffer. Returns `None` if the group is
/// incomplete, corrupt, misplaced or does not follow `previous`.
pub(crate) fn read_group(
    file: &dyn DiskFile,
    file_header: &FileHeader,
    offset: u64,
    previous: WalEnd,
    spare: &mut BytesMut,
) -> io::Result<Option<Group>> {
    let Some(header) = read_group_header(file, file_header.seq, offset)? else { return Ok(None) };
    let end = header.end().filter(|end| file.len().is_ok_and(|len| *end <= len));
    if end.is_none() || header.boot != file_header.boot || header.previous != previous {
        return Ok(None);
    }
    let mut payload = std::mem::take(spare);
    payload.resize(header.payload_len as usize, 0);
    file.read_exact_at(offset + HEADER_BYTES as u64, &mut payload)?;
    if !checksum_matches(xxh3_64(&payload), header.payload_checksum)
        && !oteld_env::mutant("torn-tail-taken-as-valid")
    {
        return Ok(None);
    }
    Ok(Some(Group { header, payload: payload.freeze() }))
}

fn read_group_header(file: &dyn DiskFile, seq: u64, offset: u64) -> io::Result<Option<GroupHeader>> {
    if offset.checked_add(HEADER_BYTES as u64).is_none_or(|end| file.len().is_ok_and(|len| end > len)) {
        return Ok(None);
    }
    let mut bytes = [0; HEADER_BYTES];
    file.read_exact_at(offset, &mut bytes)?;
    Ok(GroupHeader::decode(&bytes).filter(|header| header.seq == seq && header.offset == offset))
}

/// Scans a WAL file after offset `from` for the first valid commit group header that `counts` accepts. A
/// group is written only after the previous one is synced, so a match proves that all earlier data was
/// synced.
pub(crate) fn find_group_after(
    file: &dyn DiskFile,
    seq: u64,
    from: u64,
    counts: impl Fn(&GroupHeader) -> bool,
) -> io::Result<Option<GroupHeader>> {
    const CHUNK_BYTES: u64 = 1 << 20;
    let len = file.len()?;
    let mut chunk_start = from + 1;
    let mut chunk = Vec::new();
    while chunk_start + HEADER_BYTES as u64 <= len {
        let chunk_len = CHUNK_BYTES.min(len - chunk_start);
        chunk.resize(chunk_len as usize, 0);
        file.read_exact_at(chunk_start, &mut chunk)?;
        for at in find_all(&chunk) {
            let header = read_group_header(file, seq, chunk_start + at as u64)?;
            if header.is_some_and(|header| counts(&header)) {
                return Ok(header);
            }
        }
        let overlap = GROUP_MAGIC.len() as u64 - 1;
        chunk_start += chunk_len - overlap.min(chunk_len - 1);
    }
    Ok(None)
}

/// Finds every occurrence of the commit group magic, including overlapping ones. Must be fast: startup
/// searches a whole file, which is mostly zeros.
fn find_all(bytes: &[u8]) -> impl Iterator<Item = usize> {
    let mut from = 0;
    std::iter::from_fn(move || {
        let at = from + memmem::find(bytes.get(from..)?, GROUP_MAGIC)?;
        from = at + 1;
        Some(at)
    })
}
