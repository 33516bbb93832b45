//! Backup manifests: their content and their checksummed encoding (`docs/format/backup.md`).

use oteld_api::admin::backup::{BackupSources, SegmentFile};
use oteld_api::admin::settings::Setting;
use oteld_types::{FORMAT_EDITION, ForeignEdition, Window, check_edition};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use thiserror::Error;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The folder of the segment files in a backup target.
pub const SEGMENTS: &str = "segments";

/// The version of the manifest format.
const FORMAT: u32 = 1;

/// The source cluster's settings and the files of one backup.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Backup {
    pub cluster: BackupSources,
    pub settings: BackupSettings,
    pub windows: Vec<BackupWindow>,
    /// A description of each group of shards that may lack rows in any window.
    pub gaps: Vec<String>,
}

/// The settings of the source cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BackupSettings {
    /// The settings that are not secret.
    pub public: Vec<Setting>,
    /// The secrets that a restore needs.
    pub secrets: Vec<SecretName>,
    /// All settings, encrypted; `None` if the backup was taken without a key.
    pub encrypted: Option<String>,
}

/// Names a secret without revealing it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretName {
    pub name: String,
    /// The tenant that needs the secret; `None` if all do.
    pub tenant: Option<String>,
}

/// A signal and a two-hour window of event time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WindowKey {
    pub start_unix_nano: u64,
    pub signal: String,
}

/// The files of one signal and window.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BackupWindow {
    pub key: WindowKey,
    /// The sum of [`SegmentFile::id_digest`] over the window when it was copied. Set only if the files hold every
    /// unexpired row exactly once; a later backup reuses them if its digest is equal.
    pub id_digest: Option<String>,
    pub files: Vec<BackupFile>,
    /// A description of each segment that could not be read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
}

/// A segment file in the target.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BackupFile {
    pub name: String,
    #[serde(flatten)]
    pub segment: SegmentFile,
}

impl WindowKey {
    /// Returns the signal and window of a segment.
    pub fn of(segment: &SegmentFile) -> Self {
        let start_unix_nano = segment.min_time_unix_nano / Window::NANOS * Window::NANOS;
        WindowKey { start_unix_nano, signal: segment.signal.clone() }
    }

    /// Returns the exclusive end of the window.
    pub fn end_unix_nano(&self) -> u64 {
        self.start_unix_nano.saturating_add(Window::NANOS)
    }

    /// Returns whether `segment`, which is in this window, has rows of a tenant whose retention has ended.
    pub fn has_expired_rows(&self, segment: &SegmentFile, cluster: &BackupSources) -> bool {
        segment.tenants.iter().any(|tenant| cluster.floor(&self.signal, Some(tenant)) >= self.end_unix_nano())
    }
}

impl BackupFile {
    /// Names a file after its content, so that equal files from different nodes or clusters are stored once.
    pub fn of(segment: SegmentFile) -> Self {
        let SegmentFile { signal, checksum, bytes, .. } = &segment;
        let name = format!(
            "{SEGMENTS}/{signal}-{}/{checksum}-{bytes}.seg",
            segment.min_time_unix_nano / Window::NANOS
        );
        BackupFile { name, segment: SegmentFile { id_digest: None, may_have_deleted_rows: false, ..segment } }
    }
}

/// The reason why a manifest cannot be decoded. The message continues a sentence that names the file.
#[derive(Debug, Error)]
pub enum ManifestError {
    #[error("is corrupt: {0}")]
    Json(serde_json::Error),
    #[error("is corrupt: checksum mismatch")]
    Checksum,
    #[error("is corrupt: invalid `format` or missing `backup`")]
    Envelope,
    #[error("has the unsupported format version {format}; upgrade otelctl")]
    NewerFormat { format: u32 },
    #[error("was written by {0}; restore it with that build, and use another target for new backups")]
    Edition(ForeignEdition),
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
    /// Yields the files of all windows.
    pub fn files(&self) -> impl Iterator<Item = &BackupFile> {
        self.windows.iter().flat_map(|window| &window.files)
    }

    /// Returns the total length of the files. It saturates, because a manifest can state any lengths.
    pub fn bytes(&self) -> u64 {
        self.files().map(|file| file.segment.bytes).fold(0, u64::saturating_add)
    }

    /// Returns whether the backup has all rows and all secrets.
    pub fn is_complete(&self) -> bool {
        self.has_all_rows() && (self.settings.secrets.is_empty() || self.settings.encrypted.is_some())
    }

    /// Returns whether every shard and segment could be read.
    pub fn has_all_rows(&self) -> bool {
        self.gaps.is_empty() && self.windows.iter().all(|window| window.missing.is_empty())
    }

    /// Returns the content of the manifest file.
    pub fn encode(&self) -> Vec<u8> {
        let backup = serde_json::value::to_raw_value(self).expect("a manifest is serializable");
        let envelope = Envelope {
            format: FORMAT,
            edition: FORMAT_EDITION,
            checksum: Some(checksum(FORMAT_EDITION, &backup)),
            backup: Some(&backup),
        };
        serde_json::to_vec(&envelope).expect("a manifest is serializable")
    }

    /// Inverse of [`Backup::encode`].
    ///
    /// # Errors
    /// Fails if the file is corrupt or from another build.
    pub fn decode(bytes: &[u8]) -> Result<Backup, ManifestError> {
        let envelope: Envelope<'_> = serde_json::from_slice(bytes).map_err(ManifestError::Json)?;
        if envelope.format > FORMAT && envelope.edition == FORMAT_EDITION {
            return Err(ManifestError::NewerFormat { format: envelope.format });
        }
        if envelope.checksum != envelope.backup.map(|backup| checksum(envelope.edition, backup)) {
            return Err(ManifestError::Checksum);
        }
        check_edition(envelope.edition).map_err(ManifestError::Edition)?;
        match envelope {
            Envelope { format: FORMAT, backup: Some(backup), .. } => {
                serde_json::from_str(backup.get()).map_err(ManifestError::Json)
            }
            _ => Err(ManifestError::Envelope),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The content of a manifest, which is also the seed of its fuzz target.
    const BACKUP: &str = include_str!("manifest.sample.json");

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
            let error = Backup::decode(foreign.as_bytes()).unwrap_err().to_string();
            assert!(error.contains("an incompatible build"), "{error}");
        }
    }

    #[test]
    fn impossible_file_lengths_do_not_overflow() {
        let mut backup: Backup = serde_json::from_str(BACKUP).unwrap();
        backup.windows.push(backup.windows[0].clone());
        assert_eq!(backup.bytes(), 600);
        backup.windows[0].files[0].segment.bytes = u64::MAX;
        assert_eq!(backup.bytes(), u64::MAX);
    }

    #[test]
    fn every_changed_bit_of_a_manifest_is_detected() {
        let backup: Backup = serde_json::from_str(BACKUP).unwrap();
        let encoded = backup.encode();
        assert_eq!(Backup::decode(&encoded).unwrap(), backup);
        for bit in 0..encoded.len() * 8 {
            let mut changed = encoded.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(Backup::decode(&changed).is_err(), "bit {bit}");
        }
    }
}
