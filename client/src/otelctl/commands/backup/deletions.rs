//! Finds the deletion requests that a restore must apply, so that it brings no deleted row back.
//!
//! They come from all backups of the cluster, because the restored one may predate them. `--no-settings` does not skip them.

use std::collections::BTreeMap;

use oteld_api::admin::settings::Setting;
use oteld_client::manifest::Backup;

use super::catalog::Catalog;
use super::encryption::BackupKeys;

const NOT_STORED: &str = "the backups lack its query, because they were taken without --backup-key-file";
const ENCRYPTED: &str = "its query is encrypted; pass the --backup-key-file of the newest backup";

/// Returns the deletion requests of `tenant`, or of all, and a description of each that cannot be read.
pub(super) fn requests(
    catalog: &Catalog,
    backup: &Backup,
    keys: Option<&BackupKeys>,
    tenant: Option<&str>,
) -> (Vec<Setting>, Vec<String>) {
    let is_selected = |owner: Option<&str>| tenant.is_none_or(|tenant| owner == Some(tenant));
    // By name, with the cause if no backup reveals the request.
    let mut found = BTreeMap::<String, Result<Setting, &str>>::new();
    for (name, other) in catalog.of_cluster(&backup.cluster.cluster_id) {
        let settings = keys.and_then(|keys| keys.decrypt(name, other).ok()).unwrap_or_default();
        for setting in settings.into_iter().filter(|of| of.is_deletion_request() && is_selected(of.owner())) {
            found.insert(setting.to_string(), Ok(setting));
        }
        let secrets = other.settings.secrets.iter();
        for secret in secrets
            .filter(|of| Setting::names_deletion_request(&of.name) && is_selected(of.tenant.as_deref()))
        {
            let request = found.entry(secret.name.clone()).or_insert(Err(NOT_STORED));
            if request.is_err() && other.settings.encrypted.is_some() {
                *request = Err(ENCRYPTED);
            }
        }
    }
    let unreadable = found.iter().filter_map(|(name, setting)| {
        Some(format!("{name}, so deleted rows may come back: {}", setting.as_ref().err()?))
    });
    let unreadable = unreadable.collect();
    (found.into_values().flatten().collect(), unreadable)
}
