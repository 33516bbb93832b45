//! Command-line arguments and help text of `otelctl backup`, `restore` and `storage import`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use crate::options::Selection;
use crate::time;

/// The key that protects the secrets in a backup.
#[derive(Args)]
pub(crate) struct BackupKeyOption {
    /// Encrypt or decrypt the backup's secrets with the key in this file, such as the output of `openssl rand -hex 32`.
    #[arg(long, env = "OTELCTL_BACKUP_KEY_FILE", value_name = "FILE")]
    pub(crate) backup_key_file: Option<PathBuf>,
}

#[derive(Args)]
#[command(after_help = "\
The backup contains the settings (tokens, rules, limits, redaction, sampling and retention) and all unexpired data
acknowledged before it started, for all tenants, including tiered data. Writes, queries and shard moves continue.
Only the two-hour windows that have changed are copied. A lock in the target rejects a second backup while one runs.

Redaction masks and the key of hashed attributes are secret, and need --backup-key-file. If that is missing, or if
some data cannot be read, the backup contains the rest, lists what it lacks, and deletes no older backup.

Credentials come from the environment, or else from the machine's cloud role:
  s3://BUCKET/PREFIX     AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION, AWS_ENDPOINT_URL (if not AWS)
  gs://BUCKET/PREFIX     GOOGLE_APPLICATION_CREDENTIALS
  az://CONTAINER/PREFIX  AZURE_STORAGE_ACCOUNT_NAME, AZURE_STORAGE_ACCOUNT_KEY

Exit status: 0 success, 1 the backup is incomplete or the target has corrupt files, 2 any other failure.

Examples:
  otelctl backup /mnt/backups/oteld --keep 14
  otelctl backup s3://backups/oteld --backup-key-file backup.key
  otelctl backup s3://backups/oteld --list")]
pub(crate) struct BackupArguments {
    /// Backup location: a directory, or s3://, gs:// or az://BUCKET/PREFIX.
    pub(crate) target: String,
    /// Keep this cluster's N newest complete backups; delete older ones and unreferenced files.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..), conflicts_with_all = ["list", "verify"])]
    pub(crate) keep: Option<u32>,
    /// Wait this long for unavailable shards before continuing without them.
    #[arg(long, default_value = "2m", value_name = "DURATION", value_parser = time::parse_timeout)]
    pub(crate) retry_timeout: Duration,
    /// List existing backups instead of creating one.
    #[arg(long, conflicts_with = "verify")]
    pub(crate) list: bool,
    /// Verify the checksums of all existing backups, and any given key, instead of creating a backup.
    #[arg(long)]
    pub(crate) verify: bool,
    #[command(flatten)]
    pub(crate) key: BackupKeyOption,
}

#[derive(Args)]
#[command(after_help = "\
Restores the settings, and then the data, newest first. --signal, --start and --end select part of the data, and
--tenant part of both. Rows are deduplicated, so a restore can safely be repeated, and it replaces rows that were
lost since. Settings are added to those of the cluster, and revoked tokens stay revoked. The endpoint must be a node
with the front role.

If the restore would drop a setting, a secret, or rows that the backup's retention covers, it lists them and changes
nothing. Corrupt or missing files, and rows that have expired since the backup, are listed and skipped.

Exit status: 0 success, 1 something selected was not restored or nothing matched, 2 a refusal or any other failure.

Examples:
  otelctl --endpoint http://front-1:8081 restore s3://backups/oteld --backup-key-file backup.key
  otelctl restore s3://backups/oteld --no-settings --tenant shop --signal logs --start 2026-01-30 --end 2026-01-31")]
pub(crate) struct RestoreArguments {
    /// Backup location: a directory, or s3://, gs:// or az://BUCKET/PREFIX.
    pub(crate) source: String,
    /// Restore this backup, as named by `otelctl backup --list` (default: the newest).
    #[arg(long, value_name = "NAME", conflicts_with = "cluster")]
    pub(crate) backup: Option<String>,
    /// Restore the newest backup of this cluster. This or --backup is required if the location has several clusters.
    #[arg(long, value_name = "ID")]
    pub(crate) cluster: Option<String>,
    #[command(flatten)]
    pub(crate) selection: Selection,
    #[command(flatten)]
    pub(crate) key: BackupKeyOption,
    /// Restore only rows and deletions, and leave all other settings of the cluster unchanged.
    #[arg(long)]
    pub(crate) no_settings: bool,
    /// Restore the rest if some settings, secrets or rows cannot be restored, and exit with 1.
    #[arg(long)]
    pub(crate) partial: bool,
    /// Replace settings that differ in the cluster, and confirm those that permanently delete its stored data.
    #[arg(long, conflicts_with = "no_settings")]
    pub(crate) yes: bool,
}

#[derive(Args)]
#[command(after_help = "\
Writes the rows of the objects into the cluster, which may have any size, and which then tiers them again. The
objects are not changed. Rows are deduplicated, so an import can safely be repeated. Data that was not tiered yet,
and settings, are only in backups. Set the retention periods first. The endpoint must be a node with the front
role; credentials are the same as for `otelctl backup`.

Exit status: 0 success, 1 some rows were corrupt or expired, or none matched, 2 any other failure.

Example:
  otelctl storage import s3://telemetry/oteld --start 90d")]
pub(crate) struct ImportArguments {
    /// The `object_store.url` of the lost cluster.
    pub(crate) url: String,
    /// Import the objects of this cluster. Required if the object store has several clusters.
    #[arg(long, value_name = "ID")]
    pub(crate) cluster: Option<String>,
    #[command(flatten)]
    pub(crate) selection: Selection,
}
