//! Deduplicates the samples that several Prometheus HA replicas wrote to one series (`docs/design/ingest.md`).
//!
//! A sample is hidden if a preferred replica has one within 1.5 scrape intervals. The rule is local in time and depends
//! only on the stored points, so it needs no election, and neither the front nor the order of arrival matters.

use std::collections::{BTreeMap, BTreeSet};

use super::samples_copy::SamplesCopy;
use crate::model::ResetHint;
use crate::model::metric::{FLAG_NO_RECORDED_VALUE, STATISTICS_SCOPE};
use crate::model::remote_write::{FLAG_HA_REPLICA, HaReplica};
use crate::scan::{ScanBudget, ScanError, SeriesSamples, ValueRef};

/// The longest assumed scrape interval: PromQL's default lookback.
const INTERVAL_NANOS_MAX: u64 = 300_000_000_000;

/// The greatest distance at which a point of one HA replica hides a point of another.
pub const HA_REACH_NANOS_MAX: u64 = INTERVAL_NANOS_MAX * 3 / 2;

/// Upper bound of the memory for selecting a point.
const POINT_BYTES: usize = 96;

/// The suffixes by which Prometheus recognizes counters.
const COUNTER_SUFFIXES: [&str; 4] = ["_total", "_count", "_sum", "_bucket"];

/// Returns the points of a series that remain after deduplication; `None` if no point is from an HA replica.
///
/// A counter does not decrease at a switch to a replica that lags. `is_counter` says that the series is one, whatever its
/// name.
///
/// # Errors
/// If `budget` lacks the memory.
#[inline]
pub fn select_ha_replicas<'a>(
    found: &SeriesSamples<'a>,
    is_counter: bool,
    budget: &'a ScanBudget,
) -> Result<Option<SamplesCopy<'a>>, ScanError> {
    let has_replicas = found.flags.iter().fold(0, |all, flags| all | flags) & FLAG_HA_REPLICA != 0;
    // The service statistics have their revisions in the same bits.
    if !has_replicas || *found.series.scope.name == *STATISTICS_SCOPE {
        return Ok(None);
    }
    copy_visible(found, is_counter, budget).map(Some)
}

fn copy_visible<'a>(
    found: &SeriesSamples<'a>,
    is_counter: bool,
    budget: &'a ScanBudget,
) -> Result<SamplesCopy<'a>, ScanError> {
    let mut memory = budget.reservation();
    memory.add(POINT_BYTES * found.flags.len())?;
    let rows = visible_rows(found.times_unix_nano, found.flags);
    let is_counter =
        is_counter || COUNTER_SUFFIXES.iter().any(|suffix| found.series.metric.name.ends_with(suffix));
    let count = |row: usize| match found.value(row) {
        _ if found.flags[row] & FLAG_NO_RECORDED_VALUE != 0 => None,
        ValueRef::Double(value) if is_counter => Some(value),
        ValueRef::NativeHistogram(histogram) if histogram.reset_hint != ResetHint::Gauge => {
            Some(histogram.count)
        }
        _ => None,
    };
    let value_rows = hold_counter(&rows, found.flags, count);
    SamplesCopy::new(found, rows.into_iter().zip(value_rows), budget)
}

/// Returns the row whose value each of the `visible` rows shows. After a switch to a replica that has a lower `count`, that
/// is the last row before the switch, until the replica has caught up. The decrease would otherwise count as a reset.
///
/// A decrease is a real reset if the replica saw it too, or if less than half of the count is left.
fn hold_counter(visible: &[usize], flags: &[u32], count: impl Fn(usize) -> Option<f64>) -> Vec<usize> {
    let before = neighbours(flags, 0..flags.len());
    let lags = |row: usize, shown: usize| {
        let Some((own, other)) = count(row).zip(count(shown)) else { return false };
        let was_reset = before[row]
            .own
            .and_then(|previous| count(previous as usize))
            .is_some_and(|previous| own < previous);
        HaReplica::of_flags(flags[row]) != HaReplica::of_flags(flags[shown])
            && (other / 2.0..other).contains(&own)
            && !was_reset
    };
    let mut shown = None;
    visible
        .iter()
        .map(|row| *shown.insert(shown.filter(|shown| lags(*row, *shown)).unwrap_or(*row)))
        .collect()
}

