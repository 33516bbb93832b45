//! Tests the detection of lost, temporarily missing, late, altered and phantom items.

use jepsen_lite::checker::Guarantee::*;
use jepsen_lite::history::event::{Event, Outcome, Read, ReadApi, Scope, Write};
use jepsen_lite::workload::item::Signal;

use super::model::*;

const SEEDS: std::ops::Range<u64> = 0..8;

/// Returns the writer, sequence number and acknowledgement time of an item written before the first fault.
fn acknowledged(history: &mut History, signal: Signal) -> (u32, u64, u64) {
    let found = history.writes().find(|write| {
        write.signal == signal && write.outcome == Outcome::Acknowledged && write.completed_us > S
    });
    let write = found.expect("a write early on");
    (write.writer, write.from, write.completed_us)
}

fn covers(read: &Read, signal: Signal, writer: u32, sequence: u64) -> bool {
    let scope = &read.scope;
    let inside = scope.writers.contains(&writer) && (scope.from..scope.to).contains(&sequence);
    read.signal == signal && read.way == ReadApi::Search && inside
}

#[test]
fn permanently_missing_item_is_reported_only_as_lost() {
    for (seed, signal) in SEEDS.zip(Signal::ALL.into_iter().cycle()) {
        let mut history = clean(seed);
        let (writer, sequence, at_us) = acknowledged(&mut history, signal);
        let hidden = history
            .reads()
            .filter(|read| read.invoked_us > at_us + S)
            .fold(0, |count, read| count + u64::from(read.signal == signal && hide(read, writer, sequence)));
        assert!(hidden > 0);
        let verdict = history.verdict();
        assert_eq!(history.broken(), [P1], "{verdict}");
        let item = verdict.violations[0].item.unwrap();
        assert_eq!((item.signal, item.writer, item.sequence), (signal, writer, sequence));
        assert_eq!(verdict.summary.lost, 1);
        assert!(
            verdict.violations[0].what.contains(&format!("sequences {sequence}..{} (1 item)", sequence + 1))
        );
    }
}

#[test]
fn a_lost_range_is_one_violation() {
    let mut history = clean(3);
    let (writer, _, _) = acknowledged(&mut history, Signal::Logs);
    for read in history.reads().filter(|read| read.signal == Signal::Logs) {
        (20..60).for_each(|sequence| {
            hide(read, writer, sequence);
        });
    }
    let verdict = history.verdict();
    assert_eq!(history.broken(), [P1], "{verdict}");
    assert_eq!(verdict.violations.len(), 1, "{verdict}");
    assert!(verdict.violations[0].what.contains("acknowledged"), "{verdict}");
}

#[test]
fn an_item_read_during_its_write_must_stay_visible() {
    for seed in SEEDS {
        let mut history = clean(seed);
        let (writer, sequence, at_us) = acknowledged(&mut history, Signal::Logs);
        let mut shown_us = None;
        let lacks = history
            .reads()
            .filter(|read| read.invoked_us > at_us && !read.partial && !read.last)
            .filter(|read| covers(read, Signal::Logs, writer, sequence))
            .find(|read| read.invoked_us > *shown_us.get_or_insert(read.completed_us))
            .expect("two reads after each other");
        assert!(hide(lacks, writer, sequence));
        let read_us = lacks.completed_us;
        let write = history.writes().find(|write| {
            (write.signal, write.writer) == (Signal::Logs, writer)
                && (write.from..write.to).contains(&sequence)
        });
        write.unwrap().completed_us = read_us + 1;
        history.sort();
        assert_eq!(history.broken(), [P4, P5], "seed {seed}: {}", history.verdict());
    }
}

#[test]
fn an_item_that_one_read_lacks_was_hidden() {
    for seed in SEEDS {
        let mut history = clean(seed);
        let (writer, sequence, _) = acknowledged(&mut history, Signal::Logs);
        let mut covering: Vec<&mut Read> = history
            .reads()
            .filter(|read| !read.partial && !read.last && covers(read, Signal::Logs, writer, sequence))
            .filter(|read| {
                read.seen
                    .get(&writer)
                    .is_some_and(|seen| seen.iter().any(|(from, to)| (*from..*to).contains(&sequence)))
            })
            .collect();
        assert!(covering.len() > 2, "seed {seed}");
        let which = covering.len() / 2;
        assert!(hide(covering[which], writer, sequence));
        assert_eq!(history.broken(), [P4, P5], "{}", history.verdict());
    }
}

#[test]
fn late_item_violates_only_visibility() {
    for seed in SEEDS {
        let mut history = clean(seed);
        // Pick a write after the last fault, when all replicas are reachable.
        let found = history.writes().find(|write| {
            write.signal == Signal::Metrics
                && write.outcome == Outcome::Acknowledged
                && write.completed_us > 50 * S
        });
        let write = found.unwrap().clone();
        let until_us = write.completed_us + 5 * S;
        let mut late = false;
        for read in
            history.reads().filter(|read| read.signal == Signal::Metrics && read.invoked_us < until_us)
        {
            let complete = !read.partial && read.invoked_us > write.completed_us;
            late |= hide(read, write.writer, write.from) && complete;
        }
        let expected = if late { vec![P4] } else { vec![] };
        assert_eq!(history.broken(), expected, "{}", history.verdict());
    }
}

