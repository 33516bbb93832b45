//! Restores a backup into a cluster of any size, keeping its existing data.

use std::collections::BTreeMap;

use oteld_api::admin::backup::{BackupSources, RestoreParameters, SegmentFile};
use oteld_api::admin::{ChangeRetention, RetentionStatus};
use oteld_client::Client;
use oteld_types::internal_tenant::{owner_of, retention_parent};
use oteld_types::rollup::Resolution;
use serde::Serialize;

use super::manifest::{Backup, BackupWindow, Catalog, SEGMENTS};
use super::target::Target;
use super::upload::{self, Totals, Upload};
use super::{BackupError, BackupSummary, Problems};
use crate::arguments::Arguments;
use crate::print;
use crate::status_table::format_retention;
use crate::storage_arguments::RestoreArguments;

#[derive(Serialize)]
struct Report<'a> {
    backup: &'a str,
    #[serde(flatten)]
    totals: &'a Totals,
    /// False if the files may repeat rows, which then count more than once.
    is_exact: bool,
}

pub(super) async fn restore(
    arguments: &Arguments,
    options: &RestoreArguments,
) -> Result<Problems, BackupError> {
    let common = upload::parameters(arguments, &options.selection)?;
    let source = Target::open(&options.source, false)?;
    let catalog = Catalog::load(&source).await?;
    let (name, backup) = select(&catalog, options, &source.name)?;
    let client = arguments.connection.client(None)?;
    // Retention comes first, because the cluster discards restored rows below its retention floor.
    restore_retention(&client, &backup.cluster, &common, options).await?;

    let is_selected =
        |window: &&BackupWindow| options.selection.includes(&window.key.signal, window.key.start_unix_nano);
    // Newest first, because users need that data most.
    let windows: Vec<&BackupWindow> = backup.windows.iter().rev().filter(is_selected).collect();
    let missing = backup.gaps.iter().chain(windows.iter().flat_map(|window| &window.missing));
    let mut problems: Problems = missing.map(|what| format!("the backup is incomplete: {what}")).collect();

    // A missing file is reported, but does not prevent restoring the others.
    let stored = source.list(SEGMENTS).await?;
    let mut uploads = Vec::new();
    for window in &windows {
        let has_tenant = |tenants: &[String]| {
            common.tenant.as_ref().is_none_or(|tenant| tenants.iter().any(|of| owner_of(of) == tenant))
        };
        for file in window.files.iter().filter(|file| has_tenant(&file.segment.tenants)) {
            let name = file.name.clone();
            let content = window.key.to_string();
            match stored.get(&name) {
                Some(bytes) => {
                    let parameters = parameters_of(&file.segment, &backup.cluster, &common);
                    uploads.push(Upload { name, bytes: *bytes, content, parameters });
                }
                None => problems.push(format!("{content}: skipped {name}: the file is missing")),
            }
        }
    }

    let totals = upload::upload_all(&client, &source, &uploads, &mut problems).await?;
    let is_exact = windows.iter().all(|window| window.id_digest.is_some() || window.files.len() <= 1);
    print(arguments.output, &Report { backup: name, totals: &totals, is_exact }, || {
        format!("backup {name}: restored {}{totals}", if is_exact { "" } else { "at most " })
    });
    if problems.is_empty() {
        problems.extend(totals.reason_if_empty());
    }
    Ok(problems)
}

/// Returns the requested backup, or else the newest one if that is unambiguous.
fn select<'a>(
    catalog: &'a Catalog,
    options: &RestoreArguments,
    source: &str,
) -> Result<(&'a String, &'a Backup), BackupError> {
    let list = format!("see `otelctl backup {source} --list`");
    if let Some(name) = &options.backup {
        let error = || {
            catalog
                .unreadable
                .get(name)
                .cloned()
                .unwrap_or_else(|| format!("backup {name} not found; {list}"))
        };
        return catalog.backups.get_key_value(name).ok_or_else(|| BackupError(error()));
    }
    let is_requested = |id: &str| options.cluster.as_deref().is_none_or(|requested| requested == id);
    let candidates = catalog.backups.iter().filter(|(_, backup)| is_requested(&backup.cluster.cluster_id));
    let newest: BTreeMap<_, _> =
        candidates.map(|(name, backup)| (&backup.cluster.cluster_id, (name, backup))).collect();
    if newest.len() > 1 {
        let lines = newest.values().map(|(name, backup)| format!("\n  {}", BackupSummary::of(name, backup)));
        return Err(BackupError(format!(
            "{source} has backups of {} clusters; pass --cluster ID or --backup NAME. The newest of each:{}",
            newest.len(),
            lines.collect::<String>()
        )));
    }
    let newest = newest.into_values().next();
    if let Some((name, backup)) = newest
        && let Some(earlier) = catalog.before_losses(&backup.cluster.cluster_id).last()
    {
        return Err(BackupError(format!(
            "the cluster accepted a data loss before its newest backup, {name}; pass --backup with that, or with {earlier}, the last one before the loss"
        )));
    }
    match (newest, catalog.unreadable.last_key_value()) {
        (newest, Some((name, error))) if Some(name) > newest.map(|(name, _)| name) => {
            Err(BackupError(format!("{error}; pass --backup NAME to restore an older backup ({list})")))
        }
        (newest, _) => newest.ok_or_else(|| BackupError(format!("no matching backup found; {list}"))),
    }
}

