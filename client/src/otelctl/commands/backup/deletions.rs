//! Finds the deletion requests that a restore must apply, so that it brings no deleted row back.
//!
//! They come from all backups of the cluster and of its descendants, because the restored one may predate them.
//! `--no-settings` does not skip them.

use std::collections::{BTreeMap, BTreeSet};

use oteld_api::admin::deletion::DeletionStatus;
use oteld_api::admin::settings::Setting;
use oteld_client::manifest::Backup;
use oteld_types::Signal;
use oteld_types::tombstone::Tombstone;

use super::catalog::Catalog;
use super::encryption::BackupKeys;

const NOT_STORED: &str = "the backups lack its query, because they were taken without --backup-key-file";
const ENCRYPTED: &str = "its query is encrypted; pass the --backup-key-file of the newest backup";

/// The deletion requests that apply to a backup.
#[derive(Debug, Default)]
pub(super) struct Requests {
    /// Oldest first, each in its latest known state.
    pub(super) requests: Vec<Tombstone>,
    /// A description of each request that cannot be applied.
    pub(super) unavailable: Vec<String>,
}

/// Returns whether the deletions of `tenant` in the backup `other` apply to `backup`.
fn inherits(backup: &Backup, other: &Backup, tenant: Option<&str>) -> bool {
    let source = &backup.cluster;
    other.cluster.cluster_id == source.cluster_id
        || other.cluster.ancestors.iter().any(|ancestor| {
            ancestor.cluster_id == source.cluster_id
                && ancestor.restored_unix_nano >= source.unix_nano
                && (ancestor.tenant.is_none() || ancestor.tenant.as_deref() == tenant)
        })
}

/// Returns the deletion requests of `tenant`, or of all.
pub(super) fn requests(
    catalog: &Catalog,
    backup: &Backup,
    keys: Option<&BackupKeys>,
    tenant: Option<&str>,
) -> Requests {
    let mut found = Requests::default();
    // The cluster and the name of each request that a backup reveals, and the causes for the others.
    let mut revealed = BTreeSet::new();
    let mut hidden = BTreeMap::new();
    for (name, other) in catalog.backups.iter().rev() {
        let cluster_id = &other.cluster.cluster_id;
        let applies = |owner: Option<&str>| {
            tenant.is_none_or(|tenant| owner == Some(tenant)) && inherits(backup, other, owner)
        };
        let mut earlier = Vec::new();
        for setting in keys.and_then(|keys| keys.decrypt(name, other).ok()).unwrap_or_default() {
            if setting.is_deletion_request() && applies(setting.owner()) {
                revealed.insert((cluster_id, setting.to_string()));
                if let Setting::Tombstone(tombstone) = setting {
                    earlier.push(*tombstone);
                }
            }
        }
        add_earlier(&mut found.requests, earlier);
        let secrets = other.settings.secrets.iter();
        for secret in
            secrets.filter(|of| Setting::names_deletion_request(&of.name) && applies(of.tenant.as_deref()))
        {
            let cause = hidden.entry((cluster_id, secret.name.clone())).or_insert(NOT_STORED);
            if other.settings.encrypted.is_some() {
                *cause = ENCRYPTED;
            }
        }
    }

    hidden.retain(|request, _| !revealed.contains(request));
    let describe = |((_, name), cause)| format!("{name}, so deleted rows may come back: {cause}");
    found.unavailable.extend(hidden.into_iter().map(describe));
    for Tombstone { deletion, lift, .. } in found.requests.iter().filter(|of| of.is_summary()) {
        if lift.is_some_and(|lift| lift.unix_nano > backup.cluster.last_lift_unix_nano) {
            found.unavailable.push(describe_discarded(&deletion.tenant, deletion.signal));
        }
    }
    if found
        .requests
        .iter()
        .all(|of| of.lift.is_none_or(|lift| lift.unix_nano < backup.cluster.last_lift_unix_nano))
        && found.requests.iter().any(|of| of.lift.is_none())
        && backup.cluster.last_lift_unix_nano > 0
        && backup.settings.encrypted.is_none()
    {
        found.unavailable.push(format!(
            "the latest lifts of deletions, so rows that were written since may be skipped: {NOT_STORED}"
        ));
    }
    found.requests.sort_by_key(|request| request.created_unix_nano);
    found
}

/// Adds the requests of an earlier backup to those of the later ones, which decide whether a request is lifted.
fn add_earlier(requests: &mut Vec<Tombstone>, mut earlier: Vec<Tombstone>) {
    earlier.retain(|request| !requests.iter().any(|later| later.has_same_origin(request)));
    for request in earlier.iter_mut().filter(|request| request.lift.is_none()) {
        // A request that a later backup lacks has expired, or was lifted and then summarized.
        let summary = requests.iter().find(|later| {
            later.is_summary()
                && later.created_unix_nano >= request.created_unix_nano
                && (&later.deletion.tenant, later.deletion.signal)
                    == (&request.deletion.tenant, request.deletion.signal)
        });
        request.lift = summary.and_then(|summary| summary.lift);
    }
    requests.extend(earlier);
}

