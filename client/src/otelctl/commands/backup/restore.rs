//! Restores a backup into a cluster of any size, keeping its existing data and settings.

use std::collections::BTreeMap;

use anyhow::{anyhow, bail};
use oteld_api::admin::backup::{RestoreParameters, SegmentFile};
use oteld_api::admin::settings::{RestoreSettings, RestoreStep, RestoredSettings, Setting};
use oteld_client::manifest::{Backup, BackupWindow, SEGMENTS};
use oteld_types::internal_tenant::owner_of;
use serde::Serialize;

use super::catalog::{Catalog, describe};
use super::encryption::BackupKeys;
use super::options::RestoreArguments;
use super::target::Target;
use super::upload::{self, Totals, Upload};
use super::{BackupSummary, Problems, deletions, expiry};
use crate::options::{GlobalOptions, Selection};
use crate::output::print;

#[derive(Serialize)]
struct Report<'a> {
    backup: &'a str,
    #[serde(flatten)]
    totals: &'a Totals,
    /// False if the files may repeat rows, which then count more than once.
    is_exact: bool,
    /// The changes of settings.
    settings: &'a [String],
    /// Everything that was selected but not restored.
    dropped: &'a [String],
}

pub(super) async fn restore(global: &GlobalOptions, options: &RestoreArguments) -> anyhow::Result<Problems> {
    let common = upload::parameters(global, &options.selection)?;
    let tenant = common.tenant.as_deref();
    let source = Target::open(&options.source, false)?;
    let catalog = Catalog::load(&source).await?;
    let (name, backup) = select(&catalog, options, &source.name)?;
    let client = global.connection.client(None)?;
    let is_selected =
        |window: &&BackupWindow| options.selection.includes(&window.key.signal, window.key.start_unix_nano);
    // Newest first, because users need that data most.
    let windows: Vec<&BackupWindow> = backup.windows.iter().rev().filter(is_selected).collect();
    let (uploads, missing) = list_uploads(&source, backup, &windows, &common).await?;

    // Find out what would be dropped while nothing is written yet: retention floors cannot be lowered afterwards.
    let (mut request, mut dropped) = settings_request(name, backup, options, tenant)?;
    request.settings.retain(|setting| !setting.is_deletion_request());
    let mut deletions = RestoreSettings { settings: Vec::new(), step: RestoreStep::Plan, ..request.clone() };
    let target = client.backup_sources(&[]).await?;
    // The cluster that took the backup still has its tombstones.
    let is_other_cluster = target.cluster_id != backup.cluster.cluster_id;
    if is_other_cluster {
        let keys = BackupKeys::read(&options.key)?;
        let found = deletions::requests(&catalog, backup, keys.as_ref(), tenant);
        deletions.settings = found.requests.into_iter().map(|of| Setting::Tombstone(of.into())).collect();
        dropped.extend(found.unavailable);
    }
    if target.last_lift_unix_nano > backup.cluster.last_lift_unix_nano {
        dropped.extend(deletions::discarded_by_target(&client.deletions().await?, backup, tenant));
    }
    if request.step == RestoreStep::Plan && !options.yes {
        dropped.extend(expiry::omit_tighter_size_limits(
            &mut request.settings,
            tenant,
            &backup.cluster,
            &target,
        ));
    }
    if !deletions.settings.is_empty() {
        dropped.extend(client.restore_settings(&deletions).await?.dropped);
    }
    let revoked = omit_revoked_tokens(&mut request.settings, &catalog, backup);
    let plan = client.restore_settings(&request).await?;
    let expired = expiry::predict(&windows, tenant, &backup.cluster, &plan);
    dropped.extend(plan.dropped.iter().cloned().chain(expired.avoidable));
    dropped.extend(expiry::competing_rollups(&windows, tenant, &backup.cluster, &plan));
    let Selection { signal, end, .. } = &options.selection;
    if let Some(end) = end.filter(|_| signal.as_deref().is_none_or(|signal| signal == "metrics")) {
        dropped.extend(expiry::cut_rollups(backup, tenant, end));
    }
    if !dropped.is_empty() && !options.partial {
        return Err(refusal(&dropped, options));
    }
    dropped.extend(expired.by_age.into_iter().chain(missing));
    dropped.iter().for_each(|what| eprintln!("warning: not restoring {what}"));

    if options.no_settings && !expiry::rollup_owners(windows.iter().copied(), tenant).is_empty() {
        eprintln!(
            "note: queries read the restored rollups only if `otelctl retention set rollups-1h` has enabled them"
        );
    }

    // Settings come first, because the cluster discards restored rows below its retention floor.
    let mut settings = RestoredSettings::default();
    let mut problems = Problems::new();
    if is_other_cluster {
        // This also records the source as an ancestor.
        let restored =
            client.restore_settings(&RestoreSettings { step: RestoreStep::BeforeRows, ..deletions }).await?;
        restored.changes.iter().for_each(|line| eprintln!("{line}"));
        if let Some(what) = restored.dropped.iter().find(|what| !dropped.contains(what)) {
            bail!("no rows were restored, because the cluster rejected {what}");
        }
    }
    if request.step == RestoreStep::Plan {
        request.step = RestoreStep::BeforeRows;
        settings = client.restore_settings(&request).await?;
        settings.changes.iter().chain(&settings.notes).chain(&revoked).for_each(|line| eprintln!("{line}"));
        let unplanned = settings.dropped.iter().filter(|what| !plan.dropped.contains(what));
        problems.extend(unplanned.map(|what| format!("did not restore {what}")));
    }
    let totals = upload::upload_all(&client, &source, &uploads, &mut problems).await?;
    // The plan accepted tail sampling when the cluster did not have the restored rows yet. A rule file may have been loaded since.
    let (rules, others): (Vec<_>, Vec<_>) =
        settings.deferred.into_iter().partition(|setting| matches!(setting, Setting::RuleFile { .. }));
    for (deferred, may_overwrite) in [(others, true), (rules, options.yes)] {
        if deferred.is_empty() {
            continue;
        }
        let step = RestoreStep::AfterRows;
        let request = RestoreSettings { settings: deferred, may_overwrite, step, ..request.clone() };
        let last = client.restore_settings(&request).await?;
        last.changes.iter().for_each(|line| eprintln!("{line}"));
        problems.extend(last.dropped.iter().map(|what| format!("did not restore {what}")));
    }

    let is_exact = windows.iter().all(|window| window.id_digest.is_some() || window.files.len() <= 1);
    let all_dropped = [&dropped[..], &problems[..]].concat();
    let report = Report {
        backup: name,
        totals: &totals,
        is_exact,
        settings: &settings.changes,
        dropped: &all_dropped,
    };
    print(global.output, &report, || {
        let bound = if is_exact { "" } else { "at most " };
        format!("backup {name}: changed {} settings, and restored {bound}{totals}", report.settings.len())
    });
    let selects_all_rows = matches!(options.selection, Selection { signal: None, start: None, end: None });
    if !dropped.is_empty() {
        problems.push("the restore is partial: the warnings above list what it dropped".to_owned());
    } else if problems.is_empty() && (settings.changes.is_empty() || !selects_all_rows) {
        problems.extend(totals.reason_if_empty());
    }
    Ok(problems)
}