#[test]
fn unflagged_partial_result_is_detected() {
    let mut swallowed = 0;
    for seed in SEEDS {
        let mut history = clean(seed);
        history.reads().for_each(|read| read.partial = false);
        let verdict = history.verdict();
        assert_eq!(history.broken(), [P4, P5], "{verdict}");
        let said = verdict.violations.iter().filter(|found| found.promise == P5);
        swallowed += said.filter(|found| found.what.contains("under ")).count();
    }
    assert!(swallowed > 8, "the active faults are named");
}

#[test]
fn partial_results_after_healing_are_detected() {
    let mut history = clean(1);
    let read = history.reads().filter(|read| read.last).last().unwrap();
    read.partial = true;
    let verdict = history.verdict();
    assert_eq!(history.broken(), [P5], "{verdict}");
    assert!(verdict.violations[0].what.contains("after healing"), "{verdict}");
}

#[test]
fn session_reads_are_monotonic_at_equal_timestamps() {
    let mut history = clean(2);
    // The write is unacknowledged, so only the session's own read requires its items to be visible.
    let scope = Scope { writers: 0..1, from: 100_096, to: 100_352 };
    let from = 100_100;
    let to = 100_110;
    let write =
        Write { from, to, invoked_us: S, completed_us: 2 * S, outcome: Outcome::Unknown, ..Write::default() };
    let invoked_us = 55 * S;
    let completed_us = 56 * S;
    let mut first = Read { session: 4, scope, invoked_us, completed_us, ..Read::default() };
    let second = Read { invoked_us: completed_us, completed_us: 57 * S, ..first.clone() };
    first.seen.insert(0, vec![(from, to)]);
    history.events.extend([Event::Write(write), Event::Read(first), Event::Read(second.clone())]);
    history.sort();
    let verdict = history.verdict();
    assert_eq!(history.broken(), [P4], "{verdict}");
    assert!(verdict.violations[0].what.contains("shown to session 4"), "{verdict}");
    // Reads of different sessions with tied timestamps are concurrent.
    history.reads().filter(|read| read.completed_us == second.completed_us).for_each(|read| read.session = 5);
    assert_eq!(history.broken(), []);
}

#[test]
fn corrupt_item_is_not_recognized() {
    for seed in SEEDS {
        let mut history = clean(seed);
        let (writer, sequence, at_us) = acknowledged(&mut history, Signal::Metrics);
        for read in
            history.reads().filter(|read| read.signal == Signal::Metrics && read.invoked_us > at_us + S)
        {
            if hide(read, writer, sequence) {
                read.strange.push("value 7".into());
                read.strange_count = 1;
            }
        }
        assert_eq!(history.broken(), [P1, P2], "{}", history.verdict());
    }
}

#[test]
fn an_unsent_item_is_a_phantom() {
    for (writer, from) in [(0, 1_000_192), (77, 0)] {
        let mut history = clean(4);
        let scope = Scope { writers: writer..writer + 1, from, to: from + CELL };
        let mut read = Read { session: 4, scope, invoked_us: 8 * S, completed_us: 9 * S, ..Read::default() };
        read.seen.insert(writer, vec![(from + 3, from + 4)]);
        history.events.push(Event::Read(read));
        history.sort();
        let verdict = history.verdict();
        assert_eq!(history.broken(), [P2], "{verdict}");
        assert!(verdict.violations[0].what.contains("which no client sent"), "{verdict}");
    }
}

#[test]
fn out_of_scope_and_future_items_are_phantoms() {
    let mut history = clean(4);
    let late = history
        .writes()
        .find(|write| write.invoked_us > 40 * S && write.signal == Signal::Metrics)
        .unwrap()
        .clone();
    let read =
        history.reads().find(|read| read.signal == Signal::Metrics && read.completed_us > 5 * S).unwrap();
    read.seen.entry(late.writer).or_default().push((late.from, late.to));
    normalise(read);
    let verdict = history.verdict();
    assert_eq!(history.broken(), [P2, P4, P5], "later reads lack what was shown: {verdict}");
    let said: Vec<&str> = verdict.violations.iter().map(|found| found.what.as_str()).collect();
    assert!(said.iter().any(|what| what.contains("do not match the query")), "{verdict}");
    assert!(said.iter().any(|what| what.contains("sent only later")), "{verdict}");
}

#[test]
fn rejected_valid_write_is_detected() {
    let mut history = clean(5);
    let write = history
        .writes()
        .find(|write| write.outcome == Outcome::Acknowledged && write.echo.is_none())
        .unwrap();
    write.outcome = Outcome::Rejected;
    write.why = Some("400: no".into());
    assert_eq!(history.broken(), [P1], "{}", history.verdict());
    assert!(history.verdict().violations[0].what.contains("400: no"));
}
