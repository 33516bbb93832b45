//! Tests the checkers of node behavior: epochs, terms, rejections, crashes, memory, moves and metadata Raft
//! quorum loss.

use jepsen_lite::checker::Guarantee::*;
use jepsen_lite::history::event::{Died, Event, Outcome};
use jepsen_lite::verdict::Judgement;
use jepsen_lite::workload::item::Signal;

use super::model::*;

#[test]
fn epoch_and_term_regressions_are_detected() {
    let mut history = clean(1);
    let sample = history.samples().filter(|sample| sample.node == "storage-2").nth(20).unwrap();
    let shard = sample.shards.get_mut(&5).unwrap();
    (shard.epoch, shard.set) = (6, vec!["storage-9".into()]);
    assert_eq!(history.broken(), [P6], "{}", history.verdict());
    let mut history = clean(1);
    let sample = history.samples().filter(|sample| sample.node == "meta-1").last().unwrap();
    (sample.term, sample.leader, sample.boot) = (1, None, 2);
    let verdict = history.verdict();
    assert_eq!(history.broken(), [P6], "{verdict}");
    assert!(verdict.violations[0].what.contains("meta-3 was in term 3 of the meta group"), "{verdict}");
}

/// A partitioned member keeps starting elections, so its term runs ahead of the other members.
#[test]
fn members_may_be_in_different_terms() {
    let mut history = clean(1);
    let sample = history.samples().filter(|sample| sample.node == "front-1").nth(5).unwrap();
    (sample.seen_by, sample.term, sample.leader) = (Some("meta-1".into()), 9, None);
    assert_eq!(history.broken(), []);
}

#[test]
fn leaders_of_a_term_follow_each_other_in_one_order() {
    let mut history = clean(1);
    for sample in history.samples().filter(|sample| sample.at_us >= 58 * S) {
        sample.leader = Some("meta-4".into());
    }
    assert_eq!(history.broken(), [], "{}", history.verdict());
    for sample in history.samples().filter(|sample| sample.node == "front-1" && sample.term == 3) {
        sample.seen_by = Some("meta-1".into());
        sample.leader = Some(if sample.at_us >= 58 * S { "meta-3" } else { "meta-4" }.into());
    }
    assert_eq!(history.broken(), [P6], "{}", history.verdict());
}

#[test]
fn restarted_front_may_serve_stale_metadata() {
    let mut history = clean(1);
    let sample = history.samples().filter(|sample| sample.node == "front-1").last().unwrap();
    let shard = sample.shards.get_mut(&5).unwrap();
    (shard.epoch, shard.set[2], sample.boot) = (7, "storage-3".into(), 2);
    (sample.term, sample.leader) = (2, Some("meta-2".into()));
    sample.seen_by = sample.leader.clone();
    assert_eq!(history.broken(), []);
}

#[test]
fn conflicting_replica_sets_and_leaders_are_detected() {
    let mut history = clean(1);
    history.samples().nth(40).unwrap().shards.get_mut(&5).unwrap().set[0] = "storage-9".into();
    assert_eq!(history.broken(), [P6], "{}", history.verdict());
    let mut history = clean(1);
    history.samples().nth(40).unwrap().leader = Some("meta-1".into());
    assert_eq!(history.broken(), [P6], "{}", history.verdict());
    let mut history = clean(1);
    history.samples().nth(40).unwrap().shards.get_mut(&5).unwrap().set.reverse();
    assert_eq!(history.broken(), [], "the order of a set says nothing");
}

#[test]
fn mishandled_invalid_input_is_detected() {
    let wrong = [(Some(200), true), (Some(404), true), (Some(400), false), (Some(500), true), (None, false)];
    for (status, explained) in wrong {
        // No fault is active at this time.
        let mut history = clean(1);
        let probe =
            history.probes().find(|probe| probe.expect == [400] && probe.invoked_us > 52 * S).unwrap();
        (probe.status, probe.explained) = (status, explained);
        assert_eq!(history.broken(), [P8], "{}", history.verdict());
    }
    // During a fault the server may fail, but must still not accept invalid input.
    for (status, broken) in [(Some(503), vec![]), (None, vec![]), (Some(200), vec![P8])] {
        let mut history = clean(1);
        let probe = history.probes().find(|probe| probe.expect == [400] && probe.invoked_us > 8 * S).unwrap();
        probe.status = status;
        assert_eq!(history.broken(), broken, "{}", history.verdict());
    }
}

