//! Predicts which rows of a backup a restore drops: those below the cluster's retention floors, and rollups that it cuts or
//! cannot merge.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use oteld_api::admin::backup::{BackupSources, RetentionFloor};
use oteld_api::admin::settings::{RestoredSettings, Setting};
use oteld_client::manifest::{Backup, BackupWindow};
use oteld_types::internal_tenant::owner_of;
use oteld_types::rollup::Resolution;

use crate::time;

const DAY_NANOS: u64 = 12 * time::WINDOW_NANOS;

/// Descriptions of the rows that a restore drops, one for each signal and tenant.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ExpiredRows {
    /// The rows that the source cluster would still have.
    pub(super) avoidable: Vec<String>,
    /// The rows that have become older than the backup's own retention periods.
    pub(super) by_age: Vec<String>,
}

/// Returns the rows of `windows`, or those of `selected_tenant`, that the cluster rejects once `plan` has been applied.
/// Floors are at window boundaries, so a tenant's rows in a window are either all kept or all dropped.
pub(super) fn predict(
    windows: &[&BackupWindow],
    selected_tenant: Option<&str>,
    source: &BackupSources,
    plan: &RestoredSettings,
) -> ExpiredRows {
    let mut ranges = BTreeMap::<(bool, &str, &str), Range<u64>>::new();
    for BackupWindow { key, files, .. } in windows {
        let tenants = files.iter().flat_map(|file| &file.segment.tenants).map(String::as_str);
        for tenant in tenants.filter(|of| selected_tenant.is_none_or(|selected| selected == owner_of(of))) {
            let times = key.start_unix_nano..key.end_unix_nano();
            let is_below = |floors: &[RetentionFloor]| {
                RetentionFloor::find(floors, &key.signal, Some(tenant)) >= times.end
            };
            // Rows that had expired when the backup was taken are not part of it.
            if is_below(&plan.floors) && !is_below(&source.floors) {
                let data = Resolution::split_tenant(tenant).map_or(key.signal.as_str(), |(_, of)| of.name());
                let range = ranges.entry((is_below(&plan.backup_floors), data, owner_of(tenant)));
                let range = range.or_insert(times.clone());
                *range = range.start.min(times.start)..range.end.max(times.end);
            }
        }
    }

    let mut expired = ExpiredRows::default();
    for ((is_by_age, data, tenant), range) in ranges {
        let [start, end] = [range.start, range.end].map(|end| time::format(end).replace(".000", ""));
        let rows = format!("the {data} of tenant {tenant} from {start} to {end}");
        if is_by_age {
            expired.by_age.push(format!(
                "{rows}: they have expired since the backup; to read them, use --no-settings on a cluster without retention"
            ));
        } else {
            expired.avoidable.push(format!(
                "{rows}: they are below this cluster's retention floor, which never falls; undo any change that \
                 `otelctl cluster status` only announces, or else create the cluster without `retention.*` in its \
                 configuration, and let the restore set the periods"
            ));
        }
    }
    expired
}

/// Returns a description of the rollups that a restore loses by ending at `end_unix_nano`. The rollups of a day are stored
/// at its end, so they are omitted as a whole. That matters if the backup lacks the raw points to rebuild them.
pub(super) fn cut_rollups(backup: &Backup, selected_tenant: Option<&str>, end_unix_nano: u64) -> Vec<String> {
    let day_start = end_unix_nano / DAY_NANOS * DAY_NANOS;
    let day = backup.windows.iter().filter(|window| {
        day_start < end_unix_nano
            && end_unix_nano < window.key.end_unix_nano()
            && window.key.start_unix_nano / DAY_NANOS == day_start / DAY_NANOS
    });
    let mut owners = rollup_owners(day, selected_tenant);
    owners.retain(|owner| backup.cluster.floor("metrics", Some(owner)) > day_start);
    let date = &time::format(day_start)[..10];
    let describe = |owner| {
        format!(
            "the rollups of tenant {owner} on {date}: they are restored by whole days; set --end to midnight UTC"
        )
    };
    owners.into_iter().map(describe).collect()
}

/// Returns a description of the rollups in `windows` that may meet those of another cluster. Queries use one rollup of each
/// series and day, which loses points if the backup lacks the raw points to rebuild it.
pub(super) fn competing_rollups(
    windows: &[&BackupWindow],
    selected_tenant: Option<&str>,
    source: &BackupSources,
    plan: &RestoredSettings,
) -> Vec<String> {
    let mut days = BTreeMap::<&str, BTreeSet<u64>>::new();
    for window in windows {
        let day_start = window.key.start_unix_nano / DAY_NANOS * DAY_NANOS;
        for owner in rollup_owners([*window].into_iter(), selected_tenant) {
            let oldest = plan.other_rollups_unix_nano.get(owner);
            if oldest.is_some_and(|oldest| *oldest < day_start + DAY_NANOS)
                && source.floor("metrics", Some(owner)) > day_start
            {
                days.entry(owner).or_default().insert(day_start);
            }
        }
    }
    let describe = |(owner, days): (&str, BTreeSet<u64>)| {
        let [first, last] = [days.first()?, days.last()?].map(|day| time::format(*day)[..10].to_owned());
        Some(format!(
            "some rollups of tenant {owner} from {first} to {last}: this cluster has rollups of those days too, and \
             queries use only one of each series and day; restore into a cluster of its own"
        ))
    };
    days.into_iter().filter_map(describe).collect()
}

