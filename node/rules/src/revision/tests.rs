//! Compares the alerts and series of rules over late rows with those of a model that has all rows from the start.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::try_join_all;
use oteld_query::promql::{Labels, Matcher, Matchers, MatrixSeries, Sample, Timeline, is_stale};
use oteld_query::senders::SendersRequest;
use oteld_query::{QueryError, QueryErrorKind};
use parking_lot::Mutex;
use proptest::prelude::*;

use crate::evaluate::float_of;
use crate::*;

const MINUTE: i64 = 60_000;
const START_MS: i64 = 10_000 * MINUTE;
const LATE: &str = "oteld_late";

/// An event of a host. Its times are minutes since the rules were loaded.
#[derive(Clone, Copy, Debug)]
struct Event {
    host: u8,
    minute: i64,
    delay: i64,
    /// 1 for an error, and -1 for an event that cancels one.
    weight: i64,
}

/// The queries `errors` and `others` return the positive sums of the last two minutes of the even and the odd hosts.
#[derive(Default)]
struct Storage {
    events: Vec<Event>,
    written: BTreeMap<Labels, BTreeMap<i64, f64>>,
    corrections: usize,
    is_down: bool,
    expired_ms: i64,
    failing_ms: Vec<i64>,
    silenced_ms: Option<RangeInclusive<i64>>,
}

fn sums(events: &[Event], minute: i64) -> BTreeMap<u8, i64> {
    let mut sums = BTreeMap::new();
    for event in events.iter().filter(|event| (minute - 1..=minute).contains(&event.minute)) {
        *sums.entry(event.host).or_default() += event.weight;
    }
    sums.retain(|_, sum| *sum > 0);
    sums
}

#[derive(Clone, Default)]
struct Shared(Arc<Mutex<Storage>>);

impl Shared {
    fn check(&self) -> Result<(), QueryError> {
        if self.0.lock().is_down {
            Err(QueryError::new(QueryErrorKind::Unavailable, "no quorum"))
        } else {
            Ok(())
        }
    }
}

impl Backend for Shared {
    async fn query(&self, Query { text, time_ms, .. }: Query) -> Result<Answer, QueryError> {
        self.check()?;
        let storage = self.0.lock();
        if storage.failing_ms.contains(&time_ms) {
            return Err(QueryError::bad("many-to-many"));
        }
        let parity = ["errors", "others"].iter().position(|name| text.contains(name));
        let sums = sums(&storage.events, (time_ms - START_MS) / MINUTE).into_iter();
        let sums = sums.filter(|(host, _)| Some(usize::from(host % 2)) == parity);
        let sample = |(host, sum): (u8, i64)| {
            (Labels::from_iter([("host", host.to_string())]), Sample::Float(sum as f64))
        };
        Ok(Vec::from_iter(sums.map(sample)).into())
    }

    async fn query_together(&self, queries: Vec<Query>) -> Option<Vec<Answer>> {
        try_join_all(queries.into_iter().map(|query| self.query(query))).await.ok()
    }

    async fn senders(&self, _: SendersRequest, _: &[String]) -> Result<BTreeSet<String>, QueryError> {
        Ok(BTreeSet::new())
    }

    fn expressions_of(&self, _: &str) -> Vec<String> {
        Vec::new()
    }

    async fn write(&self, samples: Vec<(Labels, i64, Sample)>) -> Result<(), QueryError> {
        self.check()?;
        for (labels, time_ms, sample) in samples {
            self.0.lock().written.entry(labels).or_default().insert(time_ms, float_of(&sample));
        }
        Ok(())
    }

    fn has_rule(&self, _: RuleKey) -> bool {
        false
    }

    fn reserve_alerts(&self, _: usize, wanted_bytes: usize) -> usize {
        wanted_bytes
    }

    fn findings(&self, _: Check) -> Vec<Finding> {
        Vec::new()
    }

    async fn compute<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        work()
    }

    fn now_ms(&self) -> i64 {
        0
    }
}

