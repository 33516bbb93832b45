//! Tests that the data of another build is rejected and left intact, and that bit flips are not mistaken for it.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::{Path, PathBuf};

use oteld_columnar::batch::{Batch, FormatError};
use oteld_columnar::format::SegmentVersion;
use oteld_columnar::model::Signal;
use oteld_env::Disk;
use oteld_store::OpenError;
use oteld_store::segment::{Segment, SegmentError};
use xxhash_rust::xxh3::xxh3_64;

use crate::dataset::{self, Bodies};
use crate::world::World;

/// Path prefixes of each kind of file.
const MANIFEST: &str = "/data/manifest-";
const WAL: &str = "/data/wal/";
const SEGMENT: &str = "/data/segments/";

/// A kind of file, an offset in its header, and the bytes that another build writes there.
type Patch = (&'static str, usize, &'static [u8]);

const MAGICS: [Patch; 3] = [(MANIFEST, 0, b"OTELDMF1"), (WAL, 0, b"OTELDWL1"), (SEGMENT, 0, b"OTLS")];
/// The manifest has the versions of all four formats.
const VERSIONS: [(&str, usize); 6] =
    [(MANIFEST, 8), (MANIFEST, 9), (MANIFEST, 10), (MANIFEST, 11), (WAL, 72), (SEGMENT, 4)];

/// Returns a crashed store with segments and unflushed rows.
async fn crashed() -> World {
    let mut world = World::new(1);
    let store = world.open().await;
    let flushed = world.request();
    world.append(&store, &flushed).await;
    store.flush().await.unwrap();
    let unflushed = world.request();
    world.append(&store, &unflushed).await;
    drop(store);
    world.disk.crash();
    world
}

fn files(world: &World) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = ["/data", WAL, SEGMENT].into_iter().flat_map(|dir| world.disk.list(Path::new(dir)).unwrap());
    paths.map(|path| (path.clone(), world.disk.read(&path).unwrap())).collect()
}

fn paths(world: &World, kind: &str) -> Vec<PathBuf> {
    files(world).into_keys().filter(|path| path.to_str().unwrap().starts_with(kind)).collect()
}

/// Patches a file and updates the checksum that covers its magic number and version.
fn patch(world: &World, path: &Path, (kind, offset, value): Patch) {
    let mut bytes = world.disk.read(path).unwrap();
    let len = bytes.len();
    bytes[offset..][..value.len()].copy_from_slice(value);
    let covered = match kind {
        MANIFEST => 0..len - 8,
        WAL => 0..88,
        _ => {
            // The footer repeats both fields.
            bytes.copy_within(0..4, len - 12);
            bytes[len - 16] = bytes[4];
            len - 40..len - 8
        }
    };
    let checksum = xxh3_64(&bytes[covered.clone()]);
    bytes[covered.end..][..8].copy_from_slice(&checksum.to_le_bytes());
    world.disk.replace(path, &bytes).unwrap();
}

fn assert_names_cause_and_remedy(error: &dyn Display) {
    let text = error.to_string();
    assert!(text.contains("an incompatible build") && text.contains("use the build that wrote it"), "{text}");
    assert!(!text.contains("corrupt"), "{text}");
}

async fn assert_rejected_unchanged(world: &World) {
    // A successful recovery would delete this file.
    world.disk.replace(Path::new("/data/segments/00000000000000000900.seg"), b"incomplete").unwrap();
    let before = files(world);
    let error = world.try_open().await.unwrap_err();
    assert!(matches!(error, OpenError::Incompatible { .. }), "{error}");
    assert_names_cause_and_remedy(&error);
    assert!(files(world) == before, "the directory changed: {error}");
}

#[tokio::test]
async fn directory_of_another_build_is_rejected_unchanged() {
    let world = crashed().await;
    for magic in MAGICS {
        paths(&world, magic.0).iter().for_each(|path| patch(&world, path, magic));
    }
    world.disk.open(Path::new("/data/interrupted.tmp"), true).unwrap();
    assert_rejected_unchanged(&world).await;

    // A directory of this build would now be quarantined.
    paths(&world, MANIFEST).iter().for_each(|path| world.disk.remove_file(path).unwrap());
    assert_rejected_unchanged(&world).await;
}

