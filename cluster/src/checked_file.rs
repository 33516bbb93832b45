//! Small checksummed files that are replaced atomically. All functions do blocking I/O.
//!
//! Layout: magic, one byte for the format edition, XXH3 of the payload, payload. The edition seeds the checksum, so
//! that a corrupt edition byte is not mistaken for another build's.

use std::io;
use std::path::Path;

use oteld_env::Disk;
use oteld_types::{FORMAT_EDITION, check_edition};
use xxhash_rust::xxh3::xxh3_64_with_seed;

const MAGIC: &[u8; 7] = b"otelmet";
/// The byte that stands for edition 0.
const EDITION_BASE: u8 = b'1';
const HEADER: usize = 16;

/// Atomically replaces the file at `path`: a crash leaves either the old or the new content.
pub fn write(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    disk.replace(path, &encode(FORMAT_EDITION, bytes))
}

/// Returns the content of a file of the given edition.
pub(crate) fn encode(edition: u8, payload: &[u8]) -> Vec<u8> {
    [MAGIC.as_slice(), &[EDITION_BASE + edition], &checksum(edition, payload), payload].concat()
}

fn checksum(edition: u8, payload: &[u8]) -> [u8; 8] {
    xxh3_64_with_seed(payload, edition.into()).to_le_bytes()
}

/// Reads the file, verifies its checksum and returns the payload, or `None` if the file does not exist.
///
/// # Errors
/// `InvalidData` if the file is corrupt. An intact file of another edition gives an error that wraps
/// [`ForeignEdition`](oteld_types::ForeignEdition).
pub fn read(disk: &dyn Disk, path: &Path) -> io::Result<Option<Vec<u8>>> {
    if !disk.exists(path)? {
        return Ok(None);
    }
    let mut file = disk.read(path)?;
    let corrupt = |what: &str| {
        io::Error::new(io::ErrorKind::InvalidData, format!("{} is corrupt: {what}", path.display()))
    };
    let Some((header, bytes)) = file.split_at_checked(HEADER) else { return Err(corrupt("too short")) };
    if !header.starts_with(MAGIC) {
        return Err(corrupt("wrong magic"));
    }
    let edition = header[MAGIC.len()].wrapping_sub(EDITION_BASE);
    if header[8..] != checksum(edition, bytes) {
        return Err(corrupt("wrong checksum"));
    }
    check_edition(edition).map_err(io::Error::other)?;
    file.drain(..HEADER);
    Ok(Some(file))
}

#[cfg(test)]
mod tests {
    use oteld_env::RealDisk;

    use super::*;

    #[test]
    fn flipped_bit_is_detected() {
        let dir = tempfile::tempdir().expect("a directory");
        let disk = RealDisk::new();
        let path = dir.path().join("file");
        assert_eq!(read(&disk, &path).expect("reads"), None);
        write(&disk, &path, b"state").expect("writes");
        assert_eq!(read(&disk, &path).expect("reads").as_deref(), Some(&b"state"[..]));
        let intact = disk.read(&path).expect("reads");
        for bit in 0..intact.len() * 8 {
            let mut bytes = intact.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            disk.replace(&path, &bytes).expect("writes");
            let error = read(&disk, &path).expect_err("is corrupt");
            assert_eq!(error.kind(), io::ErrorKind::InvalidData, "bit {bit}");
        }
    }
}
