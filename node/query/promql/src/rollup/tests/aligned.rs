//! Compares the values and warnings of aligned queries with those from raw points, except for the limits that
//! `docs/metrics-model.md` lists.

use itertools::Itertools;

use super::*;
use crate::model::MARGIN_MS;

const EXACT_FUNCTIONS: &str = "rate increase delta irate idelta resets changes avg_over_time min_over_time \
    max_over_time sum_over_time count_over_time stdvar_over_time first_over_time last_over_time present_over_time \
    ts_of_first_over_time ts_of_last_over_time";

const DECREASES: &str = "keeps decreasing";
/// The warnings about these senders that meet the limit "rollups carry no warnings".
const UNRECORDED: [&str; 2] = [DECREASES, "its value continues"];

/// One sender, with its raw points and its rollups.
struct Sender {
    kind: MetricKind,
    points: Vec<Point>,
    set: RowSet,
    resolution: Resolution,
}

/// The steps of a query, and the number of windows that it reads from rollups.
struct Steps {
    timeline: Timeline,
    range_ms: i64,
    rollup_windows: u64,
}

struct Outputs {
    of_rollups: QueryOutput,
    of_raw: QueryOutput,
}

impl Sender {
    fn ask(&self, query: &str, steps: &Steps) -> Outputs {
        let Timeline { start_ms, end_ms, step_ms } = steps.timeline;
        let raw = plan(query, start_ms, end_ms, step_ms);
        let of_rollups = execute(&self.set, with_rollups(raw.clone(), self.resolution, steps.rollup_windows));
        Outputs { of_rollups, of_raw: execute(&self.set, raw) }
    }

    /// Returns the first of the steps from `end_ms` on whose scan ends long after the last restart. Until the earlier process has
    /// missed a point, raw points cannot tell a restart from a second replica.
    fn decided_end_ms(&self, end_ms: i64, step_ms: i64) -> i64 {
        let is_decided = |end_ms: &i64| {
            let read = self.points.partition_point(|point| point.time_unix_nano <= nanos(end_ms + MARGIN_MS));
            let Some((last, earlier)) = self.points[..read].split_last() else { return true };
            let replaced =
                earlier.iter().rfind(|point| point.start_time_unix_nano != last.start_time_unix_nano);
            self.kind.is_delta()
                || replaced.is_none_or(|point| point.time_unix_nano + nanos(MARGIN_MS) <= last.time_unix_nano)
        };
        (end_ms..).step_by(step_ms as usize).find(is_decided).unwrap()
    }

    /// Raw points must cause all their warnings, also if they follow rollups, and rollups no others.
    fn check_warnings(&self, selector: &str, query: &str, outputs: &Outputs, steps: &Steps) {
        let Outputs { of_rollups, of_raw } = outputs;
        assert_eq!(of_rollups.infos, of_raw.infos, "{query}");
        let rollups_end_ms = START_MS + steps.rollup_windows as i64 * 2 * HOUR_MS;
        // The model interprets a point by those within a margin.
        let reads_rollups = steps.timeline.start_ms - steps.range_ms - MARGIN_MS < rollups_end_ms;
        for missing in of_raw.warnings.difference(&of_rollups.warnings) {
            let is_unrecorded = UNRECORDED.iter().any(|text| missing.contains(text));
            assert!(reads_rollups && is_unrecorded, "{query} lacks: {missing}");
        }
        for added in of_rollups.warnings.difference(&of_raw.warnings) {
            assert!(added.contains(DECREASES) && self.may_seem_mixed(selector), "{query} adds: {added}");
        }
    }

    /// Returns whether the raw points keep decreasing at some time, or restart so often that a block, which does not record
    /// the causes of its resets, cannot tell.
    fn may_seem_mixed(&self, selector: &str) -> bool {
        let end_ms = START_MS + 48 * HOUR_MS;
        let whole = execute(&self.set, plan(&format!("resets({selector}[2d])"), end_ms, end_ms, HOUR_MS));
        let starts = Vec::from_iter(self.points.iter().map(|point| point.start_time_unix_nano));
        whole.warnings.iter().any(|warning| warning.contains(DECREASES))
            || starts.windows(16).any(|near| near.iter().dedup().count() > 2)
    }
}

fn check(seed: u64, kind: MetricKind) {
    let random = &Random::from_seed(seed);
    let resolution = pick(random, &Resolution::ALL);
    let mut points = random_points(random, kind, START_MS + 21 * HOUR_MS..START_MS + 28 * HOUR_MS);
    // The last restart is decided too.
    let last = points[points.len() - 1].clone();
    points.extend(
        (!kind.is_delta()).then(|| Point { time_unix_nano: last.time_unix_nano + nanos(MARGIN_MS), ..last }),
    );
    let sender = Sender { kind, set: rolled_up(rows(kind, points.clone()), resolution), points, resolution };
    let bucket_ms = resolution.millis();
    let names: &[&str] =
        if kind.is_scalar() { &["m(_total)?"] } else { &["m(_bucket)?", "m_sum", "m_count"] };
    for function in EXACT_FUNCTIONS.split_whitespace().chain([""]) {
        let selector = format!("{{__name__=~'{}'}}", pick(random, names));
        let range_ms = bucket_ms * random.in_range(1..4) as i64;
        let step_ms = bucket_ms * random.in_range(1..4) as i64;
        let (inner, range_ms) = match function {
            "" => (selector.clone(), LOOKBACK_MS),
            _ => (format!("{function}({selector}[{range_ms}ms])"), range_ms),
        };
        let query =
            pick(random, &["label_replace(X, 'name', '', '', '')", "sum by (le) (X)"]).replace('X', &inner);
        let first_bucket = random.in_range(0..(4 * HOUR_MS / bucket_ms) as u64) as i64;
        let start_ms = START_MS + 21 * HOUR_MS + first_bucket * bucket_ms;
        let end_ms = sender.decided_end_ms(start_ms + step_ms * random.in_range(0..30) as i64, step_ms);
        let timeline = Timeline { start_ms, end_ms, step_ms };
        let steps = Steps { timeline, range_ms, rollup_windows: pick(random, &[11, 12, 13, 24]) };
        let outputs = sender.ask(&query, &steps);
        assert_close(&outputs.of_rollups, &outputs.of_raw, 1e-9, &query);
        assert!(numbers(&outputs.of_rollups).keys().all(|key| !key.contains("writer=")), "{query}");
        sender.check_warnings(&selector, &query, &outputs, &steps);
    }
}

#[test]
fn a_sender_that_restarts_around_pauses_is_one_writer() {
    for seed in [1, 80, 224, 990, 1210, 1594, 1923, 1962] {
        check(seed, KINDS[seed as usize % KINDS.len()]);
    }
    check(13_926_215_458_796_936_930, MetricKind::Gauge);
}

#[test]
fn raw_points_after_rollups_warn_of_mixed_writers() {
    for seed in [24, 83, 229] {
        check(seed, KINDS[seed as usize % KINDS.len()]);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn aligned_queries_have_the_same_result_as_on_raw_points(seed: u64, kind in proptest::sample::select(&KINDS[..])) {
        check(seed, kind);
    }
}
