//! The settings in a backup, and the requests that export and restore them (`docs/design/object-storage.md`).
//!
//! | method and path | body | response body (200) |
//! |---|---|---|
//! | `POST /api/v1/admin/backup/settings` | | [`ExportedSettings`] |
//! | `POST /api/v1/admin/restore/settings` | [`RestoreSettings`] | [`RestoredSettings`] |
//!
//! Only fronts serve restores.

use std::collections::BTreeMap;
use std::fmt;

use oteld_types::Signal;
use oteld_types::internal_tenant::owner_of;
use oteld_types::policy::{HashKey, RedactionRules, Tokens};
use oteld_types::rollup::Resolution;
use oteld_types::sampling::Policy;
use oteld_types::tombstone::Tombstone;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::backup::{Ancestor, BackupSources, RetentionFloor};

pub const EXPORT_SETTINGS_PATH: &str = "/api/v1/admin/backup/settings";
pub const RESTORE_SETTINGS_PATH: &str = "/api/v1/admin/restore/settings";

/// One setting of a cluster. If an optional `tenant` is absent, the setting is the default of all tenants.
///
/// `Display` names the setting without its value.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Setting {
    /// The key with which redaction rules hash values.
    HashKey(HashKey),
    /// Redaction rules. Masks are a setting of their own, because they are secret.
    Redaction {
        tenant: Option<String>,
        rules: RedactionRules,
    },
    /// A limit, by the name of its field in a tenant's policy.
    Limit {
        tenant: Option<String>,
        name: String,
        value: u64,
    },
    /// Whether queries get partial results without asking for them.
    PartialResponse {
        tenant: Option<String>,
        is_allowed: bool,
    },
    Sampling {
        tenant: String,
        policy: Box<Policy>,
    },
    /// The end of the windows that tail sampling has processed.
    TailSampled {
        tenant: String,
        until_unix_nano: u64,
    },
    /// A retention period; 0 means forever. That of rollups belongs to an internal tenant, such as `shop/rollups-1h`.
    Retention {
        tenant: Option<String>,
        #[schemars(with = "String")]
        signal: Signal,
        seconds: u64,
    },
    SizeLimit {
        tenant: String,
        bytes_max: u64,
    },
    /// A deletion request or a retention rule.
    Tombstone(Box<Tombstone>),
    /// A file of alerting and recording rules. `content` is the base64 of its stored form.
    RuleFile {
        tenant: String,
        name: String,
        content: String,
    },
    /// A saved view or board. `document` is its JSON.
    SavedItem {
        tenant: String,
        name: String,
        document: String,
    },
    /// A destination of alerts. `document` is its JSON.
    Destination {
        tenant: String,
        name: String,
        document: String,
    },
    /// A silence. `document` is its JSON.
    Silence {
        tenant: String,
        id: String,
        document: String,
    },
    /// Any other cluster-wide setting.
    Named {
        name: String,
        value: String,
    },
    /// The hashes and grants of all tokens.
    Tokens(Tokens),
}

impl Setting {
    /// Returns whether a backup must not contain the setting unencrypted.
    pub fn is_secret(&self) -> bool {
        match self {
            // With the key, a reader of the backup could find hashed values by trying candidates.
            Setting::HashKey(_) => true,
            // Operators mask leaked secrets literally.
            Setting::Redaction { rules, .. } => !rules.mask.is_empty(),
            // The query may quote the secret that it deletes.
            Setting::Tombstone(_) => self.is_deletion_request(),
            // It has a password, or a URL that serves as one.
            Setting::Destination { .. } => true,
            // A token has 256 random bits, so its hash does not reveal it.
            Setting::Tokens(_) => false,
            Setting::Limit { .. }
            | Setting::PartialResponse { .. }
            | Setting::Sampling { .. }
            | Setting::TailSampled { .. }
            | Setting::Retention { .. }
            | Setting::SizeLimit { .. }
            | Setting::RuleFile { .. }
            | Setting::SavedItem { .. }
            | Setting::Silence { .. }
            | Setting::Named { .. } => false,
        }
    }

    /// Returns whether this is a tombstone other than a retention rule.
    pub fn is_deletion_request(&self) -> bool {
        matches!(self, Setting::Tombstone(tombstone) if tombstone.deletion.is_request())
    }

    /// Same as [`Setting::is_deletion_request`], for the name of a setting.
    pub fn names_deletion_request(name: &str) -> bool {
        name.starts_with("deletion ")
    }

    /// Returns whether the setting has redaction rules that use the [`Setting::HashKey`].
    pub fn needs_hash_key(&self) -> bool {
        matches!(self, Setting::Redaction { rules, .. } if !rules.hash.is_empty())
    }

