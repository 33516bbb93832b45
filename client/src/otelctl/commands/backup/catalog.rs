//! The catalog of all backups in a target.

use std::collections::BTreeMap;

use anyhow::anyhow;
use oteld_client::manifest::{Backup, WindowKey};

use super::target::Target;
use crate::time;

const BACKUPS: &str = "backups";

/// Names a window for the operator.
pub(super) fn describe(key: &WindowKey) -> String {
    format!("{} {}", key.signal, time::format_window(key.start_unix_nano))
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
    pub(super) async fn load(target: &Target) -> anyhow::Result<Catalog> {
        let mut catalog = Catalog::default();
        for path in target.list(BACKUPS).await?.into_keys() {
            let name =
                path.strip_prefix(BACKUPS).and_then(|name| name.strip_prefix('/')?.strip_suffix(".json"));
            let Some(name) = name.map(str::to_owned) else { continue };
            let decode = |bytes: &[u8]| {
                Backup::decode(bytes).map_err(|cause| anyhow!("{path} in {} {cause}", target.name))
            };
            match target.read(&path).await.and_then(|bytes| decode(&bytes)) {
                Ok(backup) => drop(catalog.backups.insert(name, backup)),
                Err(error) => drop(catalog.unreadable.insert(name, error.to_string())),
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
