//! Creates a backup: copies the windows that have changed, retries the failed ones, and commits the manifest.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{anyhow, bail};
use bytesize::ByteSize;
use futures_util::{StreamExt, TryStreamExt, stream};
use oteld_client::Client;
use oteld_client::manifest::{Backup, BackupSettings, BackupWindow, SEGMENTS, WindowKey};
use serde::Serialize;
use tokio::time::sleep;

use super::catalog::{Catalog, describe, path_of};
use super::encryption::{self, BackupKeys};
use super::lock::Lock;
use super::options::BackupArguments;
use super::sources::{Source, Sources};
use super::target::Target;
use super::window::{Copier, WindowCopy, WindowSegments};
use super::{BackupSummary, Problems, prune};
use crate::options::GlobalOptions;
use crate::output::{byte_progress, print};
use crate::time;

/// Maximum number of windows copied concurrently.
const WINDOWS_MAX: usize = 4;

/// The backup gives up on the remaining windows after this many consecutive attempts that completed none. Each attempt
/// takes new snapshots, if possible from nodes that have not failed.
const FUTILE_ATTEMPTS_MAX: u32 = 3;
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// Maximum number of reused files that are checked concurrently.
const CHECKS_MAX: usize = 32;

#[derive(Serialize)]
struct Report<'a> {
    #[serde(flatten)]
    backup: BackupSummary<'a>,
    new_bytes: u64,
}

pub(super) async fn create(
    global: &GlobalOptions,
    options: &BackupArguments,
    target: &Target,
    keys: Option<&BackupKeys>,
) -> anyhow::Result<Problems> {
    let client = global.connection.client(None)?;
    let lock = Lock::acquire(target).await?;
    let outcome = tokio::select! {
        outcome = create_locked(&client, global, options, target, keys, &lock) => outcome,
        error = lock.keep_alive() => Err(error),
        Ok(()) = interruption() => Err(anyhow!("interrupted; the next backup reuses the copied files")),
    };
    lock.release().await;
    outcome
}

/// Waits for SIGINT or SIGTERM.
async fn interruption() -> std::io::Result<()> {
    let mut terminate = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    tokio::select! {
        interrupt = tokio::signal::ctrl_c() => interrupt,
        _ = terminate.recv() => Ok(()),
    }
}

async fn create_locked(
    client: &Client,
    global: &GlobalOptions,
    options: &BackupArguments,
    target: &Target,
    keys: Option<&BackupKeys>,
    lock: &Lock<'_>,
) -> anyhow::Result<Problems> {
    let cluster = client.backup_sources(&[]).await?;
    let exported = client.export_settings().await?;
    if exported.may_be_stale {
        eprintln!(
            "warning: the meta group is unavailable, so the backup may lack the latest changes of settings"
        );
    }
    let settings = encryption::protect(exported.for_backup(&cluster), keys, &cluster);
    let mut catalog = Catalog::load(target).await?;
    let bar = byte_progress(0);
    let earlier = catalog.of_cluster(&cluster.cluster_id).flat_map(|(_, backup)| &backup.windows);
    let copier = Copier {
        client,
        target,
        cluster: &cluster,
        earlier: earlier
            .filter_map(|window| Some(((&window.key, window.id_digest.as_deref()?), window)))
            .collect(),
        stored: target.list(SEGMENTS).await?.into(),
        copied_bytes: 0.into(),
        bar: &bar,
    };
    let (backup, mut problems) = copy_readable(&copier, settings, options.retry_timeout).await?;
    bar.finish_and_clear();
    problems.extend(backup.settings.secrets.iter().filter(|_| keys.is_none()).map(|secret| {
        format!("the backup lacks {}: secrets are only stored encrypted; pass --backup-key-file", secret.name)
    }));

    // The copy relied on the initial listing to skip files, so confirm that they all still exist.
    copier.stored.replace(target.list(SEGMENTS).await?);
    if let Some(file) = backup.files().find(|file| !copier.is_stored(file)) {
        bail!("{} was deleted from {} during the backup; run it again", file.name, target.name);
    }

    // Colons are not portable in file names.
    let name = time::format(cluster.unix_nano).replace(':', "-");
    // The manifest is the commit point: an interrupted backup leaves only unreferenced files.
    lock.check().await?;
    target.write(&path_of(&name), backup.encode()).await?;
    let report = Report { backup: BackupSummary::of(&name, &backup), new_bytes: copier.copied_bytes.get() };
    print(global.output, &report, || {
        let BackupSummary { bytes, files, is_complete, .. } = report.backup;
        let state = if is_complete { "" } else { " is INCOMPLETE" };
        format!(
            "backup {name}{state}: {} in {files} files, {} of them new",
            ByteSize(bytes),
            ByteSize(report.new_bytes)
        )
    });

    if !backup.is_complete() {
        problems.extend(
            options.keep.map(|_| "no older backup was deleted, because this one is incomplete".to_owned()),
        );
        return Ok(problems);
    }
    if let Err(error) = client.record_backup(cluster.unix_nano).await {
        eprintln!("warning: cannot record the backup for the cluster's metrics: {error}");
    }
    if let Some(keep) = options.keep {
        catalog.backups.insert(name, backup);
        problems.extend(prune::prune(target, lock, &catalog, &cluster.cluster_id, keep as usize).await?);
    }
    Ok(problems)
}

