//! Compares the answers for generated senders with their true events. `docs/metrics-model.md` states the bounds.

mod deltas;
mod examples;
mod generate;
mod go;
mod prometheus;

use oteld_promql::{Data, QueryOutput, Sample};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use self::generate::{END, FAILURES_AT_ONCE, FAST_SHARE, Gateways, Naming, Process, Scenario, Style};
use crate::world::{START, World};

const RANGE: f64 = 300.0;
const LOOKBACK: f64 = 300.0;
const TRUE_MEDIAN: f64 = 1.0 + (0.5 - FAST_SHARE) / (1.0 - FAST_SHARE);

const INCREASE: &str = "sum(increase(requests_total[5m]))";
const RATE: &str = "sum(rate(latency_count[5m])) * 300";
const MEDIAN: &str = "histogram_quantile(0.5, sum by (le) (rate(latency_bucket[5m])))";
const GAUGE: &str = "sum(memory)";
const FAILURES: &str = "sum(increase(failures_total[5m]))";

/// The only value of an instant query, and whether the response has a warning.
struct Answer {
    value: Option<f64>,
    warns: bool,
}

fn ask(world: &World, query: &str, seconds: f64) -> Answer {
    let QueryOutput { data: Data::Vector { samples, .. }, warnings, .. } =
        world.instant(query, seconds).expect(query)
    else {
        panic!("{query} is a vector")
    };
    let value = samples.first().map(|(_, sample)| match sample {
        Sample::Float(value) => *value,
        Sample::Histogram(_) => panic!("{query} is a float"),
    });
    Answer { value, warns: !warnings.is_empty() }
}

fn is_young(scenario: &Scenario, process: &Process, now: f64) -> bool {
    process.last() > now - RANGE && process.last().min(now) - process.start < 12.0 * scenario.interval
}

/// Returns the range in which the answer to a query must be; `None` if the points up to `until` cannot determine it.
fn truth(scenario: &Scenario, query: &str, now: f64, until: f64) -> Option<(f64, f64)> {
    let processes = scenario.processes.iter().filter(|process| process.start < now);
    match query {
        GAUGE => {
            // The first points of two replicas with equal resources look like those of two short jobs.
            let has_one_point =
                |process: &&Process| process.exports.iter().filter(|(time, _)| *time <= until).count() == 1;
            let shows_writers =
                scenario.has_fixed_starts() && scenario.processes.iter().filter(has_one_point).count() < 2;
            let is_determined = scenario.has_id()
                || scenario.gateways == Gateways::Transparent
                    && (scenario.naming != Naming::Nothing || shows_writers)
                || scenario.replicas == 1
                    && (scenario.gateways == Gateways::Transparent || scenario.has_fixed_starts());
            let reported = processes.filter(|process| process.exports[0].0 <= now);
            let running = reported.clone().filter(|process| process.last() >= now);
            let visible = reported.filter(|process| {
                process.last() > now - LOOKBACK && !scenario.is_replaced(process, now, until)
            });
            let most = match scenario.naming {
                Naming::StableId => 140.0 * scenario.replicas as f64,
                _ => visible.map(|process| process.memory).sum(),
            };
            is_determined.then(|| (running.map(|process| process.memory).sum(), most))
        }
        _ if !scenario.reveals_counters() => None,
        FAILURES => {
            let failures = |from: f64| {
                let first_exports = processes.clone().filter_map(|process| scenario.first_failure(process));
                FAILURES_AT_ONCE as f64
                    * first_exports.filter(|time| from < *time && *time <= now).count() as f64
            };
            // Behind gateways, the previous export of a resource can be long ago.
            let is_certain = scenario.gateways == Gateways::Transparent;
            let least = if is_certain { failures(now - RANGE + scenario.interval + 1.0) } else { 0.0 };
            // After a restart, a range with few points is extrapolated as in Prometheus.
            Some((least, 2.0 * failures(now - RANGE)))
        }
        // Only decreases reveal such a sender, and its first values may happen to rise.
        _ if scenario.style == Style::IntervalsAsCumulative
            && processes.clone().any(|process| is_young(scenario, process, now)) =>
        {
            None
        }
        MEDIAN => {
            let events: f64 =
                processes.map(|process| process.events(now - RANGE, now - scenario.interval)).sum();
            (events > 3.0 * scenario.events_max).then_some((TRUE_MEDIAN - 0.05, TRUE_MEDIAN + 0.05))
        }
        _ => {
            // Events at the ends of the range, or of a process' life, are known only to the export interval.
            let active = processes.filter(|process| process.last() + scenario.interval > now - RANGE);
            let events: f64 = active.clone().map(|process| process.events(now - RANGE, now)).sum();
            let bound = 2.0 * scenario.events_max * active.count() as f64;
            Some((events - bound, events + bound))
        }
    }
}

