//! Duplicates, echoes, counts and digests.

use jepsen_lite::checker::Guarantee::*;
use jepsen_lite::history::event::{Outcome, Read, ReadApi};
use jepsen_lite::workload::item::Signal;

use super::model::*;

#[test]
fn duplicate_item_is_detected() {
    let mut history = clean(1);
    let read = history.reads().find(|read| read.seen.contains_key(&1)).unwrap();
    let sequence = read.seen[&1][0].0;
    read.repeated.push((1, sequence, 2));
    assert_eq!(history.broken(), [P3], "{}", history.verdict());
}

/// Finds a log record sent in two acknowledged writes. Returns its writer, number and last acknowledgement
/// time.
fn echo(history: &mut History) -> (u32, u64, u64) {
    let mut carried = std::collections::BTreeMap::new();
    for write in history.writes().filter(|write| write.outcome == Outcome::Acknowledged) {
        let Some(echo) = write.echo else { continue };
        let (count, last_us) = carried.entry((write.writer, echo)).or_insert((0, 0));
        *count += 1;
        *last_us = write.completed_us.max(*last_us);
    }
    let found = carried.into_iter().find(|(_, (count, last_us))| *count == 2 && *last_us > S);
    let ((writer, echo), (_, last_us)) = found.unwrap();
    (writer, echo, last_us)
}

/// Changes the number of copies of a log record in reads after `from_us`. Returns the number of reads
/// changed.
fn show_echo(history: &mut History, number: (u32, u64), from_us: u64, change: impl Fn(u32) -> u32) -> u32 {
    let mut changed = 0;
    for read in history.reads().filter(|read| read.signal == Signal::Logs && read.invoked_us > from_us) {
        let Some(echoes) = read.echoes.get_mut(&number.0) else { continue };
        for (echo, count) in echoes.iter_mut().filter(|(echo, _)| *echo == number.1) {
            assert_eq!(*echo, number.1);
            *count = change(*count);
            changed += 1;
        }
        echoes.retain(|(_, count)| *count > 0);
        normalise(read);
    }
    changed
}

#[test]
fn wrongly_deduplicated_records_are_detected() {
    for seed in 0..8 {
        let mut history = clean(seed);
        let (writer, number, last_us) = echo(&mut history);
        assert!(show_echo(&mut history, (writer, number), last_us, |_| 1) > 0);
        assert_eq!(history.broken(), [P3], "{}", history.verdict());
    }
}

#[test]
fn surplus_identical_record_is_detected() {
    let mut history = clean(2);
    let (writer, number, last_us) = echo(&mut history);
    assert!(show_echo(&mut history, (writer, number), last_us, |count| count + 1) > 0);
    assert_eq!(history.broken(), [P3], "{}", history.verdict());
}

#[test]
fn entirely_missing_records_are_reported_lost() {
    let mut history = clean(2);
    let (writer, number, last_us) = echo(&mut history);
    assert!(show_echo(&mut history, (writer, number), last_us, |_| 0) > 0);
    assert_eq!(history.broken(), [P1], "{}", history.verdict());
}

#[test]
fn unsent_record_is_a_phantom() {
    let mut history = clean(2);
    let read = history.reads().find(|read| read.signal == Signal::Logs).unwrap();
    read.echoes.entry(0).or_default().push((read.scope.to - 1, 1));
    normalise(read);
    assert_eq!(history.broken(), [P2], "{}", history.verdict());
}

#[test]
fn overcounts_and_undercounts_are_detected() {
    for excess in [1_000_i64, -1] {
        let mut history = clean(3);
        let count = history.counts().filter(|count| !count.partial && count.total > 20).last().unwrap();
        let change = if excess < 0 { -(count.total as i64) } else { excess };
        count.total = count.total.checked_add_signed(change).unwrap();
        assert_eq!(history.broken(), [P3], "{}", history.verdict());
    }
}

#[test]
fn partial_count_may_only_undercount() {
    let mut history = clean(3);
    let count = history.counts().filter(|count| count.total > 20).last().unwrap();
    (count.partial, count.total) = (true, 0);
    assert_eq!(history.broken(), []);
    let count = history.counts().filter(|count| count.partial).last().unwrap();
    count.total = 1_000_000;
    assert_eq!(history.broken(), [P3]);
}

/// Finds a read with the same query and result as an earlier one.
fn read_again(history: &mut History, way: ReadApi) -> Option<&mut Read> {
    let mut kept = std::collections::BTreeMap::new();
    history.reads().filter(|read| read.way == way && !read.partial && !read.seen.is_empty()).find(|read| {
        let scope = &read.scope;
        let key = (read.signal, scope.writers.start, scope.writers.end, scope.from);
        let shown = (read.seen.clone(), read.echoes.clone());
        kept.insert(key, shown.clone()) == Some(shown)
    })
}

#[test]
fn changed_item_content_is_detected() {
    for way in [ReadApi::Search, ReadApi::TraceById] {
        let found = (0..30).map(clean).find_map(|mut history| {
            read_again(&mut history, way)?.digest += 1;
            Some(history)
        });
        let history = found.expect("a scope that is read twice");
        assert_eq!(history.broken(), [P7], "{}", history.verdict());
    }
}