/// Describes the deletions that the target has lifted since a backup, and whose queries it has discarded.
pub(super) fn discarded_by_target(
    statuses: &[DeletionStatus],
    backup: &Backup,
    tenant: Option<&str>,
) -> Vec<String> {
    let discarded = statuses.iter().filter(|status| {
        status.query.is_empty()
            && tenant.is_none_or(|tenant| tenant == status.tenant)
            && status.lift.is_some_and(|lift| lift.unix_nano > backup.cluster.last_lift_unix_nano)
    });
    discarded.map(|status| describe_discarded(&status.tenant, status.signal)).collect()
}

fn describe_discarded(tenant: &str, signal: Signal) -> String {
    format!(
        "some lifted deletions of the {} of tenant {tenant}, so deleted rows may come back: their queries were discarded to \
         make room for later ones",
        signal.name()
    )
}

#[cfg(test)]
mod tests {
    use oteld_api::admin::backup::{Ancestor, BackupSources};
    use oteld_types::tombstone::{Deletion, Lift};

    use super::super::encryption::protect;
    use super::*;

    fn request(id: u64, query: &str, lifted_unix_nano: Option<u64>) -> Tombstone {
        let deletion = Deletion { tenant: "shop".to_owned(), query: query.to_owned(), ..Deletion::default() };
        let lift = lifted_unix_nano.map(|unix_nano| Lift { unix_nano, is_complete: true });
        Tombstone { id, created_unix_nano: id, deletion, lift }
    }

    /// The cluster, its ancestors with the times of their restores, and its requests.
    type Source<'a> = (&'a str, &'a [(&'a str, Option<&'a str>, u64)], Vec<Tombstone>);

    /// Returns what applies to each of some backups, which are taken at the times 0, 10, 20 and so on.
    fn applied(sources: Vec<Source<'_>>) -> Vec<Vec<String>> {
        let keys = BackupKeys::parse(&"k".repeat(32));
        let mut catalog = Catalog::default();
        for ((cluster_id, ancestors, requests), index) in sources.into_iter().zip(0..) {
            let ancestor = |&(id, tenant, restored_unix_nano): &(&str, Option<&str>, u64)| Ancestor {
                cluster_id: id.to_owned(),
                tenant: tenant.map(str::to_owned),
                restored_unix_nano,
            };
            let cluster = BackupSources {
                cluster_id: cluster_id.to_owned(),
                unix_nano: 10 * index,
                last_lift_unix_nano: requests
                    .iter()
                    .filter_map(Tombstone::lifted_unix_nano)
                    .max()
                    .unwrap_or(0),
                ancestors: ancestors.iter().map(ancestor).collect(),
                ..BackupSources::default()
            };
            let settings = requests.into_iter().map(|of| Setting::Tombstone(of.into())).collect();
            let settings = protect(settings, keys.as_ref(), &cluster);
            let backup = Backup { cluster, settings, windows: Vec::new(), gaps: Vec::new() };
            catalog.backups.insert(index.to_string(), backup);
        }
        let describe = |backup| {
            let Requests { requests, unavailable } = requests(&catalog, backup, keys.as_ref(), None);
            let state = |of: &Tombstone| of.deletion.query.clone() + of.lift.map_or("", |_| " lifted");
            requests.iter().map(state).chain(unavailable.iter().map(|_| "unavailable".to_owned())).collect()
        };
        catalog.backups.values().map(describe).collect()
    }

    #[test]
    fn deletions_of_descendants_apply_to_the_backups_before_their_restore() {
        let applied = applied(vec![
            ("a", &[], vec![]),
            ("b", &[("a", None, 5)], vec![request(1, "b", None)]),
            ("c", &[("a", None, 5), ("b", None, 15)], vec![request(1, "b", None), request(2, "c", None)]),
            ("unrelated", &[], vec![request(3, "x", None)]),
            ("of one tenant", &[("a", Some("bank"), 5)], vec![request(4, "y", None)]),
            ("a", &[], vec![]),
        ]);
        assert_eq!(applied, [&["b", "c"][..], &["b", "c"], &["b", "c"], &["x"], &["y"], &[]]);
    }

    #[test]
    fn latest_backup_decides_whether_a_request_is_lifted() {
        let applied = applied(vec![
            ("a", &[], vec![request(1, "p", None), request(2, "q", None), request(3, "r", None)]),
            ("a", &[], vec![request(1, "p", None), request(2, "", Some(7)), request(3, "r", Some(8))]),
        ]);
        let all = ["p", " lifted", "q lifted", "r lifted", "unavailable"];
        assert_eq!(applied, [&all[..], &all[..4]]);
    }
}