#[test]
fn accepted_probe_requires_a_fault_and_stored_data() {
    for (after_us, stored, broken) in [
        (8 * S, Some(true), vec![]),
        (8 * S, Some(false), vec![P8]),
        (8 * S, None, vec![P8]),
        (52 * S, Some(true), vec![P8]),
    ] {
        let mut history = clean(1);
        let probe =
            history.probes().find(|probe| probe.expect == [400] && probe.invoked_us > after_us).unwrap();
        (probe.status, probe.stored) = (Some(200), stored);
        assert_eq!(history.broken(), broken, "{}", history.verdict());
        history.start.replication_factor = 1;
        assert_eq!(history.broken(), broken, "sets may have grown: {}", history.verdict());
        for shard in history.samples().flat_map(|sample| sample.shards.values_mut()) {
            shard.set.truncate(1);
            shard.new = None;
        }
        assert_eq!(history.broken(), [P8], "the only replica knows every key");
    }
}

#[test]
fn crashes_are_violations_but_injected_kills_are_not() {
    let died = |at_us: u64, node: &str| {
        let mut history = clean(1);
        history.events.push(Event::Died(Died {
            at_us,
            node: node.into(),
            how: "panicked at store.rs".into(),
        }));
        history.sort();
        history.broken()
    };
    assert_eq!(died(55 * S, "storage-1"), [P8]);
    // Kill is the first fault, from 5 s on, and strikes storage-1.
    assert_eq!(died(5 * S + S / 2, "storage-1"), []);
    assert_eq!(died(5 * S + S / 2, "storage-2"), [P8]);
    // A crash on restart is not explained by the preceding fault.
    assert_eq!(died(7 * S - S / 4, "storage-1"), [P8]);
}

#[test]
fn missing_retry_delay_and_memory_overrun_are_detected() {
    let mut history = clean(1);
    history.probes().find(|probe| probe.kind == "overload").unwrap().retry_after = false;
    assert_eq!(history.broken(), [P9], "{}", history.verdict());
    let mut history = clean(1);
    history.samples().nth(30).unwrap().resident_bytes = (1 << 30) + 1;
    history.samples().nth(33).unwrap().resident_bytes = 2 << 30;
    let verdict = history.verdict();
    assert_eq!(history.broken(), [P9], "{verdict}");
    assert!(verdict.violations[0].what.contains("2048 MiB"), "{verdict}");
    let mut history = clean(1);
    let sample = history.samples().nth(30).unwrap();
    (sample.request_bytes, sample.request_bytes_max) = (1_001, 1_000);
    assert_eq!(history.broken(), [P9], "{}", history.verdict());
}

/// Builds a history in which no log write is acknowledged for seven seconds, starting at `from_us`.
fn stopped(from_us: u64) -> History {
    let mut history = clean(1);
    for write in history.writes().filter(|write| write.signal == Signal::Logs) {
        if (from_us..from_us + 7 * S).contains(&write.completed_us) {
            write.completed_us = from_us + 7 * S;
        }
    }
    history.sort();
    history
}

#[test]
fn ingest_stall_during_move_is_detected() {
    let verdict = stopped(51 * S).verdict();
    assert_eq!(stopped(51 * S).broken(), [P7], "{verdict}");
    assert!(verdict.violations[0].what.contains("no logs were acknowledged"), "{verdict}");
    assert_eq!(stopped(10 * S).broken(), [], "faults were active");
}

#[test]
fn leader_dependent_data_path_is_detected() {
    let mut history = clean(1);
    for write in history.writes().filter(|write| (META_US.0..META_US.1).contains(&write.invoked_us)) {
        write.outcome = Outcome::Unknown;
    }
    assert_eq!(history.broken(), [P10], "{}", history.verdict());
    let mut history = clean(1);
    let inside = |at_us: u64| (META_US.0..META_US.1).contains(&at_us);
    history.reads().filter(|read| inside(read.invoked_us)).for_each(|read| read.partial = true);
    history.counts().filter(|count| inside(count.invoked_us)).for_each(|count| count.partial = true);
    assert_eq!(history.broken(), [P10], "{}", history.verdict());
}

#[test]
fn idle_leaderless_period_is_inconclusive() {
    let mut history = clean(1);
    let inside = |at_us: u64| (META_US.0..META_US.1).contains(&at_us);
    history.events.retain(|event| match event {
        Event::Read(read) => !inside(read.invoked_us),
        Event::Count(count) => !inside(count.invoked_us),
        _ => true,
    });
    let verdict = history.verdict();
    assert_eq!(verdict.result, Judgement::Unknown, "{verdict}");
    assert!(verdict.missing[0].contains("data path without leader"), "{verdict}");
}