/// Returns the rows that no other replica hides, which include all values of the greatest replica. `times` must ascend.
fn visible_rows(times: &[u64], flags: &[u32]) -> Vec<usize> {
    let rows = 0..times.len();
    let before = neighbours(flags, rows.clone());
    let after = neighbours(flags, rows.clone().rev());
    let is_value = |row: usize| flags[row] & FLAG_NO_RECORDED_VALUE == 0;
    let is_hidden = |row: usize| {
        // Estimate the scrape interval from the replica's own neighbouring samples. Another replica hides the
        // row only within 1.5 intervals, so that longer gaps are filled.
        let distance = |other: u32| times[row].abs_diff(times[other as usize]);
        // A neighbour beyond an outage is ignored, so that a scan with this margin selects like one of all points.
        let own = [before[row].own, after[row].own].into_iter().flatten().map(distance);
        let interval = own.filter(|distance| *distance < HA_REACH_NANOS_MAX).max();
        let reach = interval.unwrap_or(u64::MAX).min(INTERVAL_NANOS_MAX) * 3 / 2;
        let is_near = |other: &u32| distance(*other) <= reach;
        let earlier = if is_value(row) {
            // After a stale marker, the preferred replica no longer covers the series.
            before[row].preferred.filter(|other| is_value(*other as usize))
        } else {
            // A marker may be one replica's failed scrape, so it waits for the other replica to confirm it. It then applies
            // from its own time, because that is when its replica began to show the series' successor.
            let is_confirmed = |live: u32| {
                after[live as usize].own.filter(is_near).is_some_and(|next| !is_value(next as usize))
            };
            before[row].live.filter(|live| !is_confirmed(*live))
        };
        // A marker never hides a value, or the two could hide each other and leave no point.
        let later = after[row].preferred.filter(|other| !is_value(row) || is_value(*other as usize));
        earlier.iter().chain(&later).any(is_near)
    };
    rows.filter(|row| !is_hidden(*row)).collect()
}

/// The nearest rows on one side of a point: of its own replica, and of any preferred one.
#[derive(Clone, Copy, Default)]
struct Neighbours {
    own: Option<u32>,
    preferred: Option<u32>,
    /// Of the nearest rows of the other replicas, the last one that is not a stale marker.
    live: Option<u32>,
}

