//! Tests of the ledger: examples, and a model of fronts that crash while receivers fail.

use std::collections::{BTreeMap, BTreeSet};

use oteld_api::notifications::DeliveryOptions;
use oteld_query::promql::Labels;
use oteld_query::promql::copies::hash_text;
use proptest::prelude::*;

use super::ledger::{ENDED_BYTES_MAX, ENDED_MAX};
use super::observe::OPEN_PER_NAME_MAX;
use super::*;
use crate::erasure::{Erasure, Erasures};
use crate::group::Rule;
use crate::state::{Alert, RuleState};

const TICK_MS: i64 = 60_000;

fn labels(host: usize) -> Labels {
    Labels::from_iter([("alertname", "Down".to_owned()), ("host", host.to_string())])
}

fn host_of(entry: &Entry) -> usize {
    entry.episode.labels.get("host").parse().unwrap()
}

fn route(since_ms: i64, options: DeliveryOptions) -> Route {
    let channel = serde_json::from_str(r#"{"type": "slack", "url": "http://127.0.0.1"}"#).unwrap();
    Route::new(Destination { id: 7, since_ms, channel, options }).unwrap()
}

/// Has the id of [`route`], which thus treats it as version 0.2.0 does: as one recipient.
fn mail_route(to: &[&str]) -> Route {
    let email =
        serde_json::json!({ "type": "email", "to": to, "from": "oteld@example.org", "host": "localhost" });
    let channel = serde_json::from_value(email).unwrap();
    Route::new(Destination { channel, ..route(0, DeliveryOptions::default()).destination }).unwrap()
}

/// A tenant with one rule and one destination.
struct Tenant {
    now_ms: i64,
    rule: Rule,
    state: RuleState,
    policy: Policy,
}

struct Front {
    ledger: Ledger,
    observer: Observer,
}

impl Front {
    fn new(ledger: Ledger) -> Self {
        Front { ledger, observer: Observer::new(TICK_MS) }
    }

    /// Returns the message of the first recipient.
    fn due(&mut self, tenant: &Tenant, state: Option<&RuleState>) -> Option<Message> {
        let rules = [RuleOutcome { rule: &tenant.rule, interval_ms: TICK_MS, state }];
        self.observer.observe(&mut self.ledger, &rules, &tenant.policy, tenant.now_ms);
        self.ledger.due(tenant.route(), &tenant.route().recipients[0], &tenant.policy, tenant.now_ms).pop()
    }

    /// Evaluates the rule while the destination fails.
    fn miss(&mut self, tenant: &mut Tenant, down: &[usize]) {
        tenant.evaluate(down.iter().copied());
        self.due(tenant, Some(&tenant.state)).unwrap();
    }

    /// Evaluates the rule and delivers the message. Returns its entries, such as `+1 -2` if host 1 fires and 2 has resolved.
    fn tick(&mut self, tenant: &mut Tenant, down: &[usize]) -> String {
        tenant.evaluate(down.iter().copied());
        let Some(message) = self.due(tenant, Some(&tenant.state)) else { return String::new() };
        self.ledger.record_delivery(tenant.route(), &message, tenant.now_ms);
        let sign = |entry: &Entry| if entry.stage == Stage::Firing { '+' } else { '-' };
        Vec::from_iter(message.entries.iter().map(|entry| format!("{}{}", sign(entry), host_of(entry))))
            .join(" ")
    }
}

impl Tenant {
    fn new(options: DeliveryOptions) -> Self {
        let groups = crate::parse("groups: [{name: g, rules: [{alert: Down, expr: down}]}]", None).unwrap();
        let policy = Policy { routes: [("team".to_owned(), route(0, options))].into(), ..Policy::default() };
        Tenant { now_ms: 0, rule: groups[0].rules[0].clone(), state: RuleState::default(), policy }
    }

    fn route(&self) -> &Route {
        &self.policy.routes["team"]
    }

    fn set_route(&mut self, route: Route) {
        self.policy.routes.insert("team".into(), route);
    }

    fn evaluate(&mut self, down: impl IntoIterator<Item = usize>) {
        self.now_ms += TICK_MS;
        let alert = Alert::pending(Labels::default(), 1.0, self.now_ms);
        let current = down.into_iter().map(|host| (labels(host), alert.clone())).collect();
        self.state.advance(&self.rule, current, self.now_ms);
    }

    /// Silences the alerts of `selector` for the next evaluations.
    fn silence(&mut self, selector: &str, ticks: i64) {
        let end_ms = self.now_ms + ticks * TICK_MS + 1;
        let silence =
            Silence { selector: selector.into(), start_ms: self.now_ms, end_ms, comment: String::new() };
        self.policy
            .silences
            .insert(self.now_ms.to_string(), (silence, AlertSelector::parse(selector).unwrap()));
    }
}

fn start(options: DeliveryOptions) -> (Front, Tenant) {
    (Front::new(Ledger::default()), Tenant::new(options))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// One front observes in every tick, and the other only after a change of the digest or of a silence. Host 2 is not selected.
    #[test]
    fn skipped_scans_would_find_no_message(
        ticks in prop::collection::vec((prop::option::of(prop::collection::btree_set(0..3_usize, 0..3)), 0..12_u8), 1..40),
    ) {
        let options = DeliveryOptions {
            selector: r#"host!="2""#.into(),
            group_interval: "2m".into(),
            repeat_interval: "5m".into(),
            ..DeliveryOptions::default()
        };
        let (mut eager, mut tenant) = start(options);
        let mut lazy = Front::new(Ledger::default());
        let mut down = BTreeSet::new();
        let mut digest = 0;
        let mut next_ms = 0;
        for (change, event) in ticks {
            down = change.unwrap_or(down);
            match event {
                0 => tenant.silence(r#"host="0""#, 3),
                1 => tenant.state = RuleState::default(),
                _ => {}
            }
            tenant.evaluate(down.iter().copied());
            let Tenant { state, policy, now_ms, .. } = &tenant;
            let route = tenant.route();
            let expected = eager.due(&tenant, Some(state));
            let digest_of = |front: &Front| front.ledger.alert_digest([state].into_iter(), policy);
            let is_outdated = event == 0 || *now_ms >= next_ms || !lazy.observer.is_settled() || digest_of(&lazy) != digest;
            let found = if is_outdated { lazy.due(&tenant, Some(state)) } else { None };
            prop_assert_eq!(&found, &expected);
            if let Some(message) = found {
                eager.ledger.record_delivery(route, &message, *now_ms);
                lazy.ledger.record_delivery(route, &message, *now_ms);
            }
            if is_outdated {
                digest = digest_of(&lazy);
                let due_ms = lazy.ledger.next_due_ms(route, &route.recipients[0], policy, *now_ms);
                next_ms = due_ms.min(policy.next_change_ms(*now_ms));
            }
        }
    }
}

#[test]
fn evaluation_that_changes_no_alert_needs_no_scan() {
    let (mut front, mut tenant) = start(DeliveryOptions::default());
    let digests = [&[1][..], &[1], &[1, 2]].map(|down| {
        front.tick(&mut tenant, down);
        assert!(front.observer.is_settled());
        front.ledger.alert_digest([&tenant.state].into_iter(), &tenant.policy)
    });
    assert!(digests[0] == digests[1] && digests[1] != digests[2]);
}

#[test]
fn messages_follow_changes_and_the_two_intervals() {
    let options =
        DeliveryOptions { group_interval: "2m".into(), repeat_interval: "3m".into(), ..Default::default() };
    let (mut front, mut tenant) = start(options);
    let down: [&[usize]; 12] =
        [&[], &[1], &[1, 2], &[1, 2], &[1, 2], &[1, 2], &[1, 2], &[2], &[2], &[], &[], &[]];
    let messages = down.map(|down| front.tick(&mut tenant, down));
    assert_eq!(messages, ["", "+1", "", "+1 +2", "", "", "+1 +2", "", "-1 +2", "", "-2", ""]);
}

#[test]
fn erased_episode_is_resolved_by_its_name_and_never_announced() {
    let (mut front, mut tenant) = start(DeliveryOptions::default());
    assert_eq!(front.tick(&mut tenant, &[1, 2]), "+2 +1");
    tenant.evaluate([1, 2, 3]);
    front.due(&tenant, Some(&tenant.state)).unwrap();
    let outdated = front.ledger.clone();

    let mut erasures = Erasures::default();
    let erasure = Erasure { until_ms: tenant.now_ms + 5, deleted_at_ms: tenant.now_ms + 1 };
    erasures.add(["1", "3", "Down"].map(hash_text), erasure);
    front.ledger.erase(&erasures);
    let erased = front.ledger.clone();
    for (mut merged, other) in [(erased.clone(), &outdated), (outdated.clone(), &erased)] {
        merged.merge(other, tenant.now_ms);
        assert_eq!(merged, erased);
    }
    tenant.state.erase(&erasures);
    assert!(tenant.state.alerts.keys().eq([&labels(2)]));

    tenant.evaluate([2]);
    let message = front.due(&tenant, Some(&tenant.state)).unwrap();
    let entries = BTreeSet::from_iter(message.entries.iter().map(|of| (of.stage, of.episode.labels.clone())));
    let name = Labels::from_iter([("alertname", "Down")]);
    assert_eq!(entries, [(Stage::Firing, labels(2)), (Stage::Resolved, name)].into());
    front.ledger.record_delivery(tenant.route(), &message, tenant.now_ms);

    // Later rows have the same text.
    assert_eq!(front.tick(&mut tenant, &[1, 2]), "+2 +1");
    let before = front.ledger.clone();
    front.ledger.erase(&erasures);
    assert_eq!(front.ledger, before);
}

#[test]
fn ledger_lacks_only_owed_episodes_that_it_never_had() {
    let options = DeliveryOptions { selector: r#"host!="3""#.into(), ..Default::default() };
    let (mut front, mut tenant) = start(options);
    tenant.silence(r#"{host="4"}"#, 1);
    front.tick(&mut tenant, &[1]);
    front.tick(&mut tenant, &[]);
    let lacks = |host, time_ms| front.ledger.lacks(&labels(host), time_ms, &tenant.policy);
    assert_eq!([1, 2, 3, 4].map(|host| lacks(host, TICK_MS)), [false, true, false, false]);
    assert!(lacks(1, 3 * TICK_MS), "a later episode");
    assert!(!lacks(2, -1), "before the destination existed");

    // Newer episodes evict the first.
    tenant.evaluate(10..10 + ENDED_MAX);
    front.tick(&mut tenant, &[]);
    assert!(front.ledger.episodes.values().all(|episode| episode.labels != labels(1)));
    assert!(!front.ledger.lacks(&labels(1), TICK_MS, &tenant.policy));
}

#[test]
fn a_destination_gets_only_what_its_options_select() {
    let options =
        DeliveryOptions { selector: r#"host!="1""#.into(), send_resolved: false, ..Default::default() };
    let (mut front, mut tenant) = start(options);
    let down: [&[usize]; 3] = [&[1], &[1, 2], &[]];
    assert_eq!(down.map(|down| front.tick(&mut tenant, down)), ["", "+2", ""]);
}

#[test]
fn a_silence_hides_starts_but_not_the_end_of_announced_alerts() {
    let (mut front, mut tenant) = start(DeliveryOptions::default());
    assert_eq!(front.tick(&mut tenant, &[1]), "+1");
    tenant.silence(r#"{host=~"[123]"}"#, 3);
    let down: [&[usize]; 5] = [&[1, 2, 3], &[3], &[3, 4], &[3, 4], &[3, 4]];
    assert_eq!(down.map(|down| front.tick(&mut tenant, down)), ["", "-1", "+4", "+3 +4", ""]);
}

#[test]
fn an_announced_alert_stays_open_while_it_is_silenced_or_deselected() {
    let options = DeliveryOptions { repeat_interval: "2m".into(), ..Default::default() };
    for is_silenced in [true, false] {
        let (mut front, mut tenant) = start(options.clone());
        front.tick(&mut tenant, &[1]);
        assert_eq!(front.tick(&mut tenant, &[1, 2]), "+1 +2");
        if is_silenced {
            tenant.silence(r#"{host="2"}"#, 10);
        } else {
            let narrower = DeliveryOptions { selector: r#"host!="2""#.into(), ..options.clone() };
            tenant.set_route(route(0, narrower));
        }
        let down: [&[usize]; 5] = [&[2], &[2], &[2], &[2], &[]];
        assert_eq!(down.map(|down| front.tick(&mut tenant, down)), ["-1 +2", "", "", "", "-2"]);
    }
}

#[test]
fn a_new_destination_gets_firing_alerts_but_no_past_ones() {
    let (mut front, mut tenant) = start(DeliveryOptions::default());
    front.tick(&mut tenant, &[1, 2]);
    front.tick(&mut tenant, &[2]);
    let other = Destination { id: 8, since_ms: tenant.now_ms + 1, ..tenant.route().destination.clone() };
    tenant.set_route(Route::new(other).unwrap());
    assert_eq!(front.tick(&mut tenant, &[2]), "+2");
}

#[test]
fn a_missed_alert_that_is_older_than_its_destination_is_announced() {
    let (mut front, mut tenant) = start(DeliveryOptions::default());
    tenant.evaluate([1]);
    tenant.set_route(route(tenant.now_ms + 1, DeliveryOptions::default()));
    front.miss(&mut tenant, &[1]);
    assert_eq!([(); 3].map(|()| front.tick(&mut tenant, &[])), ["+1", "-1", ""]);
}

#[test]
fn a_changed_selector_keeps_missed_alerts_but_adds_no_earlier_ones() {
    let (mut front, mut tenant) = start(DeliveryOptions::default());
    // Another destination makes the ledger record all hosts.
    let all = Destination { id: 8, ..tenant.route().destination.clone() };
    tenant.policy.routes.insert("all".into(), Route::new(all).unwrap());
    tenant.set_route(route(0, DeliveryOptions { selector: r#"host!="1""#.into(), ..Default::default() }));
    let down: [&[usize]; 2] = [&[1], &[2]];
    assert_eq!(down.map(|down| front.tick(&mut tenant, down)), ["", "+2"]);
    let down: [&[usize]; 5] = [&[3], &[], &[], &[], &[]];
    down.iter().for_each(|down| front.miss(&mut tenant, down));

    let since_ms = front.ledger.owed_since_ms(tenant.route(), &tenant.policy, tenant.now_ms);
    tenant.set_route(route(since_ms, DeliveryOptions::default()));
    assert_eq!([(); 3].map(|()| front.tick(&mut tenant, &[])), ["-2 +3", "-3", ""]);
}

#[test]
fn a_corrected_address_gets_missed_and_firing_alerts_only() {
    let (mut front, mut tenant) = start(DeliveryOptions::default());
    tenant.set_route(mail_route(&["a@example.org"]));
    let down: [&[usize]; 3] = [&[1], &[1, 2], &[1]];
    assert_eq!(down.map(|down| front.tick(&mut tenant, down)), ["+1", "+1 +2", "+1 -2"]);
    // Only the first address gets messages. Its display name does not matter.
    tenant.set_route(mail_route(&["A <a@example.org>", "b@exmaple.org", "a@example.org"]));
    assert_eq!(tenant.route().recipients.len(), 2);
    let down: [&[usize]; 3] = [&[1], &[1, 3], &[1]];
    assert_eq!(down.map(|down| front.tick(&mut tenant, down)), ["", "+1 +3", "+1 -3"]);
    assert_eq!(front.ledger.undelivered(tenant.route(), &tenant.policy, tenant.now_ms).len(), 2);

    tenant.set_route(mail_route(&["b@example.org", "a@example.org"]));
    assert_eq!([(); 3].map(|()| front.tick(&mut tenant, &[1])), ["+1 +3", "+1 -3", ""]);
    assert!(front.ledger.undelivered(tenant.route(), &tenant.policy, tenant.now_ms).is_empty());
}

#[test]
fn the_latest_attempt_decides_the_health_of_each_address() {
    let route = mail_route(&["a@example.org", "B <b@example.org>"]);
    let mut ledger = Ledger::default();
    route.recipients.iter().for_each(|recipient| ledger.record_failure(recipient, "452", 20));
    assert_eq!(ledger.failures(&route).unwrap(), "a@example.org: 452; b@example.org: 452");
    // This front has a slower clock.
    ledger.record_success(&route.recipients[0], 10);
    assert_eq!(ledger.failures(&route).unwrap(), "b@example.org: 452");
    ledger.record_success(&route.recipients[1], 30);
    assert_eq!((ledger.failures(&route), ledger.delivered_at_ms(&route)), (None, Some(30)));
}

#[test]
fn an_announced_alert_is_repeated_once_when_its_silences_end() {
    let (mut front, mut tenant) = start(DeliveryOptions::default());
    tenant.evaluate([1]);
    let first = front.due(&tenant, Some(&tenant.state)).unwrap();
    front.ledger.record_delivery(tenant.route(), &first, tenant.now_ms);
    tenant.silence(r#"{host="1"}"#, 1);
    assert_eq!(front.tick(&mut tenant, &[1]), "");
    tenant.silence(r#"{host="1"}"#, 1);
    assert_eq!(front.tick(&mut tenant, &[1]), "");
    let is_covered = |start_ms, end_ms| tenant.policy.is_silenced_throughout(&labels(1), start_ms, end_ms);
    assert!(is_covered(TICK_MS, 3 * TICK_MS));
    assert!(!is_covered(TICK_MS - 1, 3 * TICK_MS) && !is_covered(TICK_MS, 3 * TICK_MS + 1));

    tenant.evaluate([1]);
    assert_ne!(front.due(&tenant, Some(&tenant.state)).unwrap().id, first.id);
    tenant.silence(r#"{host="2"}"#, 1);
    assert_eq!([(); 3].map(|()| front.tick(&mut tenant, &[1])), ["+1", "", ""]);
}

#[test]
fn a_selector_of_only_missing_labels_is_indiscriminate() {
    let is_indiscriminate = |text| AlertSelector::parse(text).unwrap().is_indiscriminate();
    for text in ["", "{}", r#"a="""#, r#"a=~".*""#, r#"a=~"b|", c="""#] {
        assert!(is_indiscriminate(text), "{text}");
    }
    for text in [r#"a="b""#, r#"a=~".+""#, r#"a!="b""#, r#"a="", c="d""#] {
        assert!(!is_indiscriminate(text), "{text}");
    }
}

#[test]
fn a_missing_alert_ends_only_after_complete_evaluations_without_it() {
    let (mut front, mut tenant) = start(DeliveryOptions::default());
    front.tick(&mut tenant, &[1]);
    front.tick(&mut tenant, &[1, 2]);
    // The cluster restarts, and storage returns late.
    tenant.state = RuleState::default();
    tenant.state.error = Some("no quorum".into());
    for state in [None, Some(tenant.state.clone())].iter().cycle().take(20) {
        tenant.now_ms += TICK_MS;
        assert_eq!(front.due(&tenant, state.as_ref()), None);
    }
    tenant.state.error = None;
    // So do the senders.
    let down: [&[usize]; 8] = [&[], &[], &[], &[], &[], &[2], &[2], &[2]];
    assert_eq!(down.map(|down| front.tick(&mut tenant, down)), ["", "", "", "", "", "", "", "-1 +2"]);

    // The rule is deleted.
    for ticks in 0..3 {
        assert!(
            front.ledger.undelivered(tenant.route(), &tenant.policy, tenant.now_ms).is_empty(),
            "{ticks}"
        );
        tenant.now_ms += TICK_MS;
        front.observer.observe(&mut front.ledger, &[], &tenant.policy, tenant.now_ms);
    }
    let entry = front.due(&tenant, None).unwrap().entries.remove(0);
    assert_eq!(entry.stage, Stage::Resolved);
    assert!(entry.episode.annotations.get(END_ANNOTATION).contains("deleted"));
}

#[test]
fn an_edited_label_replaces_the_alert_in_one_message() {
    for pending_ticks in [0, 5] {
        let (mut front, mut tenant) = start(DeliveryOptions::default());
        assert_eq!(front.tick(&mut tenant, &[1]), "+1");
        // The rule now gives its alert the label of host 2, and starts over.
        tenant.rule.labels.insert("host".to_owned(), "2".to_owned());
        tenant.rule.for_ms = pending_ticks * TICK_MS;
        tenant.state = RuleState::default();
        for _ in 0..pending_ticks {
            assert_eq!(front.tick(&mut tenant, &[2]), "");
        }
        assert_eq!([(); 2].map(|()| front.tick(&mut tenant, &[2])), ["-1 +2", ""]);
        let causes = front.ledger.episodes.values().map(|episode| episode.annotations.get(END_ANNOTATION));
        assert_eq!(causes.filter(|cause| cause.contains("edited")).count(), 1);
    }
}

#[test]
fn the_ledger_is_bounded_and_warns_of_unannounced_alerts() {
    let (mut front, mut tenant) = start(DeliveryOptions::default());
    for round in 0..4 {
        tenant.evaluate(round * 2000..(round + 1) * 2000);
        front.due(&tenant, Some(&tenant.state));
    }
    assert_eq!(front.ledger.episodes.len(), OPEN_PER_NAME_MAX + ENDED_MAX);
    assert!(front.ledger.warnings()[0].contains("Down"));
    front.tick(&mut tenant, &[]);
    front.ledger.merge(&Ledger::default(), tenant.now_ms + RETENTION_MS + 1);
    assert!(front.ledger.episodes.is_empty());
}

#[test]
fn large_alerts_leave_the_ledger_sooner() {
    let (mut front, mut tenant) = start(DeliveryOptions::default());
    let annotations = Labels::from_iter([("summary", "x".repeat(ENDED_BYTES_MAX / 4))]);
    for host in 0..20 {
        tenant.now_ms += TICK_MS;
        let current = [(labels(host), Alert::pending(annotations.clone(), 1.0, tenant.now_ms))].into();
        tenant.state.advance(&tenant.rule, current, tenant.now_ms);
        front.due(&tenant, Some(&tenant.state));
    }
    assert_eq!(front.ledger.episodes.len(), 1 + 3);
}

#[test]
fn invalid_options_are_rejected() {
    for selector in ["{a=}", "up{a=\"b\"}", "{a=\"b\"} or {c=\"d\"}", "{a=\"b\"}[5m]", "{a=~\"(\"}"] {
        assert!(AlertSelector::parse(selector).is_err(), "{selector}");
    }
    let mut destination = route(0, DeliveryOptions::default()).destination;
    for repeat_interval in ["0s", "soon", "30s"] {
        destination.options.repeat_interval = repeat_interval.into();
        assert!(Route::new(destination.clone()).is_err(), "{repeat_interval}");
    }
}

/// The fate of a message.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Attempt {
    Accepted,
    Refused,
    /// The receiver has it, but the front does not learn that.
    ReplyLost,
    /// The same, and the front restarts from its saved ledger.
    Crashed,
}

/// One evaluation interval of a cluster with two fronts, and an email destination with two addresses.
#[derive(Clone, Debug)]
struct Step {
    down: BTreeSet<usize>,
    /// The front that evaluates the rule and sends. It may lack the other front's ledger.
    owner: usize,
    /// Whether the other front believes to be the owner too, with the state of the previous evaluation.
    has_rival: bool,
    replicates: bool,
    /// Whether the owner runs version 0.2.0, and sends one message to both addresses. The first attempt then counts for both.
    is_previous_release: bool,
    /// By address.
    attempts: [Attempt; 2],
}

fn step() -> impl Strategy<Value = Step> {
    let attempt =
        prop::sample::select(vec![Attempt::Accepted, Attempt::Refused, Attempt::ReplyLost, Attempt::Crashed]);
    let down = prop::collection::btree_set(0..3_usize, 0..3);
    (down, 0..2_usize, any::<[bool; 2]>(), prop::bool::weighted(0.1), [attempt.clone(), attempt]).prop_map(
        |(down, owner, [has_rival, replicates], is_previous_release, attempts)| Step {
            down,
            owner,
            has_rival,
            replicates,
            is_previous_release,
            attempts,
        },
    )
}

/// Runs `steps`, and then lets the cluster recover with no alert. Returns the messages that each address got.
fn simulate(steps: &[Step], since_ms: i64) -> [Vec<Message>; 2] {
    let mut tenant = Tenant::new(DeliveryOptions::default());
    let destination = mail_route(&["a@example.org", "b@example.org"]).destination;
    tenant.set_route(Route::new(Destination { since_ms, ..destination }).unwrap());
    let undivided = route(since_ms, DeliveryOptions::default());
    let mut fronts = [(); 2].map(|()| Front::new(Ledger::default()));
    let mut received = [Vec::new(), Vec::new()];
    let calm = Step {
        down: [].into(),
        owner: 0,
        has_rival: false,
        replicates: true,
        is_previous_release: false,
        attempts: [Attempt::Accepted; 2],
    };
    for step in steps.iter().chain([&calm; 8]) {
        let outdated = tenant.state.clone();
        tenant.evaluate(step.down.iter().copied());
        let rival = step.has_rival.then_some((1 - step.owner, &outdated));
        for (index, state) in [(step.owner, &tenant.state)].into_iter().chain(rival) {
            let front = &mut fronts[index];
            front.due(&tenant, Some(state));
            let route =
                if step.is_previous_release && index == step.owner { &undivided } else { tenant.route() };
            for (number, (recipient, attempt)) in route.recipients.iter().zip(step.attempts).enumerate() {
                let Some(message) = front.ledger.due(route, recipient, &tenant.policy, tenant.now_ms).pop()
                else {
                    continue;
                };
                match attempt {
                    Attempt::Accepted => front.ledger.record_delivery(route, &message, tenant.now_ms),
                    Attempt::Refused | Attempt::ReplyLost => {
                        front.ledger.record_failure(recipient, "timeout", tenant.now_ms)
                    }
                    Attempt::Crashed => *front = Front::new(front.ledger.clone()),
                }
                for (address, mailbox) in received.iter_mut().enumerate() {
                    let is_addressed = address == number || recipient.address.is_none();
                    mailbox.extend((is_addressed && attempt != Attempt::Refused).then(|| message.clone()));
                }
            }
        }
        if step.replicates {
            let [a, b] = fronts.each_ref().map(|front| front.ledger.clone());
            fronts[0].ledger.merge(&b, tenant.now_ms);
            fronts[1].ledger.merge(&a, tenant.now_ms);
            assert_eq!(fronts[0].ledger, fronts[1].ledger, "merging is commutative");
        }
    }
    let owed = fronts[0].ledger.undelivered(&undivided, &tenant.policy, tenant.now_ms);
    let is_ordered = steps.iter().all(|step| step.replicates && !step.has_rival && !step.is_previous_release);
    assert!(!is_ordered || owed.is_empty(), "version 0.2.0 would repeat {owed:?}");
    received
}

/// Returns whether `host` is down at the evaluation at `time_ms`.
fn is_down(steps: &[Step], host: usize, time_ms: i64) -> bool {
    let index = usize::try_from(time_ms / TICK_MS - 1).ok();
    index.and_then(|index| steps.get(index)).is_some_and(|step| step.down.contains(&host))
}

proptest! {
    /// The destination may be created just after the time of the first evaluation.
    #[test]
    fn every_outage_reaches_every_address_despite_faults(
        steps in prop::collection::vec(step(), 0..30),
        address in 0..2_usize,
        since_ms in prop::sample::select(vec![0, TICK_MS + 1]),
    ) {
        let mut stages = BTreeMap::<(usize, i64), Vec<Stage>>::new();
        let mut ends = BTreeMap::new();
        let mut contents = BTreeMap::new();
        for message in &simulate(&steps, since_ms)[address] {
            let content = Vec::from_iter(message.entries.iter().map(|entry| (entry.key, entry.stage)));
            prop_assert_eq!(*contents.entry(content).or_insert(message.id), message.id, "a duplicate has the same id");
            for entry in &message.entries {
                let episode = (host_of(entry), entry.key.started_at_ms);
                stages.entry(episode).or_default().push(entry.stage);
                // An outdated front may not know the end yet.
                let end = ends.entry(episode).or_insert(None);
                *end = entry.episode.ended_at_ms.max(*end);
            }
        }
        prop_assert_eq!(BTreeSet::from_iter(contents.values()).len(), contents.len(), "other messages have other ids");
        for ((host, started_ms), stages) in &stages {
            prop_assert!(is_down(&steps, *host, *started_ms), "no false alarm");
            prop_assert!(stages[0] == Stage::Firing && stages.contains(&Stage::Resolved), "{:?}", stages);
            let is_ordered = steps.iter().all(|step| step.replicates && !step.has_rival && !step.is_previous_release);
            prop_assert!(!is_ordered || stages.is_sorted(), "{:?}", stages);
        }
        for (time_ms, step) in (1..).map(|tick| tick * TICK_MS).zip(&steps) {
            for host in &step.down {
                let covers = |((of, started_ms), ended_ms): (&(usize, i64), &Option<i64>)| {
                    of == host && *started_ms <= time_ms && Some(time_ms) < *ended_ms
                };
                prop_assert!(ends.iter().any(covers), "host {} at {}", host, time_ms);
            }
        }
    }

    #[test]
    fn healthy_address_gets_each_change_once_while_another_fails(mut steps in prop::collection::vec(step(), 0..30)) {
        for step in &mut steps {
            (step.has_rival, step.replicates, step.is_previous_release) = (false, true, false);
            step.attempts[1] = Attempt::Accepted;
        }
        let [_, messages] = simulate(&steps, 0);
        let entries = messages.into_iter().flat_map(|message| message.entries).filter(|entry| entry.is_new);
        let mut news = Vec::from_iter(entries.map(|entry| {
            (entry.episode.ended_at_ms.unwrap_or(entry.key.started_at_ms), host_of(&entry), entry.stage)
        }));
        news.sort();
        let mut expected = Vec::new();
        for time_ms in (1..=31).map(|tick| tick * TICK_MS) {
            for host in 0..3 {
                match [time_ms - TICK_MS, time_ms].map(|time_ms| is_down(&steps, host, time_ms)) {
                    [false, true] => expected.push((time_ms, host, Stage::Firing)),
                    [true, false] => expected.push((time_ms, host, Stage::Resolved)),
                    _ => {}
                }
            }
        }
        prop_assert_eq!(news, expected);
    }
}