#[tokio::test]
async fn any_other_magic_version_or_content_is_rejected() {
    let older = VERSIONS.map(|(kind, offset)| -> Patch { (kind, offset, &[0]) });
    let newer = VERSIONS.map(|(kind, offset)| -> Patch { (kind, offset, &[u8::MAX]) });
    // A letter in the name of the first field, which is required.
    let content: Patch = (MANIFEST, 37, b"_");
    for change in MAGICS.into_iter().chain(older).chain(newer).chain([content]) {
        let world = crashed().await;
        // Superseded manifests of this build may be deleted.
        let mut manifests = paths(&world, MANIFEST);
        manifests.pop();
        manifests.iter().for_each(|path| world.disk.remove_file(path).unwrap());

        patch(&world, &paths(&world, change.0).pop().unwrap(), change);
        assert_rejected_unchanged(&world).await;
    }
}

#[tokio::test]
async fn unreferenced_segment_of_another_build_is_kept() {
    let world = crashed().await;
    let copy = Path::new("/data/segments/00000000000000000901.seg");
    world.disk.replace(copy, &world.disk.read(&paths(&world, SEGMENT)[0]).unwrap()).unwrap();
    patch(&world, copy, MAGICS[2]);
    assert!(matches!(world.try_open().await, Err(OpenError::Incompatible { .. })));

    // Restores, catch-ups and tiering open a segment in this way.
    let error = Segment::open(world.env().disk, copy).unwrap_err();
    assert!(matches!(error, SegmentError::Incompatible { .. }), "{error}");
    assert_names_cause_and_remedy(&error);
}

#[tokio::test]
async fn bit_flip_in_magic_or_version_is_corruption() {
    for (kind, offset) in MAGICS.map(|(kind, offset, _)| (kind, offset)).into_iter().chain(VERSIONS) {
        let world = crashed().await;
        let path = paths(&world, kind).pop().unwrap();
        // Startup reads only the footer of a segment, in which the version precedes the magic number.
        let offset =
            if kind == SEGMENT { world.disk.read(&path).unwrap().len() - 12 - offset } else { offset };
        world.disk.flip_bit(&path, offset as u64, 1).unwrap();
        let error = world.try_open().await.unwrap_err();
        assert!(matches!(error, OpenError::Loss { .. } | OpenError::ManifestCorrupt { .. }), "{error}");
    }
}

#[test]
fn batch_of_another_build_is_rejected() {
    for (offset, value) in [(0, &b"OTLB"[..]), (4, &[0]), (4, &[u8::MAX])] {
        let mut bytes = World::new(1).request().batch().bytes().to_vec();
        bytes[offset..][..value.len()].copy_from_slice(value);
        assert!(matches!(Batch::parse(bytes.clone().into()), Err(FormatError::Checksum { .. })));

        let header_len = u32::from_le_bytes(bytes[8..12].try_into().unwrap()) as usize;
        let checksum = xxh3_64(&[&bytes[..16], &bytes[24..24 + header_len]].concat());
        bytes[16..24].copy_from_slice(&checksum.to_le_bytes());
        assert_names_cause_and_remedy(&Batch::parse(bytes.into()).unwrap_err());
    }
}

#[tokio::test]
async fn footer_has_the_version_that_the_pages_need() {
    let world = dataset::world(1);
    let store = world.open().await;
    let request = dataset::request(&world.random, Signal::Logs, 50, Bodies::Mixed);
    store.append(&request.batch(), &Vec::from_iter(0..request.parts.len())).await.unwrap();
    store.flush().await.unwrap();
    let segment = world.disk.read(&paths(&world, SEGMENT).pop().unwrap()).unwrap();
    assert_eq!(segment[segment.len() - 16], SegmentVersion::V2 as u8);
}
