//! Creates backups and prunes old ones.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytesize::ByteSize;
use futures_util::{StreamExt, TryStreamExt, stream};
use indicatif::ProgressBar;
use oteld_client::admin::backup::{BackupStore, SegmentFile, StoreSnapshot};
use oteld_client::client::{Client, ClientError};
use tokio::io::AsyncWriteExt;

use super::target::{SegmentHasher, Target, without_xml};
use super::{BACKUPS, Backup, BackupError, BackupFile, FILES_MAX, FORMAT, SEGMENTS, load, names, progress};
use crate::time;

/// Read timeout for backup requests. A store may need minutes to flush before it returns a snapshot.
const READ_TIMEOUT: Duration = Duration::from_secs(330);

/// Maximum attempts per store. Each takes a new snapshot, since compacted segments are deleted when a
/// snapshot expires.
const ATTEMPTS_MAX: usize = 3;

pub(super) async fn create(endpoint: &str, target: &Target, keep: Option<u32>) -> Result<bool, BackupError> {
    let client = Client::for_files(endpoint, READ_TIMEOUT)?;
    let cluster_id = client.backup_sources(&[]).await?.cluster_id;
    let last = latest_backup_files(target, &cluster_id).await?;
    let stores: Vec<String> = stores_of(&last).into_iter().collect();
    let cluster = client.backup_sources(&stores).await?;
    // Files in the previous manifest were verified when written, so checking their length is enough.
    let there = target.list(SEGMENTS).await?;
    let last = last.into_iter().filter(|file| there.get(&file.name) == Some(&file.segment.bytes));
    let last: BTreeMap<String, BackupFile> = last.map(|file| (file.name.clone(), file)).collect();
    let (mut files, mut copied) = (Vec::new(), 0);
    let bar = progress(0);
    for store in &cluster.stores {
        let (of_store, bytes) = copy_store(&client, target, store, &last, &bar).await?;
        files.extend(of_store);
        copied += bytes;
    }
    bar.finish_and_clear();
    // Colons are not portable in file names.
    let name = time::format(cluster.unix_nano).replace(':', "-");
    let backup = Backup { format: FORMAT, cluster, files };
    let list = serde_json::to_vec_pretty(&backup).expect("a manifest is serializable");
    target.write(&format!("{BACKUPS}/{name}.json"), list).await?;
    println!(
        "backup {name}: {} in {} files, {} of them new",
        ByteSize(backup.bytes()),
        backup.files.len(),
        ByteSize(copied)
    );
    if let Some(keep) = keep {
        remove_old(target, &cluster_id, keep as usize).await?;
    }
    println!("to restore it, run `otelctl restore {}`", target.name);
    Ok(true)
}

/// Copies the store's segments that are not in the previous backup, `last`. Returns all of the store's files
/// and the number of bytes copied.
async fn copy_store(
    client: &Client,
    target: &Target,
    store: &BackupStore,
    last: &BTreeMap<String, BackupFile>,
    bar: &ProgressBar,
) -> Result<(Vec<BackupFile>, u64), BackupError> {
    let mut done: BTreeMap<String, BackupFile> = BTreeMap::new();
    let (mut tries, mut copied) = (0, 0);
    loop {
        bar.set_message(format!("(flushing {})", store.node));
        let snapshot = client.take_snapshot(&store.node, &store.shards).await?;
        bar.set_message(format!("({})", store.node));
        let files = snapshot.segments.iter().map(|segment| BackupFile {
            name: format!("{SEGMENTS}/{}/{:020}.seg", snapshot.replica, segment.segment),
            segment: segment.clone(),
        });
        let files: Vec<BackupFile> = files.collect();
        let is_there = |file: &&BackupFile| {
            let known = last.get(&file.name).or_else(|| done.get(&file.name));
            !known.is_some_and(|known| known.sum() == file.sum())
        };
        let missing: Vec<BackupFile> = files.iter().filter(is_there).cloned().collect();
        bar.inc_length(missing.iter().map(|file| file.segment.bytes).sum());
        let copies = missing.into_iter().map(|file| {
            let snapshot = &snapshot;
            async move { copy(client, target, &store.node, snapshot, &file, bar).await.map(|()| file) }
        });
        let mut copies = stream::iter(copies).buffer_unordered(FILES_MAX);
        loop {
            match copies.try_next().await {
                Ok(Some(file)) => {
                    copied += file.segment.bytes;
                    done.insert(file.name.clone(), file);
                }
                Ok(None) => return Ok((files, copied)),
                Err(error) if tries + 1 == ATTEMPTS_MAX => return Err(error),
                Err(error) => {
                    bar.suspend(|| eprintln!("{error}; retrying"));
                    break;
                }
            }
        }
        tries += 1;
    }
}