/// Removes the size limits from `settings` if `target` stores the same rows in more bytes than `source`, so that they would
/// delete restored rows. Returns a description of each.
pub(super) fn omit_tighter_size_limits(
    settings: &mut Vec<Setting>,
    selected_tenant: Option<&str>,
    source: &BackupSources,
    target: &BackupSources,
) -> Vec<String> {
    let cause = match source.redundancy.zip(target.redundancy) {
        Some((source, target)) if target.replicas > source.replicas => "more replicas",
        Some((source, target)) if source.is_tiering && !target.is_tiering && target.replicas > 1 => {
            "no object store"
        }
        None if target.redundancy.is_some_and(|target| target.replicas > 1) => "possibly more replicas",
        _ => return Vec::new(),
    };
    let is_omitted = |setting: &mut Setting| matches!(setting, Setting::SizeLimit { tenant, .. } if selected_tenant.is_none_or(|selected| selected == tenant));
    let describe = |limit| {
        format!(
            "{limit}: this cluster has {cause}, so the same rows count for more, and the oldest may be deleted; pass --yes to \
             restore it anyway"
        )
    };
    settings.extract_if(.., is_omitted).map(describe).collect()
}

/// Returns the tenants that have rollups in `windows`.
pub(super) fn rollup_owners<'a>(
    windows: impl Iterator<Item = &'a BackupWindow>,
    selected_tenant: Option<&str>,
) -> BTreeSet<&'a str> {
    let tenants = windows.flat_map(|window| &window.files).flat_map(|file| &file.segment.tenants);
    let owners = tenants.filter_map(|tenant| Some(Resolution::split_tenant(tenant)?.0));
    owners.filter(|owner| selected_tenant.is_none_or(|selected| selected == *owner)).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn floors(floors: &[(Option<&str>, u64)]) -> Value {
        let floor = |(tenant, window): &(Option<&str>, u64)| json!({ "signal": "metrics", "tenant": tenant, "floor_unix_nano": window * time::WINDOW_NANOS });
        floors.iter().map(floor).collect()
    }

    #[test]
    fn rollups_without_raw_points_cannot_be_cut_or_merged() {
        let file = json!({ "name": "", "segment": 1, "signal": "metrics", "rows": 1, "bytes": 1, "checksum": "",
            "min_time_unix_nano": 0, "max_time_unix_nano": 0, "shards": [],
            "tenants": ["bank/rollups-1h", "shop/rollups-1h"] });
        let key = json!({ "signal": "metrics", "start_unix_nano": 23 * time::WINDOW_NANOS });
        let cluster = json!({ "cluster_id": "c", "unix_nano": 1, "split_version": 1, "stores": [], "layouts": [],
            "floors": floors(&[(Some("shop"), 30)]), "accepted_losses": 0, "unreachable_shards": [] });
        let backup = Backup {
            cluster: from_value(cluster).unwrap(),
            settings: from_value(json!({ "public": [], "secrets": [] })).unwrap(),
            windows: vec![from_value(json!({ "key": key, "files": [file] })).unwrap()],
            gaps: Vec::new(),
        };
        let cut = |tenant, window: u64| cut_rollups(&backup, tenant, window * time::WINDOW_NANOS);
        assert!(matches!(&cut(None, 18)[..], [one] if one.contains("tenant shop on 1970-01-02")));
        assert!([cut(None, 6), cut(None, 12), cut(None, 24), cut(Some("bank"), 18)].concat().is_empty());

        let competing = |tenant: &str, window: u64| {
            let other_rollups_unix_nano = [(tenant.to_owned(), window * time::WINDOW_NANOS)].into();
            let plan = RestoredSettings { other_rollups_unix_nano, ..RestoredSettings::default() };
            competing_rollups(&[&backup.windows[0]], None, &backup.cluster, &plan)
        };
        assert!(matches!(&competing("shop", 23)[..], [one] if one.contains("tenant shop from 1970-01-02")));
        assert!([competing("shop", 24), competing("bank", 23)].concat().is_empty());
    }

    #[test]
    fn dropped_rows_are_listed_by_tenant_and_cause() {
        let window = |window: u64| {
            let file = json!({ "name": "", "segment": 1, "signal": "metrics", "rows": 1, "bytes": 1, "checksum": "",
                "min_time_unix_nano": 0, "max_time_unix_nano": 0, "shards": [],
                "tenants": ["bank", "gone", "shop", "shop/rollups-1h"] });
            let key = json!({ "signal": "metrics", "start_unix_nano": window * time::WINDOW_NANOS });
            from_value::<BackupWindow>(json!({ "key": key, "files": [file] })).unwrap()
        };
        let windows = [3, 2, 1, 0].map(window);
        let source = json!({ "cluster_id": "c", "unix_nano": 1, "split_version": 1, "stores": [], "layouts": [],
            "floors": floors(&[(Some("gone"), 9)]), "accepted_losses": 0, "unreachable_shards": [] });
        let source = from_value(source).unwrap();
        let plan = RestoredSettings {
            floors: from_value(floors(&[(None, 3), (Some("bank"), 0)])).unwrap(),
            backup_floors: from_value(floors(&[(None, 3), (Some("/rollups-1h"), 1)])).unwrap(),
            ..RestoredSettings::default()
        };
        let subjects = |lines: Vec<String>| {
            let subject = |line: &String| line.split(": ").next().unwrap().replace("1970-01-01T", "");
            Vec::from_iter(lines.iter().map(subject))
        };
        let ExpiredRows { avoidable, by_age } = predict(&windows.each_ref(), None, &source, &plan);
        assert_eq!(subjects(avoidable), ["the rollups-1h of tenant shop from 02:00:00Z to 06:00:00Z"]);
        assert_eq!(
            subjects(by_age),
            [
                "the metrics of tenant shop from 00:00:00Z to 06:00:00Z",
                "the rollups-1h of tenant shop from 00:00:00Z to 02:00:00Z"
            ]
        );
        assert_eq!(predict(&windows.each_ref(), Some("bank"), &source, &plan), ExpiredRows::default());
    }
}
