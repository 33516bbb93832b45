//! Quarantine of store directories. A store that lost synced data (PROTOCOL, LOSS) is marked in place, and
//! the node starts an empty store with a new replica id in the next directory.
//!
//! The directories are `store`, `store-2`, `store-3` and so on. A quarantined one contains a `LOST` file with
//! the reason. The node uses the last directory, or creates the next if the last is quarantined. Writing the
//! marker is the only step, so it is crash-safe.
//!
//! A quarantined store may hold the only copy of some data, which an operator can recover. Its data is
//! deleted only if the new store needs the space and every shard still has a quorum, and hence all
//! acknowledged writes.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use oteld_cluster::plan::without_majority;
use oteld_cluster::state::Node;
use oteld_env::{Disk, Env};
use oteld_store::{OpenError, Store};
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use crate::cluster_view::ClusterView;
use crate::peers::connections::Peers;
use crate::peers::own_status::OwnStatus;

/// Maximum number of quarantined stores. At the limit, a failed store is not replaced until one is removed.
pub(super) const LOST_MAX: usize = 3;

/// Highest N in a `store-N` directory name.
const NUMBER_MAX: u32 = 64;

/// Name of the file that marks a store directory as quarantined.
const MARKER_FILE: &str = "LOST";

/// Interval between checks of whether the current store needs the disk space of quarantined stores.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Timeout for a status request to another node.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// How long the other replicas must stay healthy before quarantined data is deleted.
const DELETE_GRACE_PERIOD: Duration = Duration::from_secs(60);

/// A node's current and quarantined store directories.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct StoreDirs {
    /// Directory of the current store. It may not exist yet.
    pub(super) current: PathBuf,
    /// Directories of quarantined stores.
    pub(super) lost: Vec<PathBuf>,
}

/// Finds the store directories in `data_dir`. Performs blocking I/O.
///
/// # Errors
/// Fails on a disk error, or if all directory numbers are used.
pub(super) fn find(disk: &dyn Disk, data_dir: &Path) -> io::Result<StoreDirs> {
    let mut lost = Vec::new();
    let mut next = 1;
    for number in 1..=NUMBER_MAX {
        let dir = path(data_dir, number);
        if disk.exists(&dir.join(MARKER_FILE))? {
            lost.push(dir);
            next = number + 1;
        } else if disk.exists(&dir)? {
            next = number;
        }
    }
    if next > NUMBER_MAX {
        return Err(io::Error::other(format!(
            "cannot create a store: all {NUMBER_MAX} directory names are used"
        )));
    }
    Ok(StoreDirs { current: path(data_dir, next), lost })
}

/// Durably marks a store directory as quarantined. Performs blocking I/O.
///
/// # Errors
/// Disk I/O errors.
pub(super) fn quarantine(disk: &dyn Disk, dir: &Path, why: &str) -> io::Result<()> {
    let text = format!(
        "{why}\n\nThe node continues with a new store, as a new replica. This directory is no longer used: it may be \
         removed once the cluster is healthy.\n"
    );
    disk.replace(&dir.join(MARKER_FILE), text.as_bytes())
}

/// Describes the data loss if `error` means that the store must be quarantined; `None` for other errors.
pub(super) fn loss(error: &OpenError) -> Option<String> {
    match error {
        OpenError::Loss { what } => Some(what.clone()),
        OpenError::NoManifest { .. } | OpenError::ManifestCorrupt { .. } => Some(error.to_string()),
        _ => None,
    }
}

/// Background task that reclaims the disk space of quarantined stores for the current store.
pub(super) struct QuarantineCleaner {
    pub(super) env: Env,
    pub(super) data_dir: PathBuf,
    pub(super) store: Store,
    pub(super) view: ClusterView,
    pub(super) peers: Peers,
}