fn parameters_of(
    segment: &SegmentFile,
    cluster: &BackupSources,
    common: &RestoreParameters,
) -> RestoreParameters {
    let floors = cluster.floors.iter().filter(|floor| floor.signal == segment.signal);
    let floors = floors.filter_map(|floor| {
        let tenant = floor.tenant.as_ref().filter(|tenant| {
            segment.tenants.iter().any(|of| of == *tenant || retention_parent(of) == Some(tenant))
        })?;
        Some(format!("{tenant}:{},", floor.floor_unix_nano))
    });
    RestoreParameters {
        checksum: Some(segment.checksum.clone()),
        shards: Some(segment.shards.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")),
        floor_unix_nano: cluster.floor(&segment.signal, None),
        tenant_floors: floors.collect(),
        ..upload::with_layout(common.clone(), cluster, segment.min_time_unix_nano)
    }
}

/// Returns the retention settings of the selected rows. Rollups are metrics, and those of a selected tenant need the setting
/// that the tenant inherited.
fn selected_retention(all: &[RetentionStatus], selected: &RestoreParameters) -> Vec<RetentionStatus> {
    let select = |setting: &RetentionStatus| {
        let is_rollup = Resolution::from_name(&setting.signal).is_some();
        let signal = if is_rollup { "metrics" } else { &setting.signal };
        let has_override =
            all.iter().any(|other| other.signal == setting.signal && other.tenant == selected.tenant);
        let is_inherited = is_rollup && setting.tenant.is_none() && !has_override;
        let is_selected = selected.signal.as_ref().is_none_or(|selected| selected == signal)
            && (selected.tenant.is_none() || selected.tenant == setting.tenant || is_inherited);
        is_selected.then(|| RetentionStatus {
            tenant: selected.tenant.clone().or(setting.tenant.clone()),
            ..setting.clone()
        })
    };
    all.iter().filter_map(select).collect()
}

/// Applies the source cluster's retention periods within the selection if requested, or else reports those that differ.
async fn restore_retention(
    client: &Client,
    source: &BackupSources,
    selected: &RestoreParameters,
    options: &RestoreArguments,
) -> Result<(), BackupError> {
    let current = client.retention().await?;
    let settings = selected_retention(&source.retention, selected);
    let seconds_of = |signal: &String, tenant: &Option<String>| {
        current
            .iter()
            .find(|other| (&other.signal, &other.tenant) == (signal, tenant))
            .map(|other| other.seconds)
    };

    let mut changes = Vec::new();
    let mut shortened = Vec::new();
    // Tenant overrides come first, so that a shorter default does not delete their data in between.
    for RetentionStatus { signal, tenant, seconds, .. } in settings.iter().rev() {
        if seconds_of(signal, tenant) == Some(*seconds) {
            continue;
        }
        let keep = format_retention(*seconds);
        let here = seconds_of(signal, tenant).or(seconds_of(signal, &None)).unwrap_or(0);
        let owner = tenant.as_ref().map(|tenant| format!(" of tenant {tenant}")).unwrap_or_default();
        let difference = format!(
            "the retention of {signal}{owner} was {keep} in the source cluster and is {} here",
            format_retention(here)
        );
        if !options.retention {
            eprintln!("warning: {difference}; --retention restores it");
        } else if *seconds != 0 && (here == 0 || *seconds < here) {
            shortened.push(difference);
        }
        changes.push(ChangeRetention {
            signal: signal.clone(),
            keep: Some(keep),
            tenant: tenant.clone(),
            may_delete: options.yes,
        });
    }

    // Ask for confirmation before the first change, so that a refusal leaves all settings intact.
    if !shortened.is_empty() && !options.yes {
        return Err(BackupError(format!(
            "{}. A shorter period permanently deletes older data; pass --yes to confirm",
            shortened.join("; ")
        )));
    }
    for change in changes.iter().filter(|_| options.retention) {
        eprintln!("{}", client.change_retention(change).await?.message);
    }
    Ok(())
}