    /// Returns the tenant that the setting belongs to; `None` if it concerns all tenants.
    pub fn owner(&self) -> Option<&str> {
        match self {
            Setting::Redaction { tenant, .. }
            | Setting::Limit { tenant, .. }
            | Setting::PartialResponse { tenant, .. } => tenant.as_deref(),
            Setting::Retention { tenant, .. } => {
                tenant.as_deref().map(owner_of).filter(|owner| !owner.is_empty())
            }
            Setting::Sampling { tenant, .. }
            | Setting::TailSampled { tenant, .. }
            | Setting::SizeLimit { tenant, .. }
            | Setting::RuleFile { tenant, .. }
            | Setting::Destination { tenant, .. }
            | Setting::Silence { tenant, .. }
            | Setting::SavedItem { tenant, .. } => Some(tenant),
            Setting::Tombstone(tombstone) => Some(&tombstone.deletion.tenant),
            Setting::HashKey(_) | Setting::Named { .. } | Setting::Tokens(_) => None,
        }
    }
}

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Setting::HashKey(_) => return f.write_str("the hash key"),
            Setting::Named { name, .. } => return write!(f, "the setting {name}"),
            Setting::Tokens(_) => return f.write_str("the tokens"),
            Setting::Redaction { .. } if self.is_secret() => f.write_str("the redaction masks"),
            Setting::Redaction { .. } => f.write_str("the redaction rules"),
            Setting::Limit { name, .. } => write!(f, "the limit {name}"),
            Setting::PartialResponse { .. } => f.write_str("the setting partial_response"),
            Setting::Sampling { .. } => f.write_str("the sampling policy"),
            Setting::TailSampled { .. } => f.write_str("the tail sampling progress"),
            Setting::Retention { tenant, signal, .. } => {
                let rollups = tenant.as_deref().and_then(Resolution::split_tenant);
                write!(
                    f,
                    "the retention of {}",
                    rollups.map_or(signal.name(), |(_, resolution)| resolution.name())
                )
            }
            Setting::SizeLimit { .. } => f.write_str("the size limit"),
            Setting::Tombstone(of) if self.is_deletion_request() => write!(f, "deletion {}", of.id),
            Setting::Tombstone(of) => write!(f, "retention rule {}", of.id),
            Setting::RuleFile { name, .. } => write!(f, "the rule file {name}"),
            Setting::SavedItem { name, .. } => write!(f, "the view or board {name:?}"),
            Setting::Destination { name, .. } => write!(f, "the destination {name:?}"),
            Setting::Silence { id, .. } => write!(f, "the silence {id}"),
        }?;
        match self.owner() {
            Some(tenant) => write!(f, " of tenant {tenant}"),
            None => f.write_str(" of all tenants"),
        }
    }
}

/// All settings of a cluster, including the secret ones.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ExportedSettings {
    pub settings: Vec<Setting>,
    /// True if the meta group was unavailable, so that the node's copy of the settings may be outdated.
    pub may_be_stale: bool,
}

impl ExportedSettings {
    /// Returns the settings for a backup that has the floors of `cluster`, which were read earlier.
    ///
    /// A window that was tail sampled in between must not count as sampled. The snapshots may still have its dropped spans,
    /// and a restore would store them as retained ones.
    pub fn for_backup(mut self, cluster: &BackupSources) -> Vec<Setting> {
        for setting in &mut self.settings {
            if let Setting::TailSampled { tenant, until_unix_nano } = setting {
                *until_unix_nano = cluster.floor(Signal::Traces.name(), Some(tenant)).min(*until_unix_nano);
            }
        }
        self.settings
    }
}

/// Request to add the settings of a backup to those of the cluster. It is idempotent.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RestoreSettings {
    /// The id of the cluster that took the backup, as 32 hexadecimal digits.
    pub cluster_id: String,
    pub settings: Vec<Setting>,
    /// Restore only the settings of this tenant. The defaults that it inherited become its own if they differ here.
    pub tenant: Option<String>,
    /// Confirms the changes that replace a setting or delete stored rows. Otherwise, they are dropped.
    pub may_overwrite: bool,
    /// The ancestors of the cluster that took the backup. They become those of this cluster, and so does that cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ancestors: Vec<Ancestor>,
    pub step: RestoreStep,
}

/// What a [`RestoreSettings`] request does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RestoreStep {
    /// Changes nothing, and returns only the floors that apply if the settings are not restored.
    PlanRowsOnly,
    /// Changes nothing, and returns what `BeforeRows` would do.
    Plan,
    /// Restores the settings, except rule files and tail sampling, which would judge incomplete data.
    BeforeRows,
    /// Restores all settings.
    AfterRows,
}

/// The effect of a [`RestoreSettings`] request. Its texts contain no secrets.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RestoredSettings {
    /// A description of each change. Settings that the cluster already has are omitted.
    pub changes: Vec<String>,
    /// Each setting that is not restored, with the cause and any remedy.
    pub dropped: Vec<String>,
    /// The intended differences from the backup, such as tokens that stay revoked.
    pub notes: Vec<String>,
    /// The accepted settings that the client must send again with [`RestoreStep::AfterRows`].
    pub deferred: Vec<Setting>,
    /// The cluster's retention floors after the changes.
    pub floors: Vec<RetentionFloor>,
    /// The floors that the backup's retention periods give at the current time.
    pub backup_floors: Vec<RetentionFloor>,
    /// The time of each tenant's oldest rollups in the cluster, in Unix nanoseconds. It omits the tenants whose rollups may
    /// come from the same cluster as the backup.
    pub other_rollups_unix_nano: BTreeMap<String, u64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tail_sampling_progress_does_not_exceed_the_floor_of_a_backup() {
        let floor = RetentionFloor {
            signal: "traces".to_owned(),
            tenant: Some("shop".to_owned()),
            floor_unix_nano: 7,
        };
        let cluster = BackupSources { floors: vec![floor], ..BackupSources::default() };
        for (tenant, exported, expected) in [("shop", 8, 7), ("shop", 6, 6), ("ads", 8, 0)] {
            let sampled =
                |until_unix_nano| vec![Setting::TailSampled { tenant: tenant.to_owned(), until_unix_nano }];
            let settings = ExportedSettings { settings: sampled(exported), may_be_stale: false };
            assert_eq!(settings.for_backup(&cluster), sampled(expected));
        }
    }
}
