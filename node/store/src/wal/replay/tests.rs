//! Replay tests on hand-built WALs that cannot be produced through the store's API.

use std::path::Path;

use bytes::Bytes;
use oteld_env::{Disk, Random, SimDisk};
use oteld_types::Boot;

use super::*;
use crate::wal::record::Record;
use crate::wal::writer::{WalOptions, WalWriter};

const BOOT: Boot = Boot { counter: 1, nonce: 77 };
const REPLICA: ReplicaId = ReplicaId(5);

/// A replay visitor that counts commit groups.
#[derive(Default)]
struct Groups(usize);

impl ReplayVisitor for Groups {
    fn flushed(&mut self, _: WalFile, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn file(&mut self, _: WalFile) {}

    fn group(&mut self, _: Group) -> Result<(), RecordError> {
        self.0 += 1;
        Ok(())
    }
}

fn dir() -> &'static Path {
    Path::new("/wal")
}

fn options() -> WalOptions {
    WalOptions { dir: dir().to_owned(), replica: REPLICA, boot: BOOT, file_bytes: 8 << 10, min_free_bytes: 0 }
}

fn writer(disk: &SimDisk) -> WalWriter {
    disk.create_dir_all(dir()).unwrap();
    WalWriter::create(Arc::new(disk.clone()), options(), 1, WalEnd::default()).unwrap()
}

fn disk() -> SimDisk {
    SimDisk::new(Random::from_seed(1), 1 << 20)
}

fn part(batch: impl Into<Bytes>) -> Record {
    Record::Parts { batch: batch.into(), accepted: vec![0] }
}

fn read(disk: &SimDisk) -> (Result<WalReplay, OpenError>, usize) {
    let facts = WalFacts {
        replica: REPLICA,
        floor: 1,
        end: WalEnd::default(),
        boots: [(BOOT.counter, BOOT.nonce)].into(),
    };
    let mut groups = Groups::default();
    (replay(disk, dir(), &facts, &mut groups), groups.0)
}

#[test]
fn valid_group_past_recorded_end_is_data_loss() {
    let disk = disk();
    let mut wal = writer(&disk);
    wal.write(&[part("first")]).unwrap();
    let first = disk.read(&file::path(dir(), 1)).unwrap();
    wal.write(&[part("second")]).unwrap();
    let both = disk.read(&file::path(dir(), 1)).unwrap();

    // The next file is started as if the second group had never been written.
    let disk = self::disk();
    let mut wal = writer(&disk);
    wal.write(&[part("first")]).unwrap();
    wal.rotate(0).unwrap();
    let old = disk.open(&file::path(dir(), 1), false).unwrap();
    assert_eq!(disk.read(&file::path(dir(), 1)).unwrap(), first);
    let (replayed, groups) = read(&disk);
    assert_eq!((replayed.unwrap().end.seq, groups), (2, 1));
    old.write_all_at(0, &both).unwrap();
    let error = read(&disk).0.unwrap_err();
    assert!(matches!(&error, OpenError::Loss { what } if what.contains("after the next file")), "{error}");
    // An incomplete group, as left by a full disk, was never acknowledged and is not a loss.
    disk.flip_bit(&file::path(dir(), 1), both.iter().rposition(|byte| *byte != 0).unwrap() as u64, 0)
        .unwrap();
    assert_eq!(read(&disk).1, 1);
    assert!(read(&disk).0.is_ok());
}

#[test]
fn only_a_small_group_is_followed_by_written_zeros() {
    for (batch_bytes, zero_bytes) in [(100, 64 << 10), (20 << 10, 0), (40 << 10, 0)] {
        let disk = disk();
        disk.create_dir_all(dir()).unwrap();
        let options = WalOptions { file_bytes: 256 << 10, ..options() };
        let mut wal = WalWriter::create(Arc::new(disk.clone()), options, 1, WalEnd::default()).unwrap();
        let path = file::path(dir(), 1);
        disk.open(&path, false).unwrap().write_all_at(wal.end().offset, &[0xff; 200 << 10]).unwrap();
        wal.write(&[part(vec![1; batch_bytes])]).unwrap();
        let after_group = disk.read(&path).unwrap().split_off(wal.end().offset as usize);
        assert_eq!(after_group.iter().position(|byte| *byte != 0), Some(zero_bytes));
    }
}

#[test]
fn forged_header_in_torn_tail_is_not_loss() {
    for (boot, expected) in [(Boot { counter: BOOT.counter, nonce: BOOT.nonce ^ 1 }, true), (BOOT, false)] {
        let disk = disk();
        let mut wal = writer(&disk);
        wal.write(&[part("first")]).unwrap();
        let end = wal.end();
        let offset = end.offset + HEADER_BYTES as u64 + Record::batch_offset(1) as u64;
        let spelled = GroupHeader {
            seq: 1,
            offset,
            boot,
            first_sequence: 3,
            positions: 1,
            records: 1,
            payload_len: 8,
            payload_checksum: 0,
            previous: end,
        };
        let mut batch = spelled.encode().to_vec();
        batch.extend([1; 8]);
        wal.write(&[part(batch)]).unwrap();
        disk.flip_bit(&file::path(dir(), 1), wal.end().offset - 1, 0).unwrap();
        let (replayed, groups) = read(&disk);
        assert_eq!((replayed.is_ok(), groups), (expected, 1));
    }
}
