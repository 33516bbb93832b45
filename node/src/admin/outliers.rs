//! Finds the nodes that need attention although they work: they are slow, have a wrong clock or lack disk space.

use std::collections::{BTreeMap, BTreeSet};

use bytesize::ByteSize;
use oteld_types::NodeId;

use super::verdict::ClusterReport;

/// Largest clock offset that the status does not report. A measurement includes the time that the node's response
/// took, which can be over a second. The alert rule has the same threshold.
const CLOCK_OFFSET_MS_MAX: i64 = 10_000;

/// Returns the responding nodes that other nodes' reads keep avoiding. If at least half of the storage nodes are
/// affected, the cluster is overloaded and no single node is the cause.
pub fn slow_nodes(report: &ClusterReport) -> BTreeSet<NodeId> {
    let reported = report.own.values().flat_map(|own| own.slow_nodes.iter().copied());
    let slow = BTreeSet::from_iter(reported.filter(|id| report.own.contains_key(id)));
    let storage_nodes = report.state.current_nodes().filter(|(_, node)| node.roles.storage).count();
    if 2 * slow.len() < storage_nodes { slow } else { BTreeSet::new() }
}

/// Returns by how many milliseconds each responding node's clock is ahead of the median. The clock of the node that
/// gathered the report cancels out.
pub fn clock_offsets_ms(report: &ClusterReport) -> BTreeMap<NodeId, i64> {
    let mut offsets = Vec::from_iter(report.clock_offsets_ms.values().copied());
    offsets.sort_unstable();
    let median = offsets.get(offsets.len() / 2).copied().unwrap_or(0);
    report.clock_offsets_ms.iter().map(|(id, offset)| (*id, offset - median)).collect()
}

/// Describes the outliers for the cluster status.
pub(super) fn notes(report: &ClusterReport) -> Vec<String> {
    let slow = slow_nodes(report);
    let offsets = clock_offsets_ms(report);
    let mut notes = Vec::new();
    for (id, node) in report.state.current_nodes() {
        let name = &node.name;
        if slow.contains(&id) {
            notes.push(format!("{name} is slow, and queries avoid it: check its CPU, disk and network"));
        }
        if let Some(offset) = offsets.get(&id).filter(|offset| offset.abs() > CLOCK_OFFSET_MS_MAX) {
            let seconds = (offset.abs() + 500) / 1000;
            let direction = if *offset > 0 { "ahead of" } else { "behind" };
            notes.push(format!(
                "the clock of {name} is {seconds} s {direction} the other nodes: synchronize it"
            ));
        }
        let space = report.own.get(&id).and_then(|own| own.disk_free_bytes.zip(own.export_space_bytes));
        if let Some((free, needed)) = space.filter(|(free, needed)| free < needed) {
            let [free, needed] = [free, needed].map(ByteSize);
            notes.push(format!("{name} has {free} free, and a backup can need {needed}: add disk space"));
        }
    }
    notes
}

#[cfg(test)]
mod tests {
    use crate::admin::verdict::cluster_status;
    use crate::admin::verdict::tests::cluster;

    use super::*;

    #[test]
    fn a_disk_without_room_for_exports_is_named() {
        let mut report = cluster(3, 3, 3);
        for (id, own) in &mut report.own {
            own.disk_free_bytes = Some(id.0 << 30);
            own.export_space_bytes = Some(2 << 30);
        }
        assert_eq!(
            cluster_status(&report).notes,
            ["n1 has 1.0 GiB free, and a backup can need 2.0 GiB: add disk space"]
        );
    }

    #[test]
    fn a_slow_minority_is_named() {
        let notes = |slow: &[u64]| {
            let mut report = cluster(3, 3, 3);
            report.own.get_mut(&NodeId(1)).unwrap().slow_nodes = slow.iter().copied().map(NodeId).collect();
            cluster_status(&report).notes
        };
        assert_eq!(notes(&[2]), ["n2 is slow, and queries avoid it: check its CPU, disk and network"]);
        assert_eq!(notes(&[2, 3]), [""; 0]);
    }

    #[test]
    fn a_wrong_clock_is_named_even_by_its_own_node() {
        let behind = "the clock of n1 is 10800 s behind the other nodes: synchronize it";
        let ahead = "the clock of n3 is 60 s ahead of the other nodes: synchronize it";
        for (offsets, expected) in
            [([0, -1400, 3], &[][..]), ([0, 10_800_000, 10_799_990], &[behind]), ([0, -2, 60_000], &[ahead])]
        {
            let clock_offsets_ms = (1..).map(NodeId).zip(offsets).collect();
            assert_eq!(
                cluster_status(&ClusterReport { clock_offsets_ms, ..cluster(3, 3, 3) }).notes,
                expected
            );
        }
    }
}
