//! Tests the alerts about senders that stop, and those whose data they sent.

use super::*;

const DISK: (&[(&str, &str)], f64) = (&[("job", "node"), ("instance", "a")], 7.0);

impl World {
    fn no_data_annotation(&self) -> String {
        let alerts = self.state.rules.values().flat_map(|rule| rule.alerts.values());
        alerts.map(|alert| alert.annotations.get("oteld_no_data")).collect()
    }
}

#[test]
fn alert_of_a_silent_service_fires_on_for_an_hour() {
    for rules in ["{alert: A, expr: input}", "{record: copy, expr: input}, {alert: A, expr: copy}"] {
        let mut world = World::new(rules);
        world.step_with(&[DISK]);
        let states = Vec::from_iter((0..60).map(|_| world.step_with(&[])));
        assert_eq!(states, [vec![Firing; 59], vec![Inactive]].concat());
        let said = "The data of this alert stopped at 1970-01-01T16:41:00Z, so its condition may still hold.";
        assert_eq!(world.no_data_annotation(), said);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// The model looks only at the last sample, which follows the first by `delay` seconds.
    #[test]
    fn alert_of_a_stopped_sender_follows_its_last_sample(
        range in prop::sample::select(&[20, 60, 300, 720, 1800]),
        delay in 1..44_i64,
        is_bad: bool,
    ) {
        let mut world = World::new(&format!("{{alert: A, expr: 'last_over_time(input[{range}s]) > 0'}}"));
        world.step_with(&[DISK]);
        let labels: Labels = [("__name__", "input")].iter().chain(DISK.0).copied().collect();
        let value = f64::from(u8::from(is_bad));
        world.storage.lock().series.get_mut(&labels).unwrap().insert(world.time_ms + delay * 1000, value);
        let states = Vec::from_iter((0..45).map(|_| world.step_with(&[])));
        prop_assert_eq!(states, [if is_bad { Firing } else { Inactive }; 45]);
        prop_assert_eq!(world.no_data_annotation().is_empty(), !is_bad);
    }
}

#[test]
fn held_alert_follows_its_data_when_that_returns() {
    for (value, expected) in [(7.0, Firing), (f64::from_bits(STALE), Inactive)] {
        let mut world = World::new("{alert: A, expr: input}");
        world.step_with(&[DISK]);
        assert!((0..20).all(|_| world.step_with(&[]) == Firing));
        assert_eq!(world.step_with(&[(DISK.0, value)]), expected);
        assert_eq!(world.no_data_annotation(), "");
    }
}

#[test]
fn alert_of_a_living_service_resolves_and_names_a_silent_instance() {
    for (living, is_marked) in [("a", false), ("b", true)] {
        let mut world = World::new("{alert: A, expr: input}");
        world.step_with(&[DISK]);
        let states = [(); 5].map(|()| {
            world.set(&[("__name__", "other"), ("job", "node"), ("instance", living)], 1.0);
            world.step_with(&[])
        });
        assert_eq!(states, [Firing, Firing, Firing, Firing, Inactive]);
        assert_eq!(world.no_data_annotation().contains("may still hold"), is_marked);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// A service alternately sends and pauses for so many minutes. Near the thresholds, either answer is right.
    #[test]
    fn only_a_steady_sender_that_pauses_is_reported(
        phases in prop::collection::vec((1..100_i64, 1..40_i64), 1..4),
        failovers in prop::collection::btree_set(0..400_i64, 0..8),
        outages in prop::collection::btree_set(0..400_i64, 0..3),
    ) {
        let mut world = World::of_senders();
        (0..10).for_each(|_| _ = world.step_with(&[]));
        let mut minute = 0;
        let mut step = |samples: &[_]| {
            minute += 1;
            world.evaluator.take_if(|_| failovers.contains(&minute));
            world.storage.lock().unavailable = outages.contains(&minute).then_some("senders").into_iter().collect();
            world.step_with(samples) == Firing
        };
        let mut is_long_enough = false;
        for (index, (sending, pause)) in phases.into_iter().enumerate() {
            let while_sending = Vec::from_iter((0..sending).map(|_| step(&[DISK])));
            prop_assert!(!while_sending.iter().skip(4).any(|fires| *fires));
            let while_paused = Vec::from_iter((0..pause).map(|_| step(&[])));
            is_long_enough |= sending >= 14 || pause == 1;
            prop_assert!(is_long_enough || !while_paused.contains(&true));
            prop_assert!(sending < 4 || !while_paused.iter().take(4).any(|fires| *fires));
            if sending >= 75 || index == 0 && sending >= 30 {
                prop_assert!(while_paused.iter().skip(10).all(|fires| *fires));
            }
        }
    }
}

#[test]
fn job_that_runs_every_day_is_reported_only_once() {
    let mut world = World::of_senders();
    let minutes_firing = [(); 2].map(|()| {
        (0..30).for_each(|_| _ = world.step_with(&[DISK]));
        (0..300).filter(|_| world.step_with(&[]) == Firing).count()
    });
    assert_eq!(minutes_firing, [296, 0]);
}

impl World {
    fn of_senders() -> Self {
        let [_, group] = health_groups(MINUTE);
        World { group, ..World::new("") }
    }

    /// Stops all fronts for some minutes.
    fn restart(&mut self, minutes: i64) {
        (self.evaluator, self.state) = Default::default();
        self.time_ms += minutes * MINUTE;
    }
}

#[test]
fn stopped_sender_is_reported_across_restarts_until_it_returns() {
    let mut world = World::of_senders();
    (0..30).for_each(|_| _ = world.step_with(&[DISK]));
    assert_eq!([(); 5].map(|()| world.step_with(&[])).last(), Some(&Firing));
    let alerts = world.first_rule().alerts.clone();
    for minutes in [0, 200] {
        world.restart(minutes);
        assert!((0..30).all(|_| world.step_with(&[]) == Firing));
        assert_eq!(world.first_rule().alerts, alerts);
    }
    world.restart(0);
    assert_eq!(world.step_with(&[DISK]), Inactive);
    // Its series have no stale marker, and the service is silent during this downtime.
    world.restart(10);
    assert_eq!(world.step_with(&[]), Inactive);
}

#[test]
fn sender_of_batches_is_reported_only_once_they_stop() {
    for period in [5, 6, 10] {
        let mut world = World::of_senders();
        (0..10).for_each(|_| _ = world.step_with(&[]));
        let labels: Labels = [("__name__", "input")].iter().chain(DISK.0).copied().collect();
        for _ in 0..20 {
            assert!((0..period).all(|_| world.step_with(&[]) == Inactive), "{period}");
            let batch = (0..period).map(|age| (world.time_ms - age * MINUTE - 1000, 7.0));
            world.storage.lock().series.entry(labels.clone()).or_default().extend(batch);
        }
        assert_eq!((0..30).position(|_| world.step_with(&[]) == Firing), Some(18));
    }
}

#[test]
fn alert_of_a_silent_service_is_held_across_a_restart() {
    for rules in ["{alert: A, expr: input}", "{record: copy, expr: input}, {alert: A, expr: copy}"] {
        let mut world = World::new(rules);
        world.step_with(&[DISK]);
        assert!((0..20).all(|_| world.step_with(&[]) == Firing));
        world.restart(10);
        let states = Vec::from_iter((0..30).map(|_| world.step_with(&[])));
        assert_eq!(states, [vec![Firing; 29], vec![Inactive]].concat());
        assert!(world.no_data_annotation().contains("stopped at 1970-01-01T16:41:00Z"));
    }
}

#[test]
fn restart_holds_no_alert_that_ended_before_its_sender_stopped() {
    let mut world = World::new("{alert: A, expr: 'last_over_time(input[300s]) > 0'}");
    assert_eq!(world.step_with(&[DISK]), Firing);
    world.restart(1);
    world.set(&[&[("__name__", "input")], DISK.0].concat(), 0.0);
    world.restart(10);
    assert_eq!(world.step_with(&[]), Inactive);
}