fn refusal(dropped: &[String], options: &RestoreArguments) -> anyhow::Error {
    let alternative =
        if options.no_settings { "" } else { ", or --no-settings to restore only rows and deletions" };
    anyhow!(
        "nothing was restored, because the restore would drop:\n  {}\n\
         Pass --partial to restore the rest{alternative}",
        dropped.join("\n  ")
    )
}

/// Returns the selected files, and a description of the selected rows that the backup lacks. A missing file does not
/// prevent restoring the others.
async fn list_uploads(
    source: &Target,
    backup: &Backup,
    windows: &[&BackupWindow],
    common: &RestoreParameters,
) -> anyhow::Result<(Vec<Upload>, Vec<String>)> {
    let missing = backup.gaps.iter().chain(windows.iter().flat_map(|window| &window.missing));
    let mut missing =
        Vec::from_iter(missing.map(|what| format!("some rows: the backup is incomplete: {what}")));
    let stored = source.list(SEGMENTS).await?;
    let mut uploads = Vec::new();
    for window in windows {
        for file in window.files.iter().filter(|file| has_tenant(&file.segment, common.tenant.as_deref())) {
            let name = file.name.clone();
            let content = describe(&window.key);
            match stored.get(&name) {
                Some(bytes) => {
                    let parameters = common.clone().with_file(&backup.cluster, &file.segment);
                    uploads.push(Upload { name, bytes: *bytes, content, parameters });
                }
                None => missing.push(format!("{content} in {name}: the file is missing")),
            }
        }
    }
    Ok((uploads, missing))
}

fn has_tenant(segment: &SegmentFile, tenant: Option<&str>) -> bool {
    tenant.is_none_or(|tenant| segment.tenants.iter().any(|of| owner_of(of) == tenant))
}