fn check(scenario: &Scenario, world: &World, now: f64, until: f64) -> Result<(), TestCaseError> {
    for query in [INCREASE, RATE, MEDIAN, GAUGE, FAILURES] {
        let Answer { value, warns } = ask(world, query, now);
        prop_assert!(!(warns && scenario.is_well_behaved()), "{query} warns at {now}");
        // The few values of a short range can all rise by chance.
        let warns = warns
            || scenario.style == Style::IntervalsAsCumulative
                && ask(world, "sum(increase(requests_total[15m]))", now).warns;
        let Some((low, high)) = truth(scenario, query, now, until) else { continue };
        let is_right = (low..=high).contains(&value.unwrap_or(0.0));
        // If every stream is one process and the totals are its own or a server's, a warning is no excuse.
        let must_be_right = scenario.has_id()
            && scenario.style != Style::IntervalsAsCumulative
            && (scenario.style != Style::OverlappingDeltas || scenario.gateways == Gateways::Transparent);
        prop_assert!(
            is_right || warns && !must_be_right,
            "{query} at {now} is {value:?}, not in {low}..{high}; warns: {warns}"
        );
    }
    Ok(())
}

fn describe(scenario: &Scenario) -> String {
    let Scenario { naming, style, gateways, deployment, replicas, interval, .. } = scenario;
    let starts = Vec::from_iter(scenario.processes.iter().map(|process| process.start));
    format!(
        "{naming:?} {style:?} {gateways:?} {deployment:?} {replicas} replicas every {interval} s from {starts:?}"
    )
}

fn check_truth(seed: u64) -> Result<(), TestCaseError> {
    let scenario = Scenario::generate(seed);
    let complete = scenario.world(END);
    // Rules see only the points so far, and most can go wrong just after a process has appeared.
    let appearances =
        scenario.processes.iter().flat_map(|process| &process.exports[..process.exports.len().min(2)]);
    let times = appearances.map(|(time, _)| time.ceil() + 1.0).chain([700.0, 1200.0, END]);
    let failures = scenario.processes.iter().filter_map(|process| scenario.first_failure(process));
    let times = times.chain(failures.map(|time| time.ceil() + 1.0));
    times
        .filter(|now| *now <= END)
        .try_for_each(|now| {
            check(&scenario, &complete, now, END)
                .and_then(|()| check(&scenario, &scenario.world(now), now, now))
        })
        .map_err(|error| TestCaseError::fail(format!("{}: {error}", describe(&scenario))))
}

