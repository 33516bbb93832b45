//! Tests evaluation against an in-memory backend, including outages, failovers and restarts.

mod senders;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::try_join_all;
use oteld_query::promql::{Labels, NativeHistogram, STALE, Sample, is_stale};
use oteld_query::senders::{SendersRequest, Signal};
use oteld_query::template::alert::{AlertTemplate, Context};
use oteld_query::{QueryError, QueryErrorKind};
use parking_lot::Mutex;
use proptest::prelude::*;

use super::*;
use crate::evaluate::float_of;
use crate::expand::template_value;
use AlertState::{Firing, Inactive, Pending};

const MINUTE: i64 = 60_000;

/// A store whose queries select by metric name only.
#[derive(Default)]
struct Storage {
    series: BTreeMap<Labels, BTreeMap<i64, f64>>,
    unavailable: BTreeSet<&'static str>,
    warning: Option<String>,
    is_read_only: bool,
    rejected_metric: &'static str,
    writes: usize,
    has_moved_rules: bool,
    has_too_many_alerts: bool,
}

impl Storage {
    fn select(&self, name: &str, time_ms: i64, lookback_ms: i64) -> Vector {
        let named = self.series.iter().filter(|(labels, _)| labels.get("__name__") == name);
        let latest = named.filter_map(|(labels, samples)| {
            let (_, value) = samples.range(time_ms - lookback_ms + 1..=time_ms).next_back()?;
            (!is_stale(*value)).then(|| (labels.clone(), Sample::Float(*value)))
        });
        latest.collect()
    }

    /// Returns the time of the last sample of each series of `input`, if it is before `bound_seconds`.
    fn overdue_input(&self, query: &Query, bound_seconds: i64) -> Vector {
        let overdue = |(labels, _): (Labels, Sample)| {
            let seconds = self.series[&labels].last_key_value()?.0 / 1000;
            (seconds < bound_seconds).then(|| (labels.without_name(), Sample::Float(seconds as f64)))
        };
        self.select("input", query.time_ms, query.lookback_ms).into_iter().filter_map(overdue).collect()
    }
}

fn fail_if(is_down: bool) -> Result<(), QueryError> {
    if is_down { Err(QueryError::new(QueryErrorKind::Unavailable, "no quorum")) } else { Ok(()) }
}

impl Backend for Arc<Mutex<Storage>> {
    async fn query(&self, query: Query) -> Result<Answer, QueryError> {
        let storage = self.lock();
        let name = query.text.split('{').next().unwrap();
        fail_if(storage.unavailable.contains(name))?;
        if let Some((_, bound)) = query.text.split_once(r#"timestamp({__name__="input"})) < "#) {
            return Ok(storage.overdue_input(&query, bound.parse().unwrap()).into());
        }
        if let Some(range) = query.text.strip_prefix("last_over_time(input[") {
            let seconds: i64 = range.strip_suffix("s]) > 0").unwrap().parse().unwrap();
            let mut vector = storage.select("input", query.time_ms, seconds * 1000);
            vector.retain(|(_, sample)| float_of(sample) > 0.0);
            return Ok(vector.into());
        }
        Ok(Answer {
            vector: storage.select(name, query.time_ms, query.lookback_ms),
            warning: storage.warning.clone(),
        })
    }

    async fn query_together(&self, queries: Vec<Query>) -> Option<Vec<Answer>> {
        try_join_all(queries.into_iter().map(|query| self.query(query))).await.ok()
    }

    async fn senders(&self, request: SendersRequest, _: &[String]) -> Result<BTreeSet<String>, QueryError> {
        let storage = self.lock();
        fail_if(storage.unavailable.contains("senders"))?;
        let Range { start, end } = request.time_unix_nano;
        let time_ms = (start / 1_000_000) as i64..(end / 1_000_000) as i64;
        let sending = storage.series.iter().filter(|(labels, samples)| {
            matches!(labels.get("__name__"), "input" | "other")
                && samples.range(time_ms.clone()).next().is_some()
        });
        let jobs = sending
            .map(|(labels, _)| labels.get(if request.by_instance { "instance" } else { "job" }).to_owned());
        Ok(jobs.filter(|job| request.signal == Signal::Metrics && !job.is_empty()).collect())
    }

