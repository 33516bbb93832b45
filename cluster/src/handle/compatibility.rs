//! Checks that this binary may use a data directory, before anything in the directory is opened for writing.

use std::io;
use std::path::{Path, PathBuf};

use oteld_env::Disk;
use oteld_types::ForeignEdition;
use serde::Deserialize;
use thiserror::Error;

use super::MetaOptions;
use super::directory::{identity_path, snapshot_path, vote_path};
use super::follow::saved_path;
use super::registration::node_id_path;
use crate::checked_file;
use crate::command::Rejected;

/// The reason why this binary must not use an intact data directory.
#[derive(Debug, Error)]
pub enum Incompatibility {
    #[error(
        "{} was written by {edition}, and cannot be migrated; run the build that wrote it, \
         or start a new cluster with empty data directories",
        path.display()
    )]
    Edition { path: PathBuf, edition: ForeignEdition },
    #[error(transparent)]
    FeatureLevel(Rejected),
}

/// The part of the metadata that remains decodable, whatever later releases add.
#[derive(Deserialize)]
struct SavedLevel {
    feature_level: u32,
}

/// Checks the metadata directory `dir` without changing it. Missing, unreadable and corrupt files pass, because their
/// readers recover from that. Does blocking I/O.
///
/// # Errors
/// If an incompatible build wrote the directory, or the cluster's feature level is too high for this node.
pub fn check_compatibility(
    disk: &dyn Disk,
    dir: &Path,
    options: &MetaOptions,
) -> Result<(), Incompatibility> {
    let read = |path: PathBuf| match checked_file::read(disk, &path)
        .map_err(io::Error::downcast::<ForeignEdition>)
    {
        Ok(payload) => Ok(payload),
        Err(Ok(edition)) => Err(Incompatibility::Edition { path, edition }),
        Err(Err(_)) => Ok(None),
    };
    // sled writes while it opens, so the Raft log is not examined. It is only used with a matching identity file.
    for path in [identity_path(dir), vote_path(dir), snapshot_path(dir), node_id_path(dir)] {
        read(path)?;
    }

    // If the saved copy is missing or predates a raise, the cluster rejects the node's registration instead.
    let saved = read(saved_path(dir))?.and_then(|bytes| rmp_serde::from_slice::<SavedLevel>(&bytes).ok());
    let level = saved.map_or(0, |saved| saved.feature_level);
    let supported = options.feature_level();
    if level > supported {
        return Err(Incompatibility::FeatureLevel(Rejected::OutdatedBinary { supported, level }));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use oteld_env::RealDisk;
    use oteld_types::FORMAT_EDITION;

    use super::*;
    use crate::state::{ClusterState, FEATURE_LEVEL, Settings};

    /// Checks a directory with one file.
    fn check(path_in: fn(&Path) -> PathBuf, content: &[u8]) -> Result<(), Incompatibility> {
        let dir = tempfile::tempdir().unwrap();
        let disk = RealDisk::new();
        disk.replace(&path_in(dir.path()), content).unwrap();
        check_compatibility(&disk, dir.path(), &MetaOptions::new(Vec::new(), Settings::default()))
    }

    #[test]
    fn foreign_edition_is_distinguished_from_corruption() {
        for path_in in [identity_path, vote_path, snapshot_path, node_id_path, saved_path] {
            for edition in [0, FORMAT_EDITION + 1] {
                let mut content = checked_file::encode(edition, b"payload");
                assert!(matches!(check(path_in, &content), Err(Incompatibility::Edition { .. })));
                content.pop();
                check(path_in, &content).unwrap();
            }
        }
    }

    #[test]
    fn higher_feature_level_is_rejected() {
        let saved_at = |feature_level| {
            let state = ClusterState::decode(include_bytes!("../../tests/golden/1/state")).unwrap();
            checked_file::encode(FORMAT_EDITION, &ClusterState { feature_level, ..state }.encode())
        };
        check(saved_path, &saved_at(FEATURE_LEVEL)).unwrap();
        assert!(matches!(
            check(saved_path, &saved_at(FEATURE_LEVEL + 1)),
            Err(Incompatibility::FeatureLevel(_))
        ));
    }
}