impl History for Shared {
    /// A single query runs step by step, so that the model checks both ways.
    async fn query_steps(
        &self,
        queries: Vec<(Query, Timeline)>,
    ) -> Result<Vec<Option<Vec<MatrixSeries>>>, QueryError> {
        if queries.len() == 1 {
            return Ok(vec![None]);
        }
        let mut results = Vec::new();
        for (query, steps) in queries {
            let mut series = BTreeMap::<Labels, Vec<(i64, f64)>>::new();
            for time_ms in super::times(steps) {
                for (labels, sample) in self.query(Query { time_ms, ..query.clone() }).await?.vector {
                    series.entry(labels).or_default().push((time_ms, float_of(&sample)));
                }
            }
            let series = series.into_iter().map(|(labels, samples)| MatrixSeries {
                labels,
                samples,
                histograms: Vec::new(),
            });
            results.push(Some(series.collect()));
        }
        Ok(results)
    }

    async fn samples(
        &self,
        matchers: Vec<Matcher>,
        time_ms: RangeInclusive<i64>,
    ) -> Result<Vec<MatrixSeries>, QueryError> {
        self.check()?;
        let matchers = Matchers::new(&matchers)?;
        let series = |(labels, samples): (&Labels, &BTreeMap<i64, f64>)| MatrixSeries {
            labels: labels.clone(),
            samples: samples.range(time_ms.clone()).map(|(time_ms, value)| (*time_ms, *value)).collect(),
            histograms: Vec::new(),
        };
        Ok(self
            .0
            .lock()
            .written
            .iter()
            .filter(|(labels, _)| matchers.matches_labels(labels))
            .map(series)
            .collect())
    }

    async fn correct(&self, samples: Vec<(Labels, i64, Sample)>) -> Result<(), QueryError> {
        self.0.lock().corrections += samples.len();
        self.write(samples).await
    }

    fn is_shared(&self, _: &str) -> bool {
        false
    }

    fn expired_ms(&self, _: &Rule, _: &Group) -> i64 {
        self.0.lock().expired_ms
    }

    fn was_silenced(&self, _: &Labels, mut time_ms: RangeInclusive<i64>) -> bool {
        let silenced_ms = self.0.lock().silenced_ms.clone();
        silenced_ms.is_some_and(|silenced_ms| time_ms.all(|time_ms| silenced_ms.contains(&time_ms)))
    }

    fn is_forgotten(&self, _: &Labels, _: i64) -> bool {
        false
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    None,
    /// Another front continues with the same state.
    Failover,
    /// No front runs in this minute, and the state is lost.
    Restart,
    Outage,
    /// The revision is still waiting for its turn.
    Busy,
}

struct World {
    storage: Shared,
    group: Group,
    state: GroupState,
    front: Option<(Evaluator<Shared>, Reviser<Shared>)>,
    pending: Vec<Event>,
    minute: i64,
    /// The minutes at which the alert of each host was firing.
    firing: BTreeMap<u8, BTreeSet<i64>>,
    late_annotations: BTreeSet<String>,
}

impl World {
    fn new(wait: i64, events: &[Event]) -> Self {
        let rules = format!(
            "{{record: sum, expr: errors}}, {{alert: A, expr: errors, for: {wait}m}}, {{record: sum, expr: others}}"
        );
        let mut groups = parse(&format!("groups: [{{name: g, rules: [{rules}]}}]"), None).unwrap();
        set_load_times(&mut groups, &[], START_MS);
        World {
            storage: Shared::default(),
            group: groups.remove(0),
            state: GroupState::default(),
            front: None,
            pending: events.to_vec(),
            minute: -1,
            firing: BTreeMap::new(),
            late_annotations: BTreeSet::new(),
        }
    }