/// Compares instant queries with the steps of range queries.
fn check_steps(seed: u64) -> Result<(), TestCaseError> {
    let scenario = Scenario::generate(seed);
    let world = scenario.world(END);
    // Without a start time, the first interval of a process reaches back to its predecessor only if the query reads that.
    if scenario.style == Style::DeltaWithoutStartTime
        || scenario.has_ambiguous_successors()
        || !scenario.reveals_counters()
    {
        return Ok(());
    }
    let total = scenario.has_totals().then_some("sum(requests_total)");
    for query in [INCREASE, GAUGE, FAILURES, "sum(rate(requests_total[2m]))"].into_iter().chain(total) {
        let output = world.range(query, 20, END as i64, 89).expect(query);
        let Data::Matrix(matrix) = output.data else { panic!("{query} is a matrix") };
        for now in (20..=END as i64).step_by(89) {
            let step = matrix
                .iter()
                .flat_map(|series| &series.samples)
                .find(|(time_ms, _)| *time_ms == (START + now) * 1000);
            let step = step.map(|(_, value)| *value);
            let Answer { value, warns } = ask(&world, query, now as f64);
            let is_equal =
                value.zip(step).map_or(value == step, |(a, b)| (a - b).abs() <= 1e-9 * a.abs().max(1.0));
            prop_assert!(
                is_equal || warns || !output.warnings.is_empty(),
                "{}: {query} at {now} is {value:?}, but {step:?} in a range",
                describe(&scenario)
            );
        }
    }
    Ok(())
}

/// In these scenarios, a process is behind gateways, and restarts or changes its gateway near the end of a range.
#[test]
fn gateways_are_merged_in_short_ranges_too() {
    for seed in [1288, 1972, 2066, 3730, 4673] {
        check_steps(seed).unwrap();
    }
}

/// The later gateways of the counter `failures` have had a more recent export than the first one.
#[test]
fn later_points_do_not_change_the_birth_of_first_errors() {
    for seed in [1897, 2584] {
        check_steps(seed).unwrap();
    }
}

/// A replica starts between two points of another one, each of whose points has a new start time.
#[test]
fn a_lane_stays_occupied_by_a_writer_after_the_range() {
    check_steps(895_002_170_202_836_494).unwrap();
}

/// The third replica appears between two points of the first, which is not the last one to have reported.
#[test]
fn a_new_replica_takes_no_lane_of_a_running_one() {
    check_truth(16_597_888_475_448_012_189).unwrap();
}

/// Three replicas without an id take turns in the stream of each gateway.
#[test]
fn gateways_are_noticed_among_replicas_with_equal_resources() {
    for seed in [1334, 5489] {
        check_truth(seed).unwrap();
    }
}

/// An export is retried through a gateway that has not seen the counter `failures` before.
#[test]
fn first_errors_count_once_behind_gateways() {
    check_truth(6_638_210_035_457_671_334).unwrap();
}

/// Each point of a process has another start time, and a gateway changes the version of its scope.
#[test]
fn a_jittering_start_time_makes_no_job() {
    check_truth(4_971_959_144_189_999_619).unwrap();
}

/// One gateway has a delta and the one that repeats it, and another gateway has both of their neighbours.
#[test]
fn repeated_deltas_count_once_without_adjoining_ones() {
    check_truth(5_113_342_619_754_167_938).unwrap();
}

/// The only point of a process in the range has passed through a gateway that does not know its pod.
#[test]
fn a_restart_behind_gateways_continues_the_series() {
    check_steps(5_653_168_842_076_136_587).unwrap();
}

/// A replica starts before another one, but has its first errors more than a margin after those of the other.
#[test]
fn later_first_errors_take_no_lane_from_earlier_ones() {
    check_steps(5_903_810_855_235_271_225).unwrap();
}

/// The seed is fixed unless `PROPTEST_RNG_SEED` is set, as `.ci/run` does with a new one for every commit.
fn config() -> ProptestConfig {
    let default = ProptestConfig::default();
    let rng_seed = if default.rng_seed == RngSeed::Random { RngSeed::Fixed(2) } else { default.rng_seed };
    ProptestConfig { cases: default.cases / 2, rng_seed, ..default }
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn answers_are_near_the_truth_or_warn(seed: u64) {
        check_truth(seed)?;
    }

    #[test]
    fn an_instant_query_equals_its_step_of_a_range_query(seed: u64) {
        check_steps(seed)?;
    }
}