    fn expressions_of(&self, metric: &str) -> Vec<String> {
        Vec::from_iter((metric == "copy").then(|| "input".to_owned()))
    }

    async fn write(&self, samples: Vec<(Labels, i64, Sample)>) -> Result<(), QueryError> {
        fail_if(self.lock().is_read_only)?;
        let rejected = self.lock().rejected_metric;
        if samples.iter().any(|(labels, ..)| labels.get("__name__") == rejected) {
            return Err(QueryError::bad("the name is too long"));
        }
        self.lock().writes += 1;
        for (labels, time_ms, sample) in samples {
            self.lock().series.entry(labels).or_default().insert(time_ms, float_of(&sample));
        }
        Ok(())
    }

    async fn compute<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        work()
    }

    fn reserve_alerts(&self, _: usize, wanted_bytes: usize) -> usize {
        if self.lock().has_too_many_alerts { 0 } else { wanted_bytes }
    }

    fn findings(&self, _: Check) -> Vec<Finding> {
        Vec::new()
    }

    fn has_rule(&self, _: RuleKey) -> bool {
        self.lock().has_moved_rules
    }

    fn now_ms(&self) -> i64 {
        0
    }
}

/// One group, evaluated every minute over the metric `input`.
struct World {
    storage: Arc<Mutex<Storage>>,
    evaluator: Option<Evaluator<Arc<Mutex<Storage>>>>,
    group: Group,
    state: GroupState,
    time_ms: i64,
}

fn group(rules: &str) -> Group {
    parse(&format!("groups: [{{name: g, rules: [{rules}]}}]"), None).unwrap().remove(0)
}

impl World {
    fn new(rules: &str) -> Self {
        let (storage, evaluator, state) = Default::default();
        World { storage, evaluator, group: group(rules), state, time_ms: 1000 * MINUTE }
    }

    fn set(&self, labels: &[(&str, &str)], value: f64) {
        self.storage
            .lock()
            .series
            .entry(labels.iter().copied().collect())
            .or_default()
            .insert(self.time_ms, value);
    }

    /// Evaluates the next minute, and returns the most severe alert state.
    fn step(&mut self, has_input: bool) -> AlertState {
        self.step_with(&[(&[("host", "a")], if has_input { 7.0 } else { f64::from_bits(STALE) })])
    }

    /// Same as `step`, with these samples of `input`.
    fn step_with(&mut self, samples: &[(&[(&str, &str)], f64)]) -> AlertState {
        self.time_ms += MINUTE;
        for (labels, value) in samples {
            self.set(&[&[("__name__", "input")], *labels].concat(), *value);
        }
        let incomplete = incomplete_metrics(&[(&self.group, &self.state)]);
        let evaluator = self
            .evaluator
            .get_or_insert_with(|| Evaluator::new(self.storage.clone(), External::default(), 0));
        self.state = evaluator
            .evaluate(&self.group, self.state.clone(), self.time_ms, &incomplete)
            .now_or_never()
            .unwrap();
        self.state
            .rules
            .values()
            .flat_map(|rule| rule.alerts.values())
            .map(Alert::state)
            .max()
            .unwrap_or(Inactive)
    }

    fn first_rule(&self) -> &RuleState {
        &self.state.rules[&self.group.keyed_rules().next().unwrap().0]
    }

    /// Returns the values of `label` in the current series of `metric`.
    fn stored(&self, metric: &str, label: &str) -> String {
        let series = self.storage.lock().select(metric, self.time_ms, 5 * MINUTE);
        Vec::from_iter(series.iter().map(|(labels, _)| labels.get(label))).join(",")
    }
}