    fn step(&mut self, fault: Fault) {
        self.minute += 1;
        let time_ms = START_MS + self.minute * MINUTE;
        let arrived =
            Vec::from_iter(self.pending.extract_if(.., |event| event.minute + event.delay <= self.minute));
        self.storage.0.lock().events.extend(&arrived);
        self.storage.0.lock().is_down = fault == Fault::Outage;
        self.front.take_if(|_| matches!(fault, Fault::Failover | Fault::Restart));
        if fault == Fault::Restart {
            self.state = GroupState::default();
            return;
        }

        let (evaluator, reviser) = self.front.get_or_insert_with(|| {
            let evaluator = Evaluator::new(self.storage.clone(), External::default(), 0);
            (evaluator, Reviser::new(self.storage.clone(), External::default(), MINUTE))
        });
        let previous = std::mem::take(&mut self.state);
        self.state =
            evaluator.evaluate(&self.group, previous, time_ms, &BTreeSet::new()).now_or_never().unwrap();
        for event in arrived {
            self.group
                .keyed_rules()
                .for_each(|(key, _)| reviser.invalidate(key, START_MS + event.minute * MINUTE));
        }
        if fault != Fault::Busy {
            let revision =
                reviser.revise(&self.group, &self.state, Schedule::new(MINUTE, 0), 0).now_or_never().unwrap();
            self.state.apply(revision, time_ms + 1..time_ms + 3 * MINUTE, |_, wanted| wanted);
        }

        let alerts = self.state.rules.values().flat_map(RuleState::active);
        for (labels, alert) in alerts.filter(|(_, alert)| alert.state() == AlertState::Firing) {
            self.firing.entry(labels.get("host").parse().unwrap()).or_default().insert(self.minute);
            self.late_annotations
                .extend(Some(alert.annotations.get(LATE).to_owned()).filter(|text| !text.is_empty()));
        }
    }

    fn run(mut self, minutes: usize) -> Self {
        (0..minutes).for_each(|_| self.step(Fault::None));
        self
    }

