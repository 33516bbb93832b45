//! The manifest file format: header, serialized fields and checksum.

use bytes::{Buf, BufMut};
use oteld_columnar::format::{
    BATCH, Difference, IncompatibleFormat, MANIFEST, SEGMENT, WAL, checksum_matches,
};
use xxhash_rust::xxh3::xxh3_64;

use super::Manifest;

/// Size of the header: magic, four versions, reserved bytes, sequence number and payload length.
const HEADER_BYTES: usize = 8 + 4 + 4 + 8 + 8;
const CHECKSUM_BYTES: usize = 8;

/// An error decoding a manifest file.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum FrameError {
    Corrupt(String),
    Incompatible(IncompatibleFormat),
}

/// Encodes the file of manifest `seq`: header, MessagePack map of named fields, xxh3-64 over both.
pub(crate) fn encode(seq: u64, manifest: &Manifest) -> Vec<u8> {
    let payload = rmp_serde::to_vec_named(manifest).expect("a manifest is plain data in memory");
    let mut out = Vec::with_capacity(HEADER_BYTES + payload.len() + CHECKSUM_BYTES);
    out.put_slice(&MANIFEST.magic);
    out.put_slice(&[MANIFEST.version, WAL.version, BATCH.version, SEGMENT.version]);
    out.put_u32_le(0);
    out.put_u64_le(seq);
    out.put_u64_le(payload.len() as u64);
    out.put_slice(&payload);
    let checksum = xxh3_64(&out);
    out.put_u64_le(checksum);
    out
}

/// Decodes the file of manifest `seq`.
pub(crate) fn decode(seq: u64, bytes: &[u8]) -> Result<Manifest, FrameError> {
    let corrupt = |what: &str| FrameError::Corrupt(what.to_owned());
    if bytes.len() < HEADER_BYTES + CHECKSUM_BYTES {
        return Err(corrupt("the file is truncated"));
    }
    let (framed, mut checksum) = bytes.split_at(bytes.len() - CHECKSUM_BYTES);
    let (mut header, payload) = framed.split_at(HEADER_BYTES);
    if !checksum_matches(xxh3_64(framed), checksum.get_u64_le()) {
        return Err(corrupt("checksum mismatch"));
    }
    check_formats(header).map_err(FrameError::Incompatible)?;
    header.advance(8 + 4 + 4);
    if header.get_u64_le() != seq || header.get_u64_le() != payload.len() as u64 {
        return Err(corrupt("the manifest header does not match the file name or length"));
    }
    // The checksum is valid, so these are the bytes that some build wrote. Corruption would quarantine the store.
    rmp_serde::from_slice(payload).map_err(|error| {
        FrameError::Incompatible(MANIFEST.incompatible(Difference::Content(error.to_string().into())))
    })
}

/// The header has the versions of all formats, so that a build rejects the directory before it modifies any file.
fn check_formats(header: &[u8]) -> Result<(), IncompatibleFormat> {
    let (magic, versions) = header.split_at(MANIFEST.magic.len());
    MANIFEST.check(magic, versions[0])?;
    WAL.check_version(versions[1])?;
    BATCH.check_version(versions[2])?;
    SEGMENT.check_version(versions[3])
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use oteld_columnar::model::{Shard, Signal, Tenant};
    use oteld_types::{LogPosition, LogPrefix, ReplicaId};

    use super::*;
    use crate::manifest::cursor::Cursor;
    use crate::manifest::floors::Floors;
    use crate::manifest::log_gaps::{InstallOrigin, InstallRecord, LogGaps, Source};
    use crate::manifest::{BootRecord, FenceEntry};
    use crate::segment::ObjectFault;

    fn floors() -> Floors {
        let own = [(Signal::Logs, [(Tenant::default(), 9)].into())].into();
        Floors { everyone: [(Signal::Traces, 4)].into(), own, version: 3 }
    }

    fn manifest() -> Manifest {
        let mut manifest = Manifest::new(ReplicaId(u128::MAX - 5));
        manifest.cluster = Some(7);
        manifest.boots.insert(1, BootRecord { nonce: 2, end: Some(3) });
        manifest.entries.insert(Shard(4), FenceEntry { epoch: 5, encoded: Bytes::from_static(b"map") });
        let held = LogPrefix { boot: 2, nonce: 7, sequence: 3 };
        let cursors = [(Shard(1), Cursor { since: 4, held })].into();
        manifest.cursors.insert(ReplicaId(1 << 100), cursors);
        manifest.raise_floors(&floors());
        let source = Source { replica: ReplicaId(3), held, shards: [(Shard(3), 8)].into() };
        let position = LogPosition { boot: 1, sequence: 2 };
        let install = InstallRecord { position, origin: InstallOrigin::Snapshot(source) };
        let gone_of = [(Shard(2), position)].into();
        manifest.gaps = LogGaps { gone: position, gone_of, installs: vec![install] };
        manifest.dropped.0.insert(Shard(9), 11);
        manifest.lost = Some("a disk".to_owned());
        manifest
    }

    #[test]
    fn a_manifest_round_trips() {
        assert_eq!(decode(6, &encode(6, &manifest())), Ok(manifest()));
    }

    #[test]
    fn archived_objects_are_stored_apart_from_other_faults() {
        let faults = [("a", ObjectFault::Archived), ("b", ObjectFault::Missing)];
        let faults = BTreeMap::from(faults.map(|(name, fault)| (name.to_owned(), fault)));
        let mut written = manifest();
        written.set_faults(faults.clone());
        let read = decode(6, &encode(6, &written)).unwrap();
        assert_eq!(read.faults(), faults);
        assert!(read.object_faults.keys().eq(["b"]));
    }

    #[test]
    fn corruption_and_a_wrong_name_are_detected() {
        let bytes = encode(6, &manifest());
        assert!(decode(7, &bytes).is_err());
        for at in 0..bytes.len() {
            let mut corrupt = bytes.clone();
            corrupt[at] ^= 1;
            assert!(matches!(decode(6, &corrupt), Err(FrameError::Corrupt(_))), "byte {at}");
            assert!(decode(6, &bytes[..at]).is_err(), "length {at}");
        }
    }

    #[test]
    fn an_intact_manifest_that_cannot_be_decoded_names_the_field() {
        let mut bytes = encode(6, &manifest());
        let name = bytes.windows(5).position(|window| window == b"boots").unwrap();
        bytes[name] = b'r';
        bytes.truncate(bytes.len() - CHECKSUM_BYTES);
        bytes.put_u64_le(xxh3_64(&bytes));
        let Err(FrameError::Incompatible(error)) = decode(6, &bytes) else { panic!("not incompatible") };
        assert!(error.to_string().contains("`boots`"), "{error}");
    }

    #[test]
    fn floors_round_trip_and_are_raised_once() {
        let mut manifest = manifest();
        assert_eq!(manifest.floors, floors());
        assert!(!manifest.raise_floors(&floors()));
    }
}
