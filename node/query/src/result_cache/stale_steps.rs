//! Decides which steps of a query must be evaluated, given those of its entry and the event times that have changed.

use std::ops::Range;

use oteld_env::objects::coalesce;
use oteld_query_foundation::timeline::{RangeQuery, Timeline};

use super::NANOS_PER_MS;

/// Maximum number of runs of steps. Each is a query of its own to the storage nodes.
const RUNS_MAX: usize = 6;

/// The event times that a step reads, in nanoseconds relative to its own time.
struct Reach {
    start: i128,
    end: i128,
}

impl Reach {
    fn of(query: &RangeQuery) -> Self {
        let RangeQuery { steps, time_unix_nano: Range { start, end }, .. } = query;
        // A range that was cut off at the epoch does not show how far back it goes.
        let start = if *start == 0 { -i128::from(u64::MAX) } else { i128::from(*start) };
        Reach {
            start: start - nanos(steps.start_ms),
            end: i128::from(*end) - nanos(steps.at(steps.steps() - 1)),
        }
    }
}

fn nanos(time_ms: i64) -> i128 {
    i128::from(time_ms) * i128::from(NANOS_PER_MS)
}

/// Returns the indexes of the steps of `query` that are not among the steps `cached`, or that read a time in `changed`, as
/// ascending runs. These may include further steps, if that makes them cheaper.
pub(super) fn find(
    query: &RangeQuery,
    cached: &Timeline,
    changed: impl Iterator<Item = Range<u64>>,
) -> Vec<Range<usize>> {
    let count = query.steps.steps() as u64;
    let step = nanos(query.steps.step_ms);
    let steps_before = |time: i128| {
        let distance = time - nanos(query.steps.start_ms);
        (distance + step - 1).div_euclid(step).clamp(0, count.into()) as u64
    };
    let reach = Reach::of(query);
    let readers = |times: Range<u64>| {
        steps_before(i128::from(times.start) - reach.end + 1)
            ..steps_before(i128::from(times.end) - reach.start)
    };
    let mut runs = Vec::from_iter(changed.filter(|times| !times.is_empty()).map(readers));
    runs.push(0..steps_before(nanos(cached.start_ms)));
    runs.push(steps_before(nanos(cached.end_ms) + 1)..count);

    // Runs that are closer than this would read the same rows.
    let overlap = ((reach.end - reach.start - 1) / step).clamp(0, count.into()) as u64;
    runs = coalesce(runs, overlap);
    if runs.len() > RUNS_MAX {
        let mut gaps = Vec::from_iter(runs.windows(2).map(|pair| pair[1].start - pair[0].end));
        gaps.sort_unstable();
        runs = coalesce(runs, gaps[gaps.len() - RUNS_MAX]);
    }
    runs.into_iter().map(|run| run.start as usize..run.end as usize).collect()
}

#[cfg(test)]
mod tests {
    use oteld_columnar::model::Signal;
    use proptest::prelude::*;

    use super::*;

    /// Returns a query whose steps read from `before_ms` before their time to just before `after_ms` after it.
    fn query(steps: Timeline, before_ms: i64, after_ms: i64) -> RangeQuery {
        let [start, end] = [steps.start_ms - before_ms, steps.at(steps.steps() - 1) + after_ms];
        let time_unix_nano = nanos(start) as u64..nanos(end) as u64;
        RangeQuery {
            signal: Signal::Logs,
            text: String::new(),
            steps,
            time_unix_nano,
            horizon_unix_nano: None,
        }
    }

    proptest! {
        #[test]
        fn runs_have_every_step_that_is_missing_or_reads_a_change(
            (step_ms, first, count, cached_first, cached_count) in (1..20_i64, 200..260_i64, 2..80_i64, 190..270_i64, 1..90_i64),
            (offset_ms, range_ms) in (-50..50_i64, 1..60_i64),
            changed in prop::collection::vec((0..7000_i64, 1..10_i64), 0..30),
        ) {
            let timeline = |first: i64, count: i64| {
                Timeline { start_ms: first * step_ms, end_ms: (first + count) * step_ms - 1, step_ms }
            };
            let steps = timeline(first, count);
            let cached = timeline(cached_first, cached_count);
            let ranges = changed.iter().map(|(start, len)| nanos(*start) as u64..nanos(start + len) as u64);
            let runs = find(&query(steps, offset_ms + range_ms, -offset_ms), &cached, ranges);

            let is_stale = |index: &usize| {
                let end_ms = steps.at(*index) - offset_ms;
                let is_read = |(start, len): &(i64, i64)| *start < end_ms && end_ms - range_ms < start + len;
                !(cached.start_ms..=cached.end_ms).contains(&steps.at(*index)) || changed.iter().any(is_read)
            };
            prop_assert!((0..steps.steps()).filter(is_stale).all(|index| runs.iter().any(|run| run.contains(&index))));
            prop_assert!(runs.iter().all(|run| is_stale(&run.start) && is_stale(&(run.end - 1))));
            prop_assert!(runs.len() <= RUNS_MAX && runs.is_sorted_by(|earlier, later| earlier.end < later.start));
        }
    }
}
