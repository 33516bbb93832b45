//! Backup manifests: their content, their checksummed encoding, and the catalog of all backups in a target.

use std::collections::BTreeMap;
use std::fmt;

use oteld_api::admin::backup::{BackupSources, RetentionFloor, SegmentFile};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use xxhash_rust::xxh3::xxh3_64;

use super::BackupError;
use super::target::{FileDigest, Target};
use crate::time;

const BACKUPS: &str = "backups";
pub(super) const SEGMENTS: &str = "segments";

/// The version of new manifests. Version 1 had a flat list of files and no checksum.
const FORMAT: u32 = 2;

/// The source cluster's settings and the files of one backup.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Backup {
    pub(super) cluster: BackupSources,
    pub(super) windows: Vec<BackupWindow>,
    /// A description of each group of shards that may lack rows in any window.
    pub(super) gaps: Vec<String>,
}

/// A signal and a two-hour window of event time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct WindowKey {
    pub(super) start_unix_nano: u64,
    pub(super) signal: String,
}

/// The files of one signal and window.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct BackupWindow {
    pub(super) key: WindowKey,
    /// The sum of [`SegmentFile::id_digest`] over the window when it was copied. Set only if the files hold every
    /// unexpired row exactly once; a later backup reuses them if its digest is equal.
    pub(super) id_digest: Option<String>,
    pub(super) files: Vec<BackupFile>,
    /// A description of each segment that could not be read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) missing: Vec<String>,
}

/// A segment file in the target.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct BackupFile {
    pub(super) name: String,
    #[serde(flatten)]
    pub(super) segment: SegmentFile,
}

impl WindowKey {
    pub(super) fn of(segment: &SegmentFile) -> Self {
        let start_unix_nano = segment.min_time_unix_nano / time::WINDOW_NANOS * time::WINDOW_NANOS;
        WindowKey { start_unix_nano, signal: segment.signal.clone() }
    }

    pub(super) fn end_unix_nano(&self) -> u64 {
        self.start_unix_nano.saturating_add(time::WINDOW_NANOS)
    }

    /// Returns whether `segment`, which is in this window, has rows of a tenant whose retention has ended.
    pub(super) fn has_expired_rows(&self, segment: &SegmentFile, cluster: &BackupSources) -> bool {
        segment.tenants.iter().any(|tenant| cluster.floor(&self.signal, Some(tenant)) >= self.end_unix_nano())
    }
}

impl fmt::Display for WindowKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.signal, time::format_window(self.start_unix_nano))
    }
}

impl BackupFile {
    /// Names a file after its content, so that equal files from different nodes or clusters are stored once.
    pub(super) fn of(segment: SegmentFile) -> Self {
        let SegmentFile { signal, checksum, bytes, .. } = &segment;
        let name = format!(
            "{SEGMENTS}/{signal}-{}/{checksum}-{bytes}.seg",
            segment.min_time_unix_nano / time::WINDOW_NANOS
        );
        BackupFile { name, segment: SegmentFile { id_digest: None, ..segment } }
    }

    pub(super) fn digest(&self) -> FileDigest {
        FileDigest { bytes: self.segment.bytes, checksum: self.segment.checksum.clone() }
    }
}

/// The outer object of a manifest file.
#[derive(Serialize, Deserialize)]
struct Envelope<'a> {
    format: u32,
    /// xxh3-64 of the bytes of `backup`.
    checksum: Option<String>,
    #[serde(borrow)]
    backup: Option<&'a RawValue>,
}

#[derive(Deserialize)]
struct Version1 {
    cluster: BackupSources,
    files: Vec<BackupFile>,
}

fn checksum(backup: &RawValue) -> String {
    format!("{:016x}", xxh3_64(backup.get().as_bytes()))
}

impl Backup {
    pub(super) fn files(&self) -> impl Iterator<Item = &BackupFile> {
        self.windows.iter().flat_map(|window| &window.files)
    }

    pub(super) fn is_complete(&self) -> bool {
        self.gaps.is_empty() && self.windows.iter().all(|window| window.missing.is_empty())
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let backup = serde_json::value::to_raw_value(self).expect("a manifest is serializable");
        let envelope = Envelope { format: FORMAT, checksum: Some(checksum(&backup)), backup: Some(&backup) };
        serde_json::to_vec(&envelope).expect("a manifest is serializable")
    }

    fn decode(bytes: &[u8]) -> Result<Backup, String> {
        let corrupt = |error: serde_json::Error| format!("is corrupt: {error}");
        match serde_json::from_slice(bytes).map_err(corrupt)? {
            Envelope { format: 1, .. } => serde_json::from_slice(bytes).map(Backup::upgrade).map_err(corrupt),
            Envelope { format: FORMAT, checksum: Some(expected), backup: Some(backup) }
                if checksum(backup) == expected =>
            {
                serde_json::from_str(backup.get()).map_err(corrupt)
            }
            Envelope { format: FORMAT, .. } => Err("is corrupt: checksum mismatch".to_owned()),
            Envelope { format, .. } => {
                Err(format!("has the unsupported format version {format}; upgrade otelctl"))
            }
        }
    }