impl QuarantineCleaner {
    /// Deletes quarantined data once its space is needed and deletion is safe. Returns when none is left.
    pub(super) async fn run(self) {
        let mut safe_since: Option<Instant> = None;
        let mut logged: Option<String> = None;
        loop {
            let disk = self.env.disk.clone();
            let data_dir = self.data_dir.clone();
            let left = self.env.tasks.blocking(move || quarantined_files(&*disk, &data_dir)).await;
            let left = match left {
                Ok(left) if left.is_empty() => return,
                Ok(left) => left,
                Err(error) => {
                    warn!(%error, "cannot list the files of quarantined stores");
                    return;
                }
            };

            // After a majority loss, these files may be the only copy. Deletion must stay both necessary and
            // safe for the whole grace period, which gives other stores time to report a loss.
            let bytes = left.iter().map(|(_, bytes)| bytes).sum();
            let is_needed = self.is_space_needed(bytes);
            let needed_for = if is_needed { self.reason_to_keep().await } else { None };
            match (is_needed, needed_for) {
                (false, _) => safe_since = None,
                (true, Some(why)) => {
                    if logged.as_ref() != Some(&why) {
                        warn!(
                            bytes,
                            why,
                            "the disk is too full to rebuild the replica, and quarantined stores cannot be deleted safely"
                        );
                        logged = Some(why);
                    }
                    safe_since = None;
                }
                (true, None)
                    if safe_since.get_or_insert_with(Instant::now).elapsed() < DELETE_GRACE_PERIOD => {}
                (true, None) => {
                    warn!(
                        bytes,
                        "deleting the data of quarantined stores: the current store needs the space, and every \
                        shard has a quorum"
                    );
                    let disk = self.env.disk.clone();
                    let delete = move || left.iter().try_for_each(|(file, _)| disk.remove_file(file));
                    if let Err(error) = self.env.tasks.blocking(delete).await {
                        warn!(%error, "cannot delete the data of quarantined stores");
                    }
                }
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Whether the disk is too full for the current store to grow to `left_bytes`, the size of the
    /// quarantined data.
    fn is_space_needed(&self, left_bytes: u64) -> bool {
        let status = self.store.status();
        let missing = left_bytes.saturating_sub(status.segment_bytes + status.wal_bytes);
        let kept_free = self.store.options().min_free_bytes.saturating_mul(2);
        let free = self.env.disk.free_bytes(&self.data_dir);
        free.is_ok_and(|free| free < missing.saturating_add(kept_free))
    }

    /// Returns why the quarantined stores may hold the only copy of some data; `None` if deleting them is
    /// safe.
    async fn reason_to_keep(&self) -> Option<String> {
        if let Some(lost) = self.store.lost() {
            return Some(lost);
        }
        let state = self.view.state();
        if !state.nodes.values().any(|node| node.replica == Some(self.store.replica())) {
            return Some("the cluster does not know the new store yet".to_owned());
        }
        let without = without_majority(&state).len();
        if without > 0 {
            return Some(format!("{without} shards have lost a majority of their replicas"));
        }
        let is_other = |node: &Node| node.roles.storage && node.replica != Some(self.store.replica());
        for (_, node) in state.current_nodes().filter(|(_, node)| is_other(node)) {
            let requested = timeout(STATUS_TIMEOUT, self.peers.status(&node.address)).await;
            match requested.ok().flatten() {
                Some(OwnStatus { lost: None, replica, .. }) if replica == node.replica => {}
                Some(_) => return Some(format!("the store of {} lost data too", node.name)),
                None => return Some(format!("{} is unreachable", node.name)),
            }
        }
        None
    }
}

/// Lists the segment and WAL files of quarantined stores, with their sizes in bytes. Performs blocking I/O.
fn quarantined_files(disk: &dyn Disk, data_dir: &Path) -> io::Result<Vec<(PathBuf, u64)>> {
    let mut files = Vec::new();
    for dir in find(disk, data_dir)?.lost {
        for part in ["segments", "wal"].map(|part| dir.join(part)) {
            if disk.exists(&part)? {
                for file in disk.list(&part)? {
                    let bytes = disk.open(&file, false)?.len()?;
                    files.push((file, bytes));
                }
            }
        }
    }
    Ok(files)
}

fn path(data_dir: &Path, number: u32) -> PathBuf {
    data_dir.join(if number == 1 { "store".to_owned() } else { format!("store-{number}") })
}

#[cfg(test)]
mod tests {
    use oteld_env::{Random, SimDisk};

    use super::*;

    #[test]
    fn the_last_store_that_is_not_quarantined_is_in_use() {
        let disk = SimDisk::new(Random::from_seed(1), 1 << 20);
        let data = Path::new("/data");
        disk.create_dir_all(data).unwrap();
        let found = |current: &str, lost: &[&str]| StoreDirs {
            current: data.join(current),
            lost: lost.iter().map(|dir| data.join(dir)).collect(),
        };
        assert_eq!(find(&disk, data).unwrap(), found("store", &[]));
        for dir in ["store", "store-2"] {
            disk.create_dir_all(&data.join(dir)).unwrap();
            assert_eq!(find(&disk, data).unwrap().current, data.join(dir));
            quarantine(&disk, &data.join(dir), "a segment is missing").unwrap();
        }
        assert_eq!(find(&disk, data).unwrap(), found("store-3", &["store", "store-2"]));
        disk.crash();
        assert_eq!(find(&disk, data).unwrap(), found("store-3", &["store", "store-2"]));
        disk.remove_file(&data.join("store").join(MARKER_FILE)).unwrap();
        assert_eq!(find(&disk, data).unwrap(), found("store-3", &["store-2"]), "an earlier one stays unused");
        disk.remove_file(&data.join("store-2").join(MARKER_FILE)).unwrap();
        assert_eq!(find(&disk, data).unwrap(), found("store-2", &[]));
    }

    #[test]
    fn only_files_of_quarantined_stores_are_listed() {
        let disk = SimDisk::new(Random::from_seed(1), 1 << 20);
        let data = Path::new("/data");
        for (dir, file) in
            [("store", "segments/1.seg"), ("store", "wal/1.log"), ("store-2", "segments/1.seg")]
        {
            let file = data.join(dir).join(file);
            disk.create_dir_all(file.parent().unwrap()).unwrap();
            disk.open(&file, true).unwrap().write_all_at(0, b"rows").unwrap();
        }
        assert_eq!(quarantined_files(&disk, data).unwrap(), []);
        quarantine(&disk, &data.join("store"), "a segment is missing").unwrap();
        let left = ["segments/1.seg", "wal/1.log"].map(|file| (data.join("store").join(file), 4));
        assert_eq!(quarantined_files(&disk, data).unwrap(), left);
    }
}