proptest! {
    /// Each rule copies the input or the output of any rule. The model evaluates one after the other.
    #[test]
    fn batches_give_the_results_of_rules_in_order(
        sources in prop::collection::vec(prop::option::of(0..8_usize), 8),
        inputs in prop::collection::vec(any::<bool>(), 1..12),
    ) {
        let name = |source: &Option<usize>| source.map_or("input".to_owned(), |index| format!("r{index}"));
        let rules = sources.iter().enumerate().map(|(index, of)| format!("{{record: r{index}, expr: {}}}", name(of)));
        let mut world = World::new(&Vec::from_iter(rules).join(","));
        let mut present = [false; 8];
        for has_input in inputs {
            world.step(has_input);
            for (index, source) in sources.iter().enumerate() {
                present[index] = source.map_or(has_input, |source| present[source]);
                prop_assert_eq!(world.stored(&format!("r{index}"), "host") == "a", present[index]);
            }
        }
    }

    /// The model counts consecutive minutes with and without input.
    #[test]
    fn failovers_change_neither_alerts_nor_series(
        (wait, keep) in (0..4, 0..3),
        steps in prop::collection::vec((prop::bool::weighted(0.7), any::<bool>(), any::<bool>()), 1..40),
    ) {
        let alert = format!("{{alert: A, expr: copy, for: {wait}m, keep_firing_for: {keep}m}}");
        let mut world = World::new(&format!("{{record: copy, expr: input}}, {alert}"));
        let mut present = 0;
        let mut absent = 0;
        let mut fires = false;
        for (has_input, fails_over, loses_state) in steps {
            if fails_over {
                world.evaluator = None;
                // Storage restores an alert whose expression still returns it.
                if loses_state && has_input {
                    world.state = GroupState::default();
                }
            }
            (present, absent) = if has_input { (present + 1, 0) } else { (0, absent + 1) };
            fires = present > wait || fires && absent <= keep;
            let expected = if fires { Firing } else if has_input { Pending } else { Inactive };
            prop_assert_eq!(world.step(has_input), expected);
            prop_assert_eq!(world.stored("ALERTS", "alertstate"), expected.name().replace("inactive", ""));
            prop_assert_eq!(world.stored("copy", "host"), if has_input { "a" } else { "" });
        }
    }

    #[test]
    fn alert_delayed_by_failover_is_held_equally_long(
        missed in prop::collection::vec(any::<bool>(), 1..6),
    ) {
        let mut world = World::new("{alert: A, expr: input}");
        world.step(false);
        let published_ms = world.time_ms;
        let now_ms = world.time_ms + missed.len() as i64 * MINUTE + 1;
        let mut state = Inactive;
        for has_input in &missed {
            state = world.step(*has_input);
            world.state.hold_late_alerts(published_ms, now_ms);
        }
        for _ in missed.iter().skip_while(|has_input| !**has_input) {
            prop_assert_eq!(state, Firing);
            state = world.step(false);
        }
        prop_assert_eq!(state, Inactive);
    }

    /// The rules are in reverse order, like rules in different groups: each reads the result of the previous minute.
    #[test]
    fn outages_never_resolve_an_alert_whose_condition_holds(
        periods in prop::collection::vec((prop::sample::subsequence(vec!["input", "first", "second", "writes"], 0..3), 1..15), 1..8),
    ) {
        let mut world = World::new("{alert: A, expr: second}, {record: second, expr: first}, {record: first, expr: input}");
        prop_assert_eq!([true; 3].map(|input| world.step(input)), [Inactive, Inactive, Firing]);
        for (faults, minutes) in periods.into_iter().chain([(Vec::new(), 10)]) {
            world.storage.lock().is_read_only = faults.contains(&"writes");
            world.storage.lock().unavailable = faults.into_iter().collect();
            for _ in 0..minutes {
                prop_assert_eq!(world.step(true), Firing);
            }
        }
        prop_assert_eq!([false; 3].map(|input| world.step(input)), [Firing, Firing, Inactive]);
    }
}