    fn upgrade(Version1 { mut cluster, files }: Version1) -> Backup {
        let floors = cluster.retention.iter().cloned();
        let floors = floors.map(|of| RetentionFloor {
            signal: of.signal,
            tenant: of.tenant,
            floor_unix_nano: of.floor_unix_nano,
        });
        cluster.floors = floors.collect();
        let mut windows: BTreeMap<WindowKey, Vec<BackupFile>> = BTreeMap::new();
        files
            .into_iter()
            .for_each(|file| windows.entry(WindowKey::of(&file.segment)).or_default().push(file));
        let windows = windows.into_iter().map(|(key, files)| BackupWindow {
            key,
            id_digest: None,
            files,
            missing: Vec::new(),
        });
        Backup { cluster, windows: windows.collect(), gaps: Vec::new() }
    }
}

/// Returns the path of a backup's manifest.
pub(super) fn path_of(backup: &str) -> String {
    format!("{BACKUPS}/{backup}.json")
}

/// The backups in a target, by name. Names sort by time.
#[derive(Debug, Default)]
pub(super) struct Catalog {
    pub(super) backups: BTreeMap<String, Backup>,
    /// The reason why each of the other manifests cannot be read.
    pub(super) unreadable: BTreeMap<String, String>,
}

impl Catalog {
    pub(super) async fn load(target: &Target) -> Result<Catalog, BackupError> {
        let mut catalog = Catalog::default();
        for path in target.list(BACKUPS).await?.into_keys() {
            let name =
                path.strip_prefix(BACKUPS).and_then(|name| name.strip_prefix('/')?.strip_suffix(".json"));
            let Some(name) = name.map(str::to_owned) else { continue };
            let decode = |bytes: &[u8]| {
                Backup::decode(bytes).map_err(|cause| format!("{path} in {} {cause}", target.name))
            };
            match target.read(&path).await.map_err(|error| error.0).and_then(|bytes| decode(&bytes)) {
                Ok(backup) => drop(catalog.backups.insert(name, backup)),
                Err(error) => drop(catalog.unreadable.insert(name, error)),
            }
        }
        Ok(catalog)
    }

    /// Yields the last complete backup before each data loss that the cluster has accepted.
    pub(super) fn before_losses<'a>(&'a self, cluster_id: &'a str) -> impl Iterator<Item = &'a String> {
        let losses = self.of_cluster(cluster_id).map(|(_, backup)| backup.cluster.accepted_losses).max();
        let earlier = self.of_cluster(cluster_id).filter(move |(_, backup)| {
            backup.is_complete()
                && backup.files().next().is_some()
                && Some(backup.cluster.accepted_losses) < losses
        });
        BTreeMap::from_iter(earlier.map(|(name, backup)| (backup.cluster.accepted_losses, name)))
            .into_values()
    }

    /// Yields the backups of one cluster, oldest first.
    pub(super) fn of_cluster<'a>(
        &'a self,
        cluster_id: &'a str,
    ) -> impl DoubleEndedIterator<Item = (&'a String, &'a Backup)> {
        self.backups.iter().filter(move |(_, backup)| backup.cluster.cluster_id == cluster_id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION_1: &str = r#"{"format": 1,
        "cluster": {"cluster_id": "c", "unix_nano": 1, "split_version": 1, "shard_count": 4, "stores": [],
            "retention": [{"signal": "logs", "tenant": "shop", "seconds": 3600, "floor_unix_nano": 7200000000000}]},
        "files": [{"name": "segments/r/1.seg", "segment": 1, "signal": "logs", "rows": 2, "bytes": 300,
            "checksum": "00000000000000ff", "min_time_unix_nano": 5, "max_time_unix_nano": 6, "shards": [0]}]}"#;

    #[test]
    fn a_version_1_manifest_is_readable_and_keeps_its_floors() {
        let backup = Backup::decode(VERSION_1.as_bytes()).unwrap();
        assert_eq!(backup.files().map(|file| &*file.name).collect::<Vec<_>>(), ["segments/r/1.seg"]);
        assert_eq!(
            [Some("shop"), Some("other")].map(|tenant| backup.cluster.floor("logs", tenant)),
            [7_200_000_000_000, 0]
        );
    }

    #[test]
    fn every_changed_bit_of_a_manifest_is_detected() {
        let backup = Backup::decode(VERSION_1.as_bytes()).unwrap();
        let encoded = backup.encode();
        assert_eq!(Backup::decode(&encoded), Ok(backup));
        for bit in 0..encoded.len() * 8 {
            let mut changed = encoded.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(Backup::decode(&changed).is_err(), "bit {bit}");
        }
    }
}
