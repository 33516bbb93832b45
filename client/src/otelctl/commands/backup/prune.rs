//! Deletes a cluster's older backups, and the files that no remaining backup references.

use std::collections::BTreeSet;

use oteld_client::manifest::SEGMENTS;

use super::Problems;
use super::catalog::{Catalog, path_of};
use super::lock::Lock;
use super::target::Target;

/// Keeps the cluster's `keep` newest complete backups, the incomplete ones among them, and the last one before
/// each data loss.
pub(super) async fn prune(
    target: &Target,
    lock: &Lock<'_>,
    catalog: &Catalog,
    cluster_id: &str,
    keep: usize,
) -> anyhow::Result<Problems> {
    // With fewer than `keep` complete backups, `oldest_kept` is `None` and no name compares as older.
    let complete = catalog.of_cluster(cluster_id).rev().filter(|(_, backup)| backup.is_complete());
    let oldest_kept = complete.map(|(name, _)| name).nth(keep - 1);
    let older = catalog.of_cluster(cluster_id).map(|(name, _)| name).filter(|name| Some(*name) < oldest_kept);
    let mut older: BTreeSet<&String> = older.collect();
    for name in catalog.before_losses(cluster_id) {
        if older.remove(name) {
            eprintln!(
                "warning: keeping backup {name}, the last before a data loss; delete {} when you have restored it",
                path_of(name)
            );
        }
    }

    // Delete manifests before files, so that an interruption leaves no backup with missing files.
    for name in &older {
        lock.check().await?;
        target.remove(&path_of(name)).await?;
    }

    // Files are shared by all backups in the target, and an unreadable manifest could reference any of them.
    let mut unreferenced = Vec::new();
    let mut problems = Problems::new();
    if catalog.unreadable.is_empty() {
        let kept = catalog.backups.iter().filter(|(name, _)| !older.contains(name));
        let needed: BTreeSet<&String> =
            kept.flat_map(|(_, backup)| backup.files()).map(|file| &file.name).collect();
        let files = target.list(SEGMENTS).await?.into_keys();
        unreferenced.extend(files.filter(|name| name.ends_with(".seg") && !needed.contains(name)));
    }
    for error in catalog.unreadable.values() {
        problems.push(format!(
            "cannot delete unreferenced files, because an unreadable manifest may need them: {error}"
        ));
    }

    for name in &unreferenced {
        lock.check().await?;
        target.remove(name).await?;
    }
    eprintln!("deleted {} older backups and {} files", older.len(), unreferenced.len());
    Ok(problems)
}