/// Same as [`copy_all`], but replaces the files of earlier backups that the target has archived, which no restore could read.
async fn copy_readable(
    copier: &Copier<'_>,
    settings: BackupSettings,
    retry_timeout: Duration,
) -> anyhow::Result<(Backup, Problems)> {
    let mut unchecked = BTreeSet::from_iter(copier.stored.borrow().keys().cloned());
    loop {
        let (backup, problems) = copy_all(copier, settings.clone(), retry_timeout).await?;
        let reused = backup.files().filter_map(|file| unchecked.take(&file.name));
        let checks = reused.map(|name| async move {
            let is_readable = copier.target.is_readable(&name).await?;
            anyhow::Ok((!is_readable).then_some(name))
        });
        let archived: Vec<Option<String>> =
            stream::iter(checks).buffer_unordered(CHECKS_MAX).try_collect().await?;
        let archived = Vec::from_iter(archived.into_iter().flatten());
        let Some(first) = archived.first() else { return Ok((backup, problems)) };
        copier.bar.suspend(|| {
            eprintln!("{} files are archived, such as {first}; copying them again", archived.len());
        });
        for name in &archived {
            copier.stored.borrow_mut().remove(name);
        }
    }
}

/// Copies all windows. A window from any attempt contains the rows acknowledged before the first.
async fn copy_all(
    copier: &Copier<'_>,
    settings: BackupSettings,
    retry_timeout: Duration,
) -> anyhow::Result<(Backup, Problems)> {
    let mut done = BTreeMap::<WindowKey, BackupWindow>::new();
    let mut failed = BTreeMap::<WindowKey, WindowCopy>::new();
    let mut gaps = BTreeSet::new();
    let mut avoid = BTreeSet::new();
    let mut futile_attempts = 0;
    let mut has_checked_sampling = false;
    loop {
        // Each attempt selects its sources again, avoiding nodes that have failed. Finished windows are kept.
        let sources = Sources::take(copier.client, copier.bar, &avoid, retry_timeout).await?;
        gaps.extend(sources.gaps.iter().cloned());
        let done_before = done.len();
        let mut pending = Vec::new();
        for (key, segments) in by_window(&sources.sources) {
            if done.contains_key(&key) {
                continue;
            }
            match copier.reusable(&key, &segments) {
                Some(window) => drop(done.insert(key, window)),
                None => pending.push((key, segments)),
            }
        }
        failed.retain(|key, _| !done.contains_key(key));

        let bytes = pending.iter().flat_map(|(_, sources)| sources).flat_map(|(_, segments)| segments);
        copier.bar.set_length(copier.bar.position() + bytes.map(|segment| segment.bytes).sum::<u64>());
        let copies = pending.into_iter().map(|(key, segments)| copier.copy(key, segments));
        let mut copies = stream::iter(copies).buffer_unordered(WINDOWS_MAX);
        while let Some(copy) = copies.try_next().await? {
            let key = copy.window.key.clone();
            avoid.extend(copy.failures.keys().cloned());
            // Of a window's failed copies, keep the one with the fewest missing files.
            if copy.failures.is_empty() {
                failed.remove(&key);
                done.insert(key, copy.window);
            } else if failed
                .get(&key)
                .is_none_or(|best| copy.window.missing.len() <= best.window.missing.len())
            {
                failed.insert(key, copy);
            }
        }

        sources.release().await;

        // Only consecutive attempts without progress count towards the limit.
        futile_attempts = if done.len() > done_before { 0 } else { futile_attempts + 1 };
        let Some((key, copy)) = failed.first_key_value().filter(|_| futile_attempts < FUTILE_ATTEMPTS_MAX)
        else {
            if std::mem::replace(&mut has_checked_sampling, true) || !may_have_sampled(copier).await {
                break;
            }
            done.retain(|key, _| key.signal != "metrics");
            continue;
        };
        let key = describe(key);
        let cause = copy.failures.values().next().cloned().unwrap_or_default();
        copier
            .bar
            .suspend(|| eprintln!("cannot copy {} windows, such as {key}: {cause}; retrying", failed.len()));
        sleep(RETRY_BACKOFF).await;
    }

    // A partial copy is better than none. The manifest records its missing files.
    done.extend(failed.into_iter().map(|(key, copy)| (key, copy.window)));
    let problems =
        gaps.iter().cloned().chain(done.values().flat_map(|window| problems_of(window, copier))).collect();
    let windows = done.into_values().collect();
    let gaps = gaps.into_iter().collect();
    Ok((Backup { cluster: copier.cluster.clone(), settings, windows, gaps }, problems))
}

/// Returns whether tail sampling has deleted spans since the backup began, or whether that is unknown.
async fn may_have_sampled(copier: &Copier<'_>) -> bool {
    copier.client.backup_sources(&[]).await.ok().is_none_or(|now| now.has_sampled_since(copier.cluster))
}

fn problems_of(BackupWindow { key, files, missing, .. }: &BackupWindow, copier: &Copier<'_>) -> Problems {
    let mut problems = missing.clone();
    if files.iter().any(|file| key.has_expired_rows(&file.segment, copier.cluster)) {
        let key = describe(key);
        problems.push(format!("{key}: cannot remove expired rows from the copy; a restore skips them"));
    }
    problems
}

fn by_window(sources: &[Source]) -> BTreeMap<WindowKey, WindowSegments<'_>> {
    let mut windows: BTreeMap<WindowKey, WindowSegments<'_>> = BTreeMap::new();
    for source in sources {
        let mut of_source: BTreeMap<WindowKey, Vec<_>> = BTreeMap::new();
        for segment in &source.snapshot.segments {
            of_source.entry(WindowKey::of(segment)).or_default().push(segment);
        }
        of_source
            .into_iter()
            .for_each(|(key, segments)| windows.entry(key).or_default().push((source, segments)));
    }
    windows
}