#[test]
fn failed_evaluations_do_not_supersede_a_successful_one() {
    let [mut connected, mut isolated] = [(); 2].map(|()| World::new("{alert: A, expr: input}"));
    isolated.step(false);
    isolated.storage.lock().unavailable.insert("input");
    assert_eq!(
        [false, true].map(|input| (connected.step(input), isolated.step(input)))[1],
        (Firing, Inactive)
    );
    connected.state.merge(&isolated.state);
    isolated.state.merge(&connected.state);
    assert_eq!([connected, isolated].map(|world| world.first_rule().active().count()), [1, 1]);
}

#[test]
fn only_a_current_resolution_is_sent() {
    let mut world = World::new("{alert: A, expr: input}");
    assert_eq!([true, false].map(|input| world.step(input)), [Firing, Inactive]);
    assert_eq!([true, false].map(|is_own| world.first_rule().notifications(is_own).count()), [1, 0]);
    world.storage.lock().unavailable.insert("input");
    world.step(true);
    assert_eq!(world.first_rule().notifications(true).count(), 0);
    world.storage.lock().unavailable.clear();
    (0..13).for_each(|_| _ = world.step(false));
    assert_eq!(world.first_rule().notifications(true).count(), 1);
    world.step(false);
    assert!(world.first_rule().alerts.is_empty());
}

#[test]
fn alerts_fire_while_storage_rejects_writes() {
    let mut world = World::new("{alert: A, expr: input, for: 1m}");
    world.storage.lock().is_read_only = true;
    assert_eq!([true; 2].map(|input| world.step(input)), [Pending, Firing]);
    assert_eq!(world.first_rule().failure(), Some("no quorum"));
}

#[test]
fn a_reload_keeps_edited_rules_and_ends_deleted_ones() {
    let mut world = World::new("{record: copy, expr: input}, {alert: A, expr: copy, for: 1h}");
    assert_eq!(world.step(true), Pending);
    world.storage.lock().unavailable.insert("ALERTS_FOR_STATE");
    world.group = group("{alert: A, expr: input, for: 1m, annotations: {a: b}}");
    assert_eq!((world.step(true), world.stored("copy", "host").as_str()), (Firing, ""));
}

#[test]
fn the_series_of_a_moved_rule_continue() {
    let mut world = World::new("{record: copy, expr: input}");
    world.step(true);
    (world.group, world.storage.lock().has_moved_rules) = (group(""), true);
    world.step(true);
    assert_eq!(world.stored("copy", "host"), "a");
}

#[test]
fn prometheus_state_is_restored_if_external_labels_match() {
    for (region, expected) in [("north", Firing), ("south", Pending), ("", Pending)] {
        let mut world = World::new("{alert: A, expr: input, for: 1h}");
        let labels =
            [("__name__", "ALERTS_FOR_STATE"), ("alertname", "A"), ("host", "a"), ("region", "north")];
        world.set(&labels, (world.time_ms / 1000 - 3600) as f64);
        let external = External { labels: Labels::from_iter([("region", region)]), ..External::default() };
        world.evaluator = Some(Evaluator::new(world.storage.clone(), external, 0));
        assert_eq!(world.step(true), expected);
    }
}

#[test]
fn alert_survives_restart_if_data_returns_soon() {
    for (minutes_without_data, expected) in [(3, Firing), (10, Pending)] {
        let mut world = World::new("{alert: A, expr: input, for: 2m}");
        assert_eq!([true; 3].map(|input| world.step(input)), [Pending, Pending, Firing]);
        (world.evaluator, world.state) = Default::default();
        assert!((0..minutes_without_data).all(|_| world.step(false) == Inactive));
        assert_eq!(world.step(true), expected);
    }
}