/// Copies a segment file to the target and verifies it by reading it back.
async fn copy(
    client: &Client,
    target: &Target,
    node: &str,
    snapshot: &StoreSnapshot,
    file: &BackupFile,
    bar: &ProgressBar,
) -> Result<(), BackupError> {
    let BackupFile { name, segment } = file;
    let mut writer = target.create(name);
    let written = write(client, node, snapshot, segment, &mut writer, bar).await;
    if let Err(error) = written {
        // Do not leave a partial upload behind.
        let _ = writer.abort().await;
        return Err(error);
    }
    writer
        .shutdown()
        .await
        .map_err(|error| BackupError(format!("cannot write {name}: {}", without_xml(&error))))?;
    match target.sum(name).await? == file.sum() {
        true => Ok(()),
        false => Err(BackupError(format!("checksum mismatch after writing {name} to {}", target.name))),
    }
}

async fn write(
    client: &Client,
    node: &str,
    snapshot: &StoreSnapshot,
    segment: &SegmentFile,
    writer: &mut object_store::buffered::BufWriter,
    bar: &ProgressBar,
) -> Result<(), BackupError> {
    let mut incoming = client.segment_file(node, snapshot, segment).await?;
    let mut summing = SegmentHasher::default();
    while let Some(chunk) = incoming.chunk().await? {
        summing.add(&chunk);
        bar.inc(chunk.len() as u64);
        writer.put(chunk).await.map_err(|error| {
            BackupError(format!("cannot write to the backup target: {}", without_xml(&error)))
        })?;
    }
    let found = summing.finish();
    if found.bytes != segment.bytes || found.checksum != segment.checksum {
        let what = format!("downloaded segment {} has the wrong length or checksum", segment.segment);
        return Err(ClientError::Unexpected { url: node.to_owned(), cause: what }.into());
    }
    Ok(())
}

/// Extracts the store id from the path of a backup file.
fn store_of(name: &str) -> Option<&str> {
    name.split('/').nth(1)
}

fn stores_of<'a>(files: impl IntoIterator<Item = &'a BackupFile>) -> BTreeSet<String> {
    files.into_iter().filter_map(|file| store_of(&file.name)).map(str::to_owned).collect()
}

/// Returns the files of the cluster's newest backup; empty if there is none.
async fn latest_backup_files(target: &Target, cluster_id: &str) -> Result<Vec<BackupFile>, BackupError> {
    for name in names(target).await?.iter().rev() {
        let backup = load(target, name).await?;
        if backup.cluster.cluster_id == cluster_id {
            return Ok(backup.files);
        }
    }
    Ok(Vec::new())
}

/// Deletes all but the cluster's `keep` newest backups, and the files that no backup references.
async fn remove_old(target: &Target, cluster_id: &str, keep: usize) -> Result<(), BackupError> {
    // Load all manifests before deleting: an unreadable manifest could reference any file.
    let (mut own, mut others) = (Vec::new(), Vec::new());
    for name in names(target).await? {
        let backup = load(target, &name).await?;
        let is_own = backup.cluster.cluster_id == cluster_id;
        if is_own { &mut own } else { &mut others }.push((name, backup.files));
    }
    // Delete only this cluster's files: another cluster's running backup has no manifest yet.
    let stores = stores_of(own.iter().flat_map(|(_, files): &(_, Vec<BackupFile>)| files));
    let is_own = |name: &str| store_of(name).is_some_and(|store| stores.contains(store));
    let kept = own.split_off(own.len().saturating_sub(keep));
    let needed = kept.into_iter().chain(others).flat_map(|(_, files)| files);
    let needed: BTreeSet<String> = needed.map(|file| file.name).collect();
    for (name, _) in &own {
        target.remove(&format!("{BACKUPS}/{name}.json")).await?;
    }
    let unneeded: Vec<String> = target
        .list(SEGMENTS)
        .await?
        .into_keys()
        .filter(|name| !needed.contains(name) && is_own(name))
        .collect();
    for name in &unneeded {
        target.remove(name).await?;
    }
    println!("deleted {} older backups and {} files", own.len(), unneeded.len());
    Ok(())
}
