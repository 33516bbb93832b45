//! Reports the work that has been due for too long: the background work of stores, and the changes that meta members lack.
//! The alert rules have the same thresholds.

use std::collections::BTreeMap;
use std::time::Duration;

use bytesize::ByteSize;
use humantime::format_duration;
use oteld_api::admin::MetaRole;
use oteld_store::Backlog;

use super::verdict::ClusterReport;

/// The age at which the backlog of a store is worth a note. A single large merge or upload can take that long.
const NOTE_AGE_SECONDS: u64 = 2 * 60;
/// The age at which it makes the cluster degraded.
const PROBLEM_AGE_SECONDS: u64 = 30 * 60;

/// A member that has lacked a change for this long would not keep the meta group available if another one failed.
const META_LAG_MS_MAX: u64 = 30_000;

/// Returns the backlogs that make the cluster degraded.
pub(super) fn problems(report: &ClusterReport) -> Vec<String> {
    let lagging = meta_lags_ms(report).into_iter().filter(|(_, lag_ms)| *lag_ms >= META_LAG_MS_MAX);
    let lagging = lagging.map(|(name, lag_ms)| {
        let lag = format_duration(Duration::from_secs(lag_ms / 1000));
        format!("meta member {name} is {lag} behind the leader: check its disk, and its link to the leader")
    });
    lagging.chain(store_backlogs(report, |age_seconds| age_seconds >= PROBLEM_AGE_SECONDS)).collect()
}

pub(super) fn notes(report: &ClusterReport) -> Vec<String> {
    store_backlogs(report, |age_seconds| (NOTE_AGE_SECONDS..PROBLEM_AGE_SECONDS).contains(&age_seconds))
}

/// Returns the lag of each follower that responds, by name. The other members are reported as unreachable or as joining.
pub fn meta_lags_ms(report: &ClusterReport) -> BTreeMap<&str, u64> {
    let followers = report.meta.members.iter().filter(|member| member.role == MetaRole::Follower);
    followers.filter_map(|member| Some((&*member.node, *report.meta_lags_ms.get(&member.node)?))).collect()
}

fn store_backlogs(report: &ClusterReport, has_age: impl Fn(u64) -> bool) -> Vec<String> {
    let mut messages = Vec::new();
    for own in report.own.values() {
        for (work, backlog) in own.backlogs.iter().filter(|(_, backlog)| has_age(backlog.age_seconds)) {
            let Backlog { bytes, age_seconds, .. } = *backlog;
            let age = format_duration(Duration::from_mins(age_seconds / 60));
            messages.push(format!(
                "{} has a {work} backlog of {} that is {age} old; see docs/runbooks/background-failures.md",
                own.name,
                ByteSize(bytes)
            ));
        }
    }
    messages
}

#[cfg(test)]
mod tests {
    use oteld_api::admin::{MetaMember, Verdict};
    use oteld_types::NodeId;

    use super::*;
    use crate::admin::verdict::cluster_status;
    use crate::admin::verdict::tests::cluster;
    use crate::peers::own_status::OwnStatus;

    #[test]
    fn an_aging_backlog_is_first_a_note_and_then_a_problem() {
        for (age_seconds, verdict, reasons, notes) in [
            (119, Verdict::Healthy, "", ""),
            (130, Verdict::Healthy, "", "n2 has a tiering backlog of 100 B that is 2m old"),
            (1800, Verdict::Degraded, "n2 has a tiering backlog of 100 B that is 30m old", ""),
        ] {
            let mut report = cluster(3, 3, 3);
            let backlogs = [("tiering".to_owned(), Backlog { segments: 1, bytes: 100, age_seconds })].into();
            report.own.insert(NodeId(2), OwnStatus { name: "n2".into(), backlogs, ..OwnStatus::default() });
            let status = cluster_status(&report);
            let gist = |lines: &[String]| lines.concat().split(';').next().unwrap().to_owned();
            assert_eq!(status.verdict, verdict);
            assert_eq!([gist(&status.reasons), gist(&status.notes)], [reasons, notes]);
        }
    }

    #[test]
    fn a_follower_that_lags_for_long_degrades_the_cluster() {
        for (role, lag_ms, is_reported) in [
            (MetaRole::Follower, 29_999, false),
            (MetaRole::Follower, 45_000, true),
            (MetaRole::Unreachable, 45_000, false),
        ] {
            let mut report = cluster(3, 3, 3);
            let member = MetaMember { node: "n3".into(), address: String::new(), last_log_index: None, role };
            report.meta.members = vec![member];
            report.meta_lags_ms = [("n3".to_owned(), lag_ms)].into();
            let reasons = cluster_status(&report).reasons.concat();
            assert_eq!(reasons.contains("behind the leader"), is_reported, "{reasons}");
            assert_eq!(reasons.contains("n3 is 45s behind"), is_reported, "{reasons}");
        }
    }
}
