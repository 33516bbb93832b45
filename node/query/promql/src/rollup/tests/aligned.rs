//! Compares the values and warnings of aligned queries with those from raw points, except for the limits that
//! `docs/metrics-model.md` lists.

use std::collections::BTreeSet;

use itertools::Itertools;

use super::*;
use crate::model::MARGIN_MS;

const EXACT_FUNCTIONS: &str = "rate increase delta irate idelta resets changes avg_over_time min_over_time \
    max_over_time sum_over_time count_over_time stdvar_over_time first_over_time last_over_time present_over_time \
    ts_of_first_over_time ts_of_last_over_time";

const DECREASES: &str = "keeps decreasing";
/// The warnings about these senders that meet the limit "rollups carry no warnings".
const UNRECORDED: [&str; 3] = [DECREASES, "its value continues", "has a new sender"];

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

    /// Rollups and raw points may disagree on the writers of `inner`, by the limit "rollups can divide a sender into other
    /// writers". Except for gauges, the values must then still be equal in each step that sees no restart.
    fn check_values(&self, inner: &str, query: &str, outputs: &Outputs, steps: &Steps) {
        let found = numbers(&outputs.of_rollups);
        let expected = numbers(&outputs.of_raw);
        let is_equal = found.keys().eq(expected.keys())
            && found
                .values()
                .zip(expected.values())
                .all(|(found, expected)| is_close(*found, *expected, 1e-9));
        if is_equal {
            return;
        }
        let series = self.ask(inner, steps);
        let [of_rollups, of_raw] = [&series.of_rollups, &series.of_raw].map(writer_labels);
        if of_rollups.is_empty() && of_raw.is_empty() {
            assert_close(&outputs.of_rollups, &outputs.of_raw, 1e-9, query);
        }
        if self.kind == MetricKind::Gauge && of_rollups != of_raw {
            return;
        }
        let query = format!("sum by (le) ({inner})");
        let Outputs { of_rollups, of_raw } = self.ask(&query, steps);
        let [found, expected] = [of_rollups, of_raw].map(|output| self.without_restarts(output, steps));
        assert_close(&found, &expected, 1e-9, &query);
    }

    /// Removes the steps whose range has several start times.
    fn without_restarts(&self, mut output: QueryOutput, steps: &Steps) -> QueryOutput {
        let Data::Matrix(matrix) = &mut output.data else { panic!("not a matrix") };
        for series in matrix {
            series.samples.retain(|(time_ms, _)| self.has_one_start(time_ms - steps.range_ms, *time_ms));
            series.histograms.retain(|(time_ms, _)| self.has_one_start(time_ms - steps.range_ms, *time_ms));
        }
        output
    }

    fn has_one_start(&self, from_ms: i64, to_ms: i64) -> bool {
        let range = nanos(from_ms)..=nanos(to_ms);
        let points = self.points.iter().filter(|point| range.contains(&point.time_unix_nano));
        points.map(|point| point.start_time_unix_nano).all_equal()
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

fn writer_labels(output: &QueryOutput) -> BTreeSet<&str> {
    let Data::Matrix(matrix) = &output.data else { panic!("not a matrix") };
    matrix.iter().map(|series| series.labels.get("otel_stream")).filter(|label| !label.is_empty()).collect()
}

fn check(seed: u64, kind: MetricKind) {
    let random = &Random::from_seed(seed);
    let resolution = pick(random, &Resolution::ALL);
    let points = random_points(random, kind, START_MS + 21 * HOUR_MS..START_MS + 28 * HOUR_MS);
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
        let timeline =
            Timeline { start_ms, end_ms: start_ms + step_ms * random.in_range(0..30) as i64, step_ms };
        let steps = Steps { timeline, range_ms, rollup_windows: pick(random, &[11, 12, 13, 24]) };
        let outputs = sender.ask(&query, &steps);
        sender.check_values(&inner, &query, &outputs, &steps);
        sender.check_warnings(&selector, &query, &outputs, &steps);
    }
}

#[test]
fn senders_that_restart_around_pauses_differ_only_in_their_writers() {
    for seed in [1, 80, 990, 1210, 1594, 1923, 1962] {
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
