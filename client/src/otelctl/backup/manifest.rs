//! Backup manifests: their content, their checksummed encoding, and the catalog of all backups in a target.

use std::collections::BTreeMap;
use std::fmt;

use oteld_api::admin::backup::{BackupSources, SegmentFile};
use oteld_api::admin::settings::Setting;
use oteld_types::{FORMAT_EDITION, check_edition};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::BackupError;
use super::target::{FileDigest, Target};
use crate::time;

const BACKUPS: &str = "backups";
pub(super) const SEGMENTS: &str = "segments";

/// The version of the manifest format.
const FORMAT: u32 = 1;

/// The source cluster's settings and the files of one backup.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Backup {
    pub(super) cluster: BackupSources,
    pub(super) settings: BackupSettings,
    pub(super) windows: Vec<BackupWindow>,
    /// A description of each group of shards that may lack rows in any window.
    pub(super) gaps: Vec<String>,
}

/// The settings of the source cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct BackupSettings {
    /// The settings that are not secret.
    pub(super) public: Vec<Setting>,
    /// The secrets that a restore needs.
    pub(super) secrets: Vec<SecretName>,
    /// All settings, encrypted; `None` if the backup was taken without a key.
    pub(super) encrypted: Option<String>,
}

/// Names a secret without revealing it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SecretName {
    pub(super) name: String,
    /// The tenant that needs the secret; `None` if all do.
    pub(super) tenant: Option<String>,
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
    /// The [`FORMAT_EDITION`] of the writer.
    #[serde(default)]
    edition: u8,
    /// xxh3-64 of the bytes of `backup`, seeded with `edition`.
    checksum: Option<String>,
    #[serde(borrow)]
    backup: Option<&'a RawValue>,
}

fn checksum(edition: u8, backup: &RawValue) -> String {
    format!("{:016x}", xxh3_64_with_seed(backup.get().as_bytes(), edition.into()))
}

impl Backup {
    pub(super) fn files(&self) -> impl Iterator<Item = &BackupFile> {
        self.windows.iter().flat_map(|window| &window.files)
    }

    /// Returns whether the backup has all rows and all secrets.
    pub(super) fn is_complete(&self) -> bool {
        self.has_all_rows() && (self.settings.secrets.is_empty() || self.settings.encrypted.is_some())
    }

    pub(super) fn has_all_rows(&self) -> bool {
        self.gaps.is_empty() && self.windows.iter().all(|window| window.missing.is_empty())
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let backup = serde_json::value::to_raw_value(self).expect("a manifest is serializable");
        let envelope = Envelope {
            format: FORMAT,
            edition: FORMAT_EDITION,
            checksum: Some(checksum(FORMAT_EDITION, &backup)),
            backup: Some(&backup),
        };
        serde_json::to_vec(&envelope).expect("a manifest is serializable")
    }

    fn decode(bytes: &[u8]) -> Result<Backup, String> {
        let corrupt = |error: serde_json::Error| format!("is corrupt: {error}");
        let envelope: Envelope<'_> = serde_json::from_slice(bytes).map_err(corrupt)?;
        if envelope.format > FORMAT && envelope.edition == FORMAT_EDITION {
            return Err(format!("has the unsupported format version {}; upgrade otelctl", envelope.format));
        }
        if envelope.checksum != envelope.backup.map(|backup| checksum(envelope.edition, backup)) {
            return Err("is corrupt: checksum mismatch".to_owned());
        }
        check_edition(envelope.edition).map_err(|foreign| {
            format!(
                "was written by {foreign}; restore it with that build, and use another target for new backups"
            )
        })?;
        match envelope {
            Envelope { format: FORMAT, backup: Some(backup), .. } => {
                serde_json::from_str(backup.get()).map_err(corrupt)
            }
            _ => Err("is corrupt: invalid `format` or missing `backup`".to_owned()),
        }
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

    /// Yields the last backup with all rows before each data loss that the cluster has accepted.
    pub(super) fn before_losses<'a>(&'a self, cluster_id: &'a str) -> impl Iterator<Item = &'a String> {
        let losses = self.of_cluster(cluster_id).map(|(_, backup)| backup.cluster.accepted_losses).max();
        let earlier = self.of_cluster(cluster_id).filter(move |(_, backup)| {
            backup.has_all_rows()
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

    const BACKUP: &str = r#"{"gaps": [],
        "settings": {"public": [{"retention": {"tenant": "shop", "signal": "logs", "seconds": 3600}}],
            "secrets": [{"name": "the redaction masks of tenant shop", "tenant": "shop"}], "encrypted": "AAAA"},
        "cluster": {"cluster_id": "c", "unix_nano": 1, "split_version": 1, "stores": [],
            "layouts": [{"from_unix_nano": 0, "first_shard": 0, "shards": 4}],
            "floors": [{"signal": "logs", "tenant": "shop", "floor_unix_nano": 7200000000000}],
            "accepted_losses": 0, "unreachable_shards": []},
        "windows": [{"key": {"start_unix_nano": 0, "signal": "logs"}, "id_digest": null,
            "files": [{"name": "segments/r/1.seg", "segment": 1, "signal": "logs", "rows": 2, "bytes": 300,
                "checksum": "00000000000000ff", "min_time_unix_nano": 5, "max_time_unix_nano": 6,
                "shards": [0], "tenants": ["shop"]}]}]}"#;

    #[test]
    fn foreign_manifest_is_rejected() {
        let manifest = |header: &str, edition| {
            let checksum = checksum(edition, serde_json::from_str(BACKUP).unwrap());
            format!(r#"{{{header}, "checksum": "{checksum}", "backup": {BACKUP}}}"#)
        };
        let next = FORMAT_EDITION + 1;
        for foreign in [
            manifest(&format!(r#""format": 1, "edition": {next}"#), next),
            manifest(r#""format": 2"#, 0),
            r#"{"format": 1, "cluster": {}, "files": []}"#.to_owned(),
        ] {
            let error = Backup::decode(foreign.as_bytes()).unwrap_err();
            assert!(error.contains("another development build"), "{error}");
        }
    }

    #[test]
    fn every_changed_bit_of_a_manifest_is_detected() {
        let backup: Backup = serde_json::from_str(BACKUP).unwrap();
        let encoded = backup.encode();
        assert_eq!(Backup::decode(&encoded), Ok(backup));
        for bit in 0..encoded.len() * 8 {
            let mut changed = encoded.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(Backup::decode(&changed).is_err(), "bit {bit}");
        }
    }
}