#[test]
fn pending_alert_is_held_while_senders_catch_up() {
    let mut world = World::new("{alert: A, expr: input, for: 2m}");
    world.step(true);
    world.storage.lock().unavailable.insert("input");
    assert_eq!([true; 4].map(|input| world.step(input)), [Pending; 4]);
    world.storage.lock().unavailable.clear();
    assert_eq!([false, false, true].map(|input| world.step(input)), [Pending, Pending, Firing]);
}

#[test]
fn templates_can_run_nested_queries() {
    let template =
        r#"{{ query "pointer" | first | label "to" | query | first | value }} on {{ $labels.host }}"#;
    let mut world = World::new(&format!(
        "{{alert: A, expr: input, annotations: {{a: '{template}', b: '{{{{ first 1 }}}}'}}}}"
    ));
    world.set(&[("__name__", "pointer"), ("to", "input")], 1.0);
    world.step(true);
    let (labels, alert) = world.first_rule().active().next().unwrap();
    assert!(labels.iter().eq([("alertname", "A"), ("host", "a")]));
    assert_eq!(alert.annotations.get("a"), "7 on a");
    assert!(alert.annotations.get("b").starts_with("<error expanding template"));
}

#[test]
fn templates_see_native_histograms() {
    let histogram =
        NativeHistogram { count: 2.0, sum: 3.0, positive: [(1, 2.0)].into(), ..Default::default() };
    let value = template_value(&Sample::Histogram(Arc::new(histogram)));
    let template = AlertTemplate::parse("{{ $value.Sum }} {{ $value }}").unwrap();
    let text = template.render(&Context::default(), &Labels::default(), &value);
    assert_eq!(text.unwrap(), "3 {count:2, sum:3, (1,2]:2}");
}

#[test]
fn colliding_labels_and_excess_series_fail_the_rule() {
    for (rule, limit, message) in [
        ("{record: copy, expr: input, labels: {host: same}}", 0, "several series"),
        ("{alert: A, expr: input, labels: {host: ''}}", 0, "several series"),
        ("{record: copy, expr: input}", 1, "exceeded limit of 1 with 2"),
    ] {
        let mut world = World::new(rule);
        world.group.limit = limit;
        world.set(&[("__name__", "input"), ("host", "b")], 1.0);
        assert_eq!(world.step(true), Inactive);
        assert!(world.first_rule().failure().unwrap().contains(message), "{rule}");
    }
}

#[test]
fn warning_of_a_query_reaches_the_rule_and_its_alerts() {
    let mut world = World::new("{alert: A, expr: input}, {record: r, expr: input}");
    for warning in [Some("the counter keeps decreasing"), None] {
        world.storage.lock().warning = warning.map(str::to_owned);
        assert_eq!(world.step(true), Firing);
        assert!(world.state.rules.values().all(|rule| rule.warning.as_deref() == warning));
        let (_, alert) = world.first_rule().active().next().unwrap();
        assert_eq!(alert.annotations.get("oteld_warning"), warning.unwrap_or_default());
    }
}

#[test]
fn tenant_at_its_limit_keeps_and_resolves_alerts_but_adds_none() {
    let mut world = World::new("{alert: A, expr: input}");
    assert_eq!(world.step(true), Firing);
    world.storage.lock().has_too_many_alerts = true;
    assert_eq!([true, false].map(|has_input| world.step(has_input)), [Firing, Inactive]);
    assert_eq!(world.state.failures(), 0);
    world.set(&[("__name__", "input"), ("host", "b")], 1.0);
    assert_eq!((world.step(false), world.state.failures()), (Inactive, 0));
    assert_eq!(summaries(alert_storms("f", &world.group, &world.state)), [storm(1, 1)]);
}

fn summaries(findings: Vec<Finding>) -> Vec<String> {
    findings.into_iter().map(|finding| finding.summary).collect()
}

