//! Binary encoding of WAL file headers and commit group headers.

use bytes::{Buf, BufMut};
use oteld_columnar::format::{IncompatibleFormat, WAL, checksum_matches};
use oteld_types::{Boot, ReplicaId};
use xxhash_rust::xxh3::xxh3_64;

use super::WalEnd;

/// Size of a file header or a commit group header in bytes.
pub(crate) const HEADER_BYTES: usize = 96;
const CHECKSUM_AT: usize = HEADER_BYTES - 8;
/// Offset of the format version in a file header.
const VERSION_AT: usize = 72;
pub(crate) const GROUP_MAGIC: &[u8; 8] = b"OTELDGRP";

/// The header of a WAL file.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct FileHeader {
    pub seq: u64,
    pub replica: ReplicaId,
    pub boot: Boot,
    /// The last log sequence number assigned before this file in the same run of the store, or 0 if none.
    pub start_sequence: u64,
    /// The synced end of the previous WAL file. Any bytes after it were never acknowledged.
    pub previous: WalEnd,
}

/// The header of a WAL commit group, the records written with one fsync.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct GroupHeader {
    pub seq: u64,
    /// Offset of this header in the file.
    pub offset: u64,
    pub boot: Boot,
    /// Sequence number of the commit group's first request part.
    pub first_sequence: u64,
    /// Number of log positions in the commit group, one per request part.
    pub positions: u32,
    pub records: u32,
    pub payload_len: u64,
    pub payload_checksum: u64,
    /// End of the previous commit group, which was synced before this group was written.
    pub previous: WalEnd,
}

impl FileHeader {
    pub(crate) fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        let mut out = &mut bytes[..];
        out.put_slice(&WAL.magic);
        out.put_u64_le(self.seq);
        out.put_u128_le(self.replica.0);
        out.put_u64_le(self.boot.counter);
        out.put_u64_le(self.boot.nonce);
        out.put_u64_le(self.start_sequence);
        out.put_u64_le(self.previous.seq);
        out.put_u64_le(self.previous.offset);
        bytes[VERSION_AT] = WAL.version;
        seal(bytes)
    }

    /// Fails if `bytes` are an intact header of another build. A torn or corrupt header passes.
    pub(crate) fn check_format(bytes: &[u8; HEADER_BYTES]) -> Result<(), IncompatibleFormat> {
        // A misdirected write can leave an intact group header here, which is corruption.
        if !is_sealed(bytes) || bytes.starts_with(GROUP_MAGIC) {
            return Ok(());
        }
        WAL.check(&bytes[..WAL.magic.len()], bytes[VERSION_AT])
    }

    /// Decodes a file header. Returns `None` if the magic or checksum is wrong.
    pub(crate) fn decode(bytes: &[u8; HEADER_BYTES]) -> Option<FileHeader> {
        let mut fields = check(bytes, &WAL.magic)?;
        Some(FileHeader {
            seq: fields.get_u64_le(),
            replica: ReplicaId(fields.get_u128_le()),
            boot: Boot { counter: fields.get_u64_le(), nonce: fields.get_u64_le() },
            start_sequence: fields.get_u64_le(),
            previous: WalEnd { seq: fields.get_u64_le(), offset: fields.get_u64_le() },
        })
    }
}

impl GroupHeader {
    pub(crate) fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        let mut out = &mut bytes[..];
        out.put_slice(GROUP_MAGIC);
        out.put_u64_le(self.seq);
        out.put_u64_le(self.offset);
        out.put_u64_le(self.boot.counter);
        out.put_u64_le(self.boot.nonce);
        out.put_u64_le(self.first_sequence);
        out.put_u32_le(self.positions);
        out.put_u32_le(self.records);
        out.put_u64_le(self.payload_len);
        out.put_u64_le(self.payload_checksum);
        out.put_u64_le(self.previous.seq);
        out.put_u64_le(self.previous.offset);
        seal(bytes)
    }

    /// Decodes a commit group header. Returns `None` if the magic or checksum is wrong.
    pub(crate) fn decode(bytes: &[u8; HEADER_BYTES]) -> Option<GroupHeader> {
        let mut fields = check(bytes, GROUP_MAGIC)?;
        Some(GroupHeader {
            seq: fields.get_u64_le(),
            offset: fields.get_u64_le(),
            boot: Boot { counter: fields.get_u64_le(), nonce: fields.get_u64_le() },
            first_sequence: fields.get_u64_le(),
            positions: fields.get_u32_le(),
            records: fields.get_u32_le(),
            payload_len: fields.get_u64_le(),
            payload_checksum: fields.get_u64_le(),
            previous: WalEnd { seq: fields.get_u64_le(), offset: fields.get_u64_le() },
        })
    }

    /// Returns the file offset at which the commit group ends, or `None` on overflow.
    pub(crate) fn end(&self) -> Option<u64> {
        self.offset.checked_add(HEADER_BYTES as u64)?.checked_add(self.payload_len)
    }
}

fn seal(mut bytes: [u8; HEADER_BYTES]) -> [u8; HEADER_BYTES] {
    let checksum = xxh3_64(&bytes[..CHECKSUM_AT]);
    bytes[CHECKSUM_AT..].copy_from_slice(&checksum.to_le_bytes());
    bytes
}

fn is_sealed(bytes: &[u8; HEADER_BYTES]) -> bool {
    let (fields, checksum) = bytes.split_at(CHECKSUM_AT);
    checksum_matches(&xxh3_64(fields).to_le_bytes()[..], checksum)
}

fn check<'a>(bytes: &'a [u8; HEADER_BYTES], magic: &[u8; 8]) -> Option<&'a [u8]> {
    bytes[..CHECKSUM_AT].strip_prefix(magic).filter(|_| is_sealed(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_round_trip_and_bit_flips_are_detected() {
        let boot = Boot { counter: 4, nonce: 5 };
        let previous = WalEnd { seq: 1, offset: 2 };
        let file = FileHeader { seq: 2, replica: ReplicaId(3), boot, start_sequence: 6, previous };
        let group = GroupHeader {
            seq: 2,
            offset: 96,
            boot,
            first_sequence: 7,
            positions: 8,
            records: 9,
            payload_len: 10,
            payload_checksum: 11,
            previous,
        };
        assert_eq!(FileHeader::decode(&file.encode()), Some(file));
        assert_eq!(GroupHeader::decode(&group.encode()), Some(group));
        for bit in 0..HEADER_BYTES * 8 {
            let mut one = file.encode();
            let mut other = group.encode();
            one[bit / 8] ^= 1 << (bit % 8);
            other[bit / 8] ^= 1 << (bit % 8);
            assert!(FileHeader::decode(&one).is_none() && GroupHeader::decode(&other).is_none(), "{bit}");
        }
    }
}