    /// Returns the value of each host's series of `metric`, as an instant query would.
    fn stored(&self, metric: &str, state: &str, minute: i64) -> BTreeMap<u8, i64> {
        let time_ms = START_MS + minute * MINUTE;
        let storage = self.storage.0.lock();
        let named = storage
            .written
            .iter()
            .filter(|(of, _)| [of.get("__name__"), of.get("alertstate")] == [metric, state]);
        let values = named.filter_map(|(labels, samples)| {
            let (_, value) = samples.range(time_ms - 5 * MINUTE + 1..=time_ms).next_back()?;
            (!is_stale(*value)).then(|| (labels.get("host").parse().unwrap(), *value as i64))
        });
        values.collect()
    }
}

fn events(
    minutes: std::ops::Range<i64>,
    delays: std::ops::Range<i64>,
    weight: impl Strategy<Value = i64>,
) -> impl Strategy<Value = Vec<Event>> {
    let event = (0..3_u8, minutes, delays, weight).prop_map(|(host, minute, delay, weight)| Event {
        host,
        minute,
        delay,
        weight,
    });
    prop::collection::vec(event, 0..25)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn every_episode_of_the_final_rows_fires_and_recorded_series_converge(
        wait in 0..3_i64,
        events in events(-5..30, 0..25, prop_oneof![4 => Just(1), 1 => Just(-1)]),
        faults in prop::collection::vec(prop_oneof![
            8 => Just(Fault::None), 3 => Just(Fault::Busy), 1 => Just(Fault::Failover), 1 => Just(Fault::Restart), 1 => Just(Fault::Outage),
        ], 55),
    ) {
        let mut world = World::new(wait, &events);
        faults.into_iter().for_each(|fault| world.step(fault));
        let world = world.run(20);
        let corrections = world.storage.0.lock().corrections;
        let mut world = world.run(1);
        world.step(Fault::Failover);
        prop_assert_eq!(world.storage.0.lock().corrections, corrections);
        prop_assert_eq!(world.state.rules.values().flat_map(RuleState::active).count(), 0);

        for minute in 0..40 {
            prop_assert_eq!(world.stored("sum", "", minute), sums(&events, minute), "minute {}", minute);
            for host in [0, 2] {
                let holds = |minute| minute >= 0 && sums(&events, minute).contains_key(&host);
                // An episode may pass for that of the same alert one step earlier or later.
                if (minute - wait..=minute).all(holds) && !holds(minute + 1) {
                    let is_recorded = |minute| world.stored("ALERTS", "firing", minute).contains_key(&host);
                    prop_assert!(world.firing.get(&host).is_some_and(|firing| firing.last() >= Some(&(minute - 1))));
                    prop_assert!((minute - 1..=minute + 1).any(is_recorded), "host {} in minute {}", host, minute);
                }
            }
        }
    }

    #[test]
    fn punctual_rows_cause_no_correction_and_no_late_alert(
        wait in 0..3_i64,
        events in events(-5..30, 0..1, Just(1)),
        failovers in prop::collection::vec(prop::bool::weighted(0.1), 45),
    ) {
        let mut world = World::new(wait, &events);
        failovers.into_iter().for_each(|fails| world.step(if fails { Fault::Failover } else { Fault::None }));
        prop_assert_eq!(world.storage.0.lock().corrections, 0);
        for host in [0, 2] {
            let holds = |minute| minute >= 0 && sums(&events, minute).contains_key(&host);
            let expected = BTreeSet::from_iter((0..45).filter(|minute| (minute - wait..=*minute).all(holds)));
            prop_assert_eq!(world.firing.remove(&host).unwrap_or_default(), expected);
        }
    }
}

fn error(minute: i64, delay: i64) -> Event {
    Event { host: 0, minute, delay, weight: 1 }
}

#[test]
fn alert_with_the_label_alertstate_does_not_fire_again() {
    let unrelated = Event { host: 1, ..error(9, 40) };
    let mut world = World::new(0, &[error(10, 0), unrelated]);
    world.group.rules[1].labels.insert("alertstate".to_owned(), "pending".to_owned());
    assert_eq!(world.run(60).firing[&0], [10, 11].into());
}

#[test]
fn late_episode_fires_once_and_says_when_it_happened() {
    let world = World::new(0, &[error(10, 120)]).run(131);
    let (_, alert) = world.state.rules.values().flat_map(RuleState::active).next().unwrap();
    assert_eq!(alert.late_since_ms(), Some(START_MS + 10 * MINUTE));
    let world = world.run(29);
    assert_eq!(world.firing[&0], [130, 131, 132].into());
    let said = "The condition held from 1970-01-07T22:50:00Z to 1970-01-07T22:51:00Z, according to data that arrived later.";
    assert_eq!(world.late_annotations, [said.to_owned()].into());
    let recorded = (0..160).filter(|minute| !world.stored("ALERTS", "firing", *minute).is_empty());
    assert_eq!(Vec::from_iter(recorded), [10, 11]);
}

#[test]
fn span_that_decides_about_an_earlier_step_fires_its_alert() {
    for (spans, expected) in [("{} >> { name = \"errors\" }", true), ("{ name = \"errors\" }", false)] {
        let mut world = World::new(0, &[]);
        world.group.rules[1].language = Language::TraceQl;
        world.group.rules[1].expression = format!("{spans} | count_over_time()");
        let world = world.run(40);
        // The change log names only the time of the later span.
        world.storage.0.lock().events.push(error(10, 0));
        assert_eq!(world.run(16).firing.contains_key(&0), expected);
    }
}

#[test]
fn steps_of_a_downtime_await_the_backlog_before_they_count() {
    // Until the backlog arrives in minute 15, the condition seems to hold from minute 11 on.
    let backlog = (11..15).map(|minute| Event { weight: -1, ..error(minute, 15 - minute) });
    let events = Vec::from_iter((11..15).map(|minute| error(minute, 0)).chain(backlog));
    let mut world = World::new(2, &events).run(11);
    (0..3).for_each(|_| world.step(Fault::Restart));
    assert_eq!(world.run(20).firing, BTreeMap::new());
}

#[test]
fn late_alert_repeats_no_earlier_episode_that_was_a_step_short() {
    let mut world = World::new(0, &[error(13, 0), error(14, 10), error(27, 24)]).run(60);
    world.step(Fault::Failover);
    assert_eq!(world.run(5).firing[&0], [13, 14, 51, 52, 53].into());
}

#[test]
fn late_episode_fires_although_a_newer_one_has_fired() {
    assert_eq!(World::new(0, &[error(10, 30), error(20, 0)]).run(50).firing[&0], [20, 21, 40, 41, 42].into());
}

#[test]
fn late_episodes_beyond_the_limit_of_a_group_fire_in_turn() {
    let events =
        [(0, 60), (2, 40), (4, 20)].map(|(host, minute)| Event { host, ..error(minute, 70 - minute) });
    let mut world = World::new(0, &events);
    world.group.limit = 1;
    let first = world.run(90).firing.into_iter().map(|(host, minutes)| (host, minutes.first().copied()));
    assert_eq!(Vec::from_iter(first), [(0, Some(70)), (2, Some(71)), (4, Some(72))]);
}

#[test]
fn sender_that_is_always_late_keeps_one_alert_firing() {
    let events = Vec::from_iter((10..40).map(|minute| error(minute, 8)));
    assert_eq!(World::new(2, &events).run(70).firing[&0], (19..50).collect());
}

#[test]
fn sender_of_batches_keeps_one_alert_firing() {
    let events = Vec::from_iter((10..40).map(|minute| error(minute, 6 - minute % 5)));
    assert_eq!(World::new(0, &events).run(70).firing[&0], (16..49).collect());
}

#[test]
fn episodes_before_the_rule_or_within_a_silence_do_not_fire() {
    let world = World::new(0, &[error(-10, 15), error(10, 15)]);
    world.storage.0.lock().silenced_ms = Some(START_MS + 9 * MINUTE..=START_MS + 12 * MINUTE);
    let world = world.run(40);
    assert!(world.firing.is_empty() && world.stored("ALERTS", "firing", 10).contains_key(&0));
}

#[test]
fn recorded_samples_outlive_their_rows() {
    let mut world = World::new(0, &[error(10, 0)]).run(40);
    world.storage.0.lock().events.clear();
    world.storage.0.lock().expired_ms = START_MS + 11 * MINUTE;
    world.step(Fault::Failover);
    assert_eq!(world.stored("sum", "", 11), [(0, 1)].into());
}

#[test]
fn step_that_cannot_be_evaluated_is_reported() {
    let world = World::new(0, &[]);
    world.storage.0.lock().failing_ms = vec![START_MS + 3 * MINUTE];
    let mut world = world.run(5);
    let findings = |world: &World| failing_rules("f", &world.group, &world.state, MINUTE, 0);
    assert!(
        findings(&world).iter().any(|finding| finding.summary == "Cannot evaluate the rule A: many-to-many")
    );
    world.step(Fault::None);
    assert!(findings(&world).is_empty());
}

#[test]
fn failure_is_reported_once_although_revisions_meet_it_again() {
    for (failing, reported) in [(&[3][..], &[4][..]), (&[3, 4, 5], &[4, 5])] {
        let events = Vec::from_iter((0..20).map(|minute| error(minute, 0)));
        let mut world = World::new(0, &events);
        world.storage.0.lock().failing_ms = failing.iter().map(|minute| START_MS + minute * MINUTE).collect();
        let minutes = (0..20).filter(|_| {
            world.step(Fault::None);
            !failing_rules("f", &world.group, &world.state, MINUTE, 0).is_empty()
        });
        assert_eq!(Vec::from_iter(minutes), reported);
    }
}

#[test]
fn only_a_change_of_meaning_renews_the_load_time() {
    let load = |rules: &str, previous: &[Group], now_ms| {
        let mut groups = parse(&format!("groups: [{{name: g, rules: [{rules}]}}]"), None).unwrap();
        set_load_times(&mut groups, previous, now_ms);
        groups
    };
    let first = load("{alert: A, expr: a}, {alert: B, expr: b}", &[], 1);
    let second = load(
        "{alert: C, expr: c}, {alert: B, expr: b > 1}, {alert: A, expr: a, annotations: {a: b}}",
        &first,
        2,
    );
    assert_eq!(Vec::from_iter(second[0].rules.iter().map(|rule| rule.loaded_at_ms)), [2, 2, 1]);
}