/// Returns the request that plans the restore of the settings, and a description of each secret that it lacks.
fn settings_request(
    name: &str,
    backup: &Backup,
    options: &RestoreArguments,
    tenant: Option<&str>,
) -> anyhow::Result<(RestoreSettings, Vec<String>)> {
    let mut request = RestoreSettings {
        cluster_id: backup.cluster.cluster_id.clone(),
        settings: backup.settings.public.clone(),
        tenant: tenant.map(str::to_owned),
        may_overwrite: options.yes,
        ancestors: backup.cluster.ancestors.clone(),
        step: RestoreStep::Plan,
    };
    // A misspelt tenant must not receive the backup's defaults as its own settings.
    if options.no_settings || tenant.is_some_and(|tenant| !is_known(backup, tenant)) {
        return Ok((RestoreSettings { step: RestoreStep::PlanRowsOnly, ..request }, Vec::new()));
    }
    if let Some(keys) = BackupKeys::read(&options.key)? {
        request.settings = keys.decrypt(name, backup)?;
        return Ok((request, Vec::new()));
    }
    let cause = match backup.settings.encrypted {
        Some(_) => "this secret is encrypted; pass --backup-key-file",
        None => "the backup lacks this secret, because it was taken without --backup-key-file",
    };
    let needed = backup.settings.secrets.iter().filter(|secret| {
        tenant.zip(secret.tenant.as_deref()).is_none_or(|(selected, owner)| selected == owner)
            && !Setting::names_deletion_request(&secret.name)
    });
    Ok((request, needed.map(|secret| format!("{}: {cause}", secret.name)).collect()))
}

/// Returns whether the backup has rows or settings of a tenant.
fn is_known(backup: &Backup, tenant: &str) -> bool {
    let is_of_tenant = |setting: &Setting| match setting {
        Setting::Tokens(tokens) => {
            tokens.by_id.values().any(|token| token.grant.tenant.as_deref() == Some(tenant))
        }
        setting => setting.owner() == Some(tenant),
    };
    backup.files().any(|file| has_tenant(&file.segment, Some(tenant)))
        || backup.settings.public.iter().any(is_of_tenant)
        || backup.settings.secrets.iter().any(|secret| secret.tenant.as_deref() == Some(tenant))
}

/// Removes the tokens that another backup of the same cluster shows as revoked, and returns a message for each.
fn omit_revoked_tokens(settings: &mut [Setting], catalog: &Catalog, backup: &Backup) -> Vec<String> {
    let mut messages = Vec::new();
    let Some(Setting::Tokens(tokens)) =
        settings.iter_mut().find(|setting| matches!(setting, Setting::Tokens(_)))
    else {
        return messages;
    };
    for (name, other) in catalog.of_cluster(&backup.cluster.cluster_id) {
        for setting in &other.settings.public {
            let Setting::Tokens(other) = setting else { continue };
            let revoked = tokens.by_id.extract_if(..=other.last_id, |id, _| !other.by_id.contains_key(id));
            messages.extend(revoked.map(|(id, token)| {
                format!(
                    "token {id} {:?} stays revoked: it was revoked before backup {name}",
                    token.grant.name
                )
            }));
        }
    }
    messages
}

/// Returns the requested backup, or else the newest one if that is unambiguous.
fn select<'a>(
    catalog: &'a Catalog,
    options: &RestoreArguments,
    source: &str,
) -> anyhow::Result<(&'a String, &'a Backup)> {
    let list = format!("see `otelctl backup {source} --list`");
    if let Some(name) = &options.backup {
        let error = || {
            catalog
                .unreadable
                .get(name)
                .cloned()
                .unwrap_or_else(|| format!("backup {name} not found; {list}"))
        };
        return catalog.backups.get_key_value(name).ok_or_else(|| anyhow!(error()));
    }
    let is_requested = |id: &str| options.cluster.as_deref().is_none_or(|requested| requested == id);
    let candidates = catalog.backups.iter().filter(|(_, backup)| is_requested(&backup.cluster.cluster_id));
    let newest: BTreeMap<_, _> =
        candidates.map(|(name, backup)| (&backup.cluster.cluster_id, (name, backup))).collect();
    if newest.len() > 1 {
        let lines = newest.values().map(|(name, backup)| format!("\n  {}", BackupSummary::of(name, backup)));
        bail!(
            "{source} has backups of {} clusters; pass --cluster ID or --backup NAME. The newest of each:{}",
            newest.len(),
            lines.collect::<String>()
        );
    }
    let newest = newest.into_values().next();
    if let Some((name, backup)) = newest
        && let Some(earlier) = catalog.before_losses(&backup.cluster.cluster_id).last()
    {
        bail!(
            "the cluster accepted a data loss before its newest backup, {name}; pass --backup with that, or with {earlier}, the last one before the loss"
        );
    }
    match (newest, catalog.unreadable.last_key_value()) {
        (newest, Some((name, error))) if Some(name) > newest.map(|(name, _)| name) => {
            Err(anyhow!("{error}; pass --backup NAME to restore an older backup ({list})"))
        }
        (newest, _) => newest.ok_or_else(|| anyhow!("no matching backup found; {list}")),
    }
}