fn storm(total: usize, rest: usize) -> String {
    format!("The rule A has {total} alerts, and {rest} of them are not announced")
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// In each minute, some of the hosts are down. The model knows only their number, and which alerts fired before.
    #[test]
    fn storm_keeps_the_firing_alerts_and_counts_the_rest(
        limit in 1..6_usize,
        minutes in prop::collection::vec(prop::collection::btree_set(0..10_u8, 0..10), 1..12),
    ) {
        let mut world = World::new("{alert: A, expr: input, labels: {team: shop, on: '{{ $labels.host }}'}}");
        world.group.limit = limit;
        let mut firing = BTreeSet::new();
        for down in minutes {
            for host in 0..10 {
                let value = if down.contains(&host) { 1.0 } else { f64::from_bits(STALE) };
                world.set(&[("__name__", "input"), ("host", &host.to_string())], value);
            }
            world.step(false);
            let hosts = world.first_rule().active().map(|(labels, _)| labels.get("host").parse::<u8>().unwrap());
            let before = std::mem::replace(&mut firing, hosts.collect());
            prop_assert!(firing.is_subset(&down) && (&before & &down).is_subset(&firing));
            prop_assert_eq!(firing.len(), down.len().min(limit));

            let findings = alert_storms("f", &world.group, &world.state);
            for finding in &findings {
                prop_assert_eq!([finding.labels.get("team"), finding.labels.get("on")], ["shop", ""]);
            }
            let expected = (down.len() > limit).then(|| storm(down.len(), down.len() - limit));
            prop_assert_eq!(summaries(findings), Vec::from_iter(expected));
        }
    }
}

#[test]
fn alerts_beyond_the_memory_of_a_rule_are_counted() {
    let mut world =
        World::new(&format!("{{alert: A, expr: input, annotations: {{a: {}}}}}", "x".repeat(4000)));
    (0..3000).for_each(|host| world.set(&[("__name__", "input"), ("host", &host.to_string())], 1.0));
    assert_eq!(world.step(false), Firing);
    assert!((1500..2100).contains(&world.first_rule().active().count()));
    assert_eq!(summaries(alert_storms("f", &world.group, &world.state)), [storm(3000, 2000)]);
}

#[test]
fn rules_share_a_write_but_no_failure() {
    let mut world =
        World::new("{record: a, expr: input}, {record: b, expr: input}, {record: c, expr: other}");
    world.step(true);
    world.step(true);
    assert_eq!(world.storage.lock().writes, 2 + 1);
    world.storage.lock().rejected_metric = "a";
    world.storage.lock().unavailable = ["other"].into();
    world.step(true);
    let failures = world.group.keyed_rules().map(|(key, _)| world.state.rules[&key].failure());
    assert_eq!(Vec::from_iter(failures), [Some("the name is too long"), None, Some("no quorum")]);
    assert_eq!(world.storage.lock().select("b", world.time_ms, 1).len(), 1);
}

#[test]
fn rule_is_reported_while_it_keeps_failing() {
    let mut world = World::new("{record: copy, expr: input}");
    let reports = [true, false, true, true, true, false].map(|fails| {
        world.storage.lock().unavailable = fails.then_some("input").into_iter().collect();
        world.step(true);
        summaries(failing_rules("f", &world.group, &world.state, MINUTE, 0)).concat()
    });
    let report = "Cannot evaluate the rule copy: no quorum";
    assert_eq!(reports, ["", "", "", report, report, ""]);
}

#[test]
fn group_that_stops_finishing_its_evaluations_is_reported() {
    let mut world = World::new("{alert: A, expr: input}");
    let count =
        |world: &World, idle_ms| failing_rules("f", &world.group, &world.state, MINUTE, idle_ms).len();
    assert_eq!([5 * MINUTE, 6 * MINUTE].map(|idle_ms| count(&world, idle_ms)), [0, 1]);
    world.step(true);
    assert_eq!([5 * MINUTE, 6 * MINUTE].map(|idle_ms| count(&world, idle_ms)), [0, 1]);
}