/// Returns, by row, the neighbours that precede it in `order`.
fn neighbours(flags: &[u32], order: impl Iterator<Item = usize>) -> Vec<Neighbours> {
    let mut all = vec![Neighbours::default(); flags.len()];
    // The stack has the rows that no later row outranks, so its replicas descend.
    let mut latest = BTreeMap::new();
    let mut stack = Vec::<(HaReplica, u32)>::new();
    let mut live_rows = BTreeSet::new();
    for row in order {
        let replica = HaReplica::of_flags(flags[row]);
        while stack.pop_if(|(other, _)| *other <= replica).is_some() {}
        let own = latest.insert(replica, row as u32);
        if let Some(own) = own {
            live_rows.remove(&own);
        }
        all[row] =
            Neighbours { own, preferred: stack.last().map(|top| top.1), live: live_rows.last().copied() };
        if flags[row] & FLAG_NO_RECORDED_VALUE == 0 {
            live_rows.insert(row as u32);
        }
        stack.push((replica, row as u32));
    }
    all
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::column::canonical::point_supersedes;
    use crate::model::{Point, PointValue};

    /// Deduplicates (second, replica) pairs. An upper-case replica is a stale marker.
    fn visible(samples: &[(u64, u8)]) -> Vec<(u64, u8)> {
        let times: Vec<u64> = samples.iter().map(|sample| sample.0 * 1_000_000_000).collect();
        let flags = |name: u8| {
            HaReplica::named(&[name.to_ascii_lowercase()]).flags() | u32::from(name.is_ascii_uppercase())
        };
        let flags: Vec<u32> = samples.iter().map(|sample| flags(sample.1)).collect();
        visible_rows(&times, &flags).into_iter().map(|row| samples[row]).collect()
    }

    #[test]
    fn the_next_replica_fills_outages_and_failed_scrapes() {
        for (stored, expected) in [
            ("b a b a b a b", "..a...a...a.."),
            ("ab  ab   b   b   b   b  ab", "a...a........b...b......a."),
            ("ab  Ab   b   b   b  ab", "a....b...b...b......a."),
            ("ab  aB  a   a", "a...a...a...a"),
            ("ab  aB", "a...a."),
            ("ab  A", "a...."),
            ("b A", "b.."),
            ("ab  a   a   A", "a...a...a...A"),
            ("ab  AB", "a...AB"),
            ("abc  bc  bc   c   c", "a........b........c"),
        ] {
            let parse =
                |text: &str| Vec::from_iter((0..).zip(text.bytes()).filter(|of| of.1.is_ascii_alphabetic()));
            assert_eq!(visible(&parse(stored)), parse(expected), "{stored}");
        }
    }

    #[test]
    fn only_a_replica_that_lags_is_held_back() {
        for (stored, expected) in [
            // The second replica is behind until it has caught up.
            ("a100 b90 b95 b105", [100, 100, 100, 105]),
            // Both replicas see a reset, or one sees a reset to a small count.
            ("b90 a100 b80 b85", [90, 100, 80, 85]),
            ("a90 a100 b5 b15", [90, 100, 5, 15]),
            // A reset ends the wait.
            ("a100 b90 b70 b75", [100, 100, 70, 75]),
            ("a100 a90 a95 a105", [100, 90, 95, 105]),
        ] {
            let flags = Vec::from_iter(
                stored.split(' ').map(|point| HaReplica::named(&point.as_bytes()[..1]).flags()),
            );
            let counts = Vec::from_iter(stored.split(' ').map(|point| point[1..].parse::<u32>().unwrap()));
            let shown = hold_counter(&[0, 1, 2, 3], &flags, |row| Some(counts[row].into()));
            assert_eq!(Vec::from_iter(shown.into_iter().map(|row| counts[row])), expected, "{stored}");
        }
    }

    #[test]
    fn the_preferred_replica_wins_at_equal_times_whatever_its_value() {
        let point = |flags, value| Point {
            time_unix_nano: 1,
            start_time_unix_nano: 0,
            flags,
            value: PointValue::Double(value),
            exemplars: Vec::new(),
        };
        let [a, b] = [b"a", b"b"].map(|name| HaReplica::named(name).flags());
        assert!(point_supersedes(&point(a, 1.0), &point(b, 2.0)));
        assert!(point_supersedes(&point(b, 1.0), &point(0, 2.0)));
    }

    proptest! {
        /// Visitors of a series rely on it having a point.
        #[test]
        fn a_point_and_all_values_of_the_preferred_replica_remain(
            stored in prop::collection::btree_map(0..900_u64, prop::sample::select(&b"abcABC"[..]), 1..7),
        ) {
            let stored = Vec::from_iter(stored);
            let shown = visible(&stored);
            prop_assert!(!shown.is_empty());
            prop_assert!(stored.iter().all(|point| point.1 != b'a' || shown.contains(point)));
        }

        #[test]
        fn failed_scrapes_of_one_replica_never_end_the_series(
            shift in 1..30_u64,
            failures in prop::collection::vec(any::<bool>(), 1..12),
            failing in prop::sample::select(&b"ab"[..]),
        ) {
            let mut stored = vec![(0, b'a'), (shift, b'b')];
            for (scrape, fails) in (1..).zip(failures) {
                for (time, name) in [(30 * scrape, b'a'), (30 * scrape + shift, b'b')] {
                    stored.push((time, if fails && name == failing { name.to_ascii_uppercase() } else { name }));
                    // An instant query sees no later points.
                    prop_assert!(visible(&stored).iter().all(|point| point.1.is_ascii_lowercase()), "{:?}", stored);
                }
            }
        }

        #[test]
        fn one_live_replica_prevents_gaps_and_duplicates(
            (interval, shift) in (2..=300_u64).prop_flat_map(|interval| (Just(interval), 1..interval)),
            phases in prop::collection::vec((any::<bool>(), 1..8_usize), 1..8),
            failing in 0..2_usize,
        ) {
            let mut stored = Vec::new();
            for (scrape, is_up) in (0..).zip(phases.iter().flat_map(|(is_up, len)| vec![*is_up; *len])) {
                let both = [(scrape * interval, b'a'), (scrape * interval + shift, b'b')];
                stored.extend((0..2).filter(|replica| is_up || *replica != failing).map(|replica| both[replica]));
            }
            let shown = visible(&stored);
            for pair in shown.windows(2) {
                prop_assert!((interval..=4 * interval).contains(&(pair[1].0 - pair[0].0)), "{:?}", shown);
                prop_assert!(pair[0].1 == pair[1].1 || 2 * (pair[1].0 - pair[0].0) <= 5 * interval);
            }
            // While the preferred replica is up, a range that contains one of its samples has no others.
            for range in (2..6).flat_map(|len| stored.windows(len)).filter(|_| failing == 1) {
                prop_assert_eq!(visible(range), Vec::from_iter(range.iter().copied().filter(|of| of.1 == b'a')));
            }
        }
    }
}
