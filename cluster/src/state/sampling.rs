//! The sampling policy of each tenant, and the progress of adaptive and tail sampling (`docs/design/retention.md`).

use std::ops::Range;

use oteld_types::sampling::{AdaptiveStage, Factors, HeadSchedule, Policy, TailCounts, TailPolicy};
use oteld_types::{Signal, Window};
use serde::{Deserialize, Serialize};

use super::ClusterState;
use super::tenants::check_text;
use crate::command::{Applied, Rejected};
use crate::retention::floor_at;

/// The sampling state of one tenant. It outlives the policy, because sampled spans do.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct TenantSampling {
    pub policy: Policy,
    pub head: HeadSchedule,
    pub factors: Factors,
    /// The time in Unix nanoseconds at which the latest change of the policy or the factors took effect.
    pub changed_unix_nano: u64,
    /// Spans that start before this time, in Unix nanoseconds, are only in the tenant's
    /// [`sampled_tenant`](oteld_types::internal_tenant::sampled_tenant). It is the start of a window, and never decreases.
    pub tail_until_unix_nano: u64,
    pub tail_counts: TailCounts,
    /// Tail sampling pauses until the notice of its changed policy ends at this time, in Unix nanoseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tail_due_unix_nano: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tail_closure: Option<TailClosure>,
}

/// The windows that accept no more spans, because they are being sampled. A change of the tail policy opens them again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TailClosure {
    /// Differs from that of every earlier closure.
    pub id: u64,
    pub until_unix_nano: u64,
}

impl TenantSampling {
    /// Returns the current factors of a stage's probabilities; `None` unless the stage is adaptive.
    pub fn factors_of(&self, stage: AdaptiveStage) -> Option<&Factors> {
        self.policy.adaptive.as_ref().filter(|adaptive| adaptive.stage == stage).map(|_| &self.factors)
    }

    /// Returns the end of the last window that is old enough for tail sampling at a time; 0 if that stage is off or paused.
    pub(super) fn tail_due_end(&self, now_unix_nano: u64) -> u64 {
        let tail = self.policy.tail.as_ref().filter(|_| self.tail_due_unix_nano.is_none());
        tail.map_or(0, |tail| floor_at(now_unix_nano, tail.after_seconds))
    }

    fn schedule(&mut self, from_unix_nano: u64) {
        self.head.set_rates(from_unix_nano, self.policy.head.clone());
        self.head
            .set_factors(from_unix_nano, self.factors_of(AdaptiveStage::Head).cloned().unwrap_or_default());
        self.changed_unix_nano = from_unix_nano;
    }
}

impl ClusterState {
    /// Returns a tenant's sampling policy, in which all stages are off by default.
    pub fn sampling_policy(&self, tenant: &str) -> Policy {
        self.sampling.get(tenant).map(|sampling| sampling.policy.clone()).unwrap_or_default()
    }

    /// Returns the start times, in Unix nanoseconds, of the spans that are due for tail sampling. The range consists of
    /// whole windows, and may be empty. It depends on the cluster time, so no single clock can advance it.
    pub fn tail_sampling_due(&self, tenant: &str) -> Range<u64> {
        let Some(sampling) = self.sampling.get(tenant) else { return 0..0 };
        sampling.tail_until_unix_nano..sampling.tail_due_end(self.time_unix_nano)
    }

    /// Returns the start time, in Unix nanoseconds, before which a tenant's spans are sampled or being sampled; 0 for the other
    /// signals. No earlier row may be acknowledged.
    pub fn closed_until(&self, tenant: &str, signal: Signal) -> u64 {
        let Some(sampling) = self.sampling.get(tenant).filter(|_| signal == Signal::Traces) else { return 0 };
        sampling.tail_closure.map_or(0, |closure| closure.until_unix_nano).max(sampling.tail_until_unix_nano)
    }

    pub(super) fn set_sampling(
        &mut self,
        tenant: String,
        expect: &Policy,
        policy: Policy,
        from_unix_nano: u64,
        tail_due_unix_nano: Option<u64>,
    ) -> Result<Applied, Rejected> {
        check_text("tenant", &tenant)?;
        policy.validate().map_err(|error| Rejected::Invalid(error.field, error.reason))?;
        let known = self.sampling_policy(&tenant);
        if known == policy {
            let sampling = self.sampling.get_mut(&tenant).filter(|_| tail_due_unix_nano == Some(0));
            let ended = sampling.and_then(|sampling| sampling.tail_due_unix_nano.take());
            return Ok(if ended.is_some() { Applied::Done } else { Applied::Unchanged });
        }
        if known != *expect {
            return Err(conflict(&tenant));
        }
        let sampling = self.sampling.entry(tenant).or_default();
        match &policy.adaptive {
            Some(adaptive) if sampling.factors_of(adaptive.stage).is_some() => {
                adaptive.remove_unbudgeted(&mut sampling.factors);
            }
            _ => sampling.factors = Factors::default(),
        }
        sampling.tail_due_unix_nano = tail_due_unix_nano
            .or(sampling.tail_due_unix_nano)
            .filter(|due| *due > 0 && policy.tail.is_some());
        if sampling.policy.tail != policy.tail {
            sampling.tail_closure = None;
        }
        sampling.policy = policy;
        sampling.schedule(from_unix_nano);
        Ok(Applied::Done)
    }

    pub(super) fn adjust_sampling(
        &mut self,
        tenant: &str,
        expect_unix_nano: u64,
        factors: Factors,
        from_unix_nano: u64,
    ) -> Result<Applied, Rejected> {
        if !factors.is_valid() {
            let reason = "there are too many, or one is not between 0 and 1".to_owned();
            return Err(Rejected::Invalid("the sampling factors".to_owned(), reason));
        }
        let is_expected = |sampling: &&mut TenantSampling| {
            sampling.changed_unix_nano == expect_unix_nano && sampling.policy.adaptive.is_some()
        };
        let sampling = self.sampling.get_mut(tenant).filter(is_expected).ok_or_else(|| conflict(tenant))?;
        sampling.factors = factors;
        sampling.schedule(from_unix_nano);
        Ok(Applied::Done)
    }

    pub(super) fn close_tail_windows(&mut self, tenant: &str, until: Window) -> Result<Applied, Rejected> {
        let until_unix_nano = until.0.saturating_mul(Window::NANOS);
        if until_unix_nano <= self.closed_until(tenant, Signal::Traces) {
            return Ok(Applied::Unchanged);
        }
        let is_due = until_unix_nano <= self.tail_sampling_due(tenant).end;
        let sampling = self.sampling.get_mut(tenant).filter(|_| is_due).ok_or_else(|| conflict(tenant))?;
        let id = sampling.tail_closure.map_or(self.changed_at, |closure| closure.id);
        sampling.tail_closure = Some(TailClosure { id, until_unix_nano });
        Ok(Applied::Done)
    }

    pub(super) fn advance_tail_sampling(
        &mut self,
        tenant: &str,
        policy: &TailPolicy,
        time_unix_nano: Range<u64>,
        counts: TailCounts,
        closure_id: Option<u64>,
    ) -> Result<Applied, Rejected> {
        let due = self.tail_sampling_due(tenant);
        let sampling = self.sampling.get_mut(tenant).ok_or_else(|| conflict(tenant))?;
        if time_unix_nano.end <= due.start {
            return Ok(Applied::Unchanged);
        }
        let closure = sampling.tail_closure.filter(|closure| closure.until_unix_nano >= time_unix_nano.end);
        if sampling.policy.tail.as_ref() != Some(policy)
            || closure_id.is_some() && closure_id != closure.map(|closure| closure.id)
            || time_unix_nano.start != due.start
            || time_unix_nano.end > due.end
        {
            return Err(conflict(tenant));
        }
        sampling.tail_closure.take_if(|closure| closure.until_unix_nano <= time_unix_nano.end);
        sampling.tail_until_unix_nano = time_unix_nano.end;
        sampling.tail_counts += counts;
        Ok(Applied::Done)
    }

    pub(super) fn restore_tail_sampling(
        &mut self,
        tenant: String,
        until: Window,
    ) -> Result<Applied, Rejected> {
        check_text("tenant", &tenant)?;
        let until_unix_nano = until.0.saturating_mul(Window::NANOS);
        if until_unix_nano <= self.tail_sampling_due(&tenant).start {
            return Ok(Applied::Unchanged);
        }
        if until_unix_nano > self.time_unix_nano {
            let reason = "it is later than the cluster time".to_owned();
            return Err(Rejected::Invalid("the end of the sampled windows".to_owned(), reason));
        }
        self.sampling.entry(tenant).or_default().tail_until_unix_nano = until_unix_nano;
        Ok(Applied::Done)
    }
}

fn conflict(tenant: &str) -> Rejected {
    Rejected::Differs { what: format!("the sampling state of tenant {tenant}"), actual: None }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use oteld_env::Random;
    use oteld_types::ClusterId;
    use oteld_types::sampling::{AdaptivePolicy, Rates, Threshold};

    use super::*;
    use crate::command::Command;

    fn apply(state: &mut ClusterState, command: Command) -> Result<Applied, Rejected> {
        state.apply(state.changed_at + 1, command)
    }

    fn set(state: &mut ClusterState, policy: Policy, from_unix_nano: u64) {
        let expect = state.sampling_policy("t").into();
        let policy = policy.into();
        apply(
            state,
            Command::SetSampling {
                tenant: "t".into(),
                expect,
                policy,
                from_unix_nano,
                tail_due_unix_nano: None,
            },
        )
        .unwrap();
    }

    #[test]
    fn changed_tail_policy_applies_when_its_notice_ends_or_on_request() {
        let mut state = ClusterState { cluster: Some(ClusterId(1)), ..ClusterState::default() };
        let announce = |state: &mut ClusterState, hours: Option<u64>, due: u64| {
            let others = Rates { probability: 0.0, rules: Vec::new() };
            let tail =
                hours.map(|hours| TailPolicy { after_seconds: hours * 3600, slower_than_ms: None, others });
            let policy = Policy { tail, ..Policy::default() };
            state
                .set_sampling("t".into(), &state.sampling_policy("t"), policy, 0, Some(due * Window::NANOS))
                .unwrap();
        };
        let observe = |state: &ClusterState| {
            (state.notices().count(), state.tail_sampling_due("t").end / Window::NANOS)
        };
        state.advance_time(100 * Window::NANOS);
        announce(&mut state, Some(2), 102);
        state.advance_time(101 * Window::NANOS);
        assert_eq!(observe(&state), (1, 0));
        announce(&mut state, None, 103);
        assert_eq!(observe(&state), (0, 0));
        announce(&mut state, Some(20), 103);
        state.advance_time(103 * Window::NANOS);
        assert_eq!(observe(&state), (0, 93));
        announce(&mut state, Some(2), 105);
        assert_eq!(observe(&state), (1, 0));
        announce(&mut state, Some(2), 0);
        assert_eq!(observe(&state), (0, 102));
    }

    #[test]
    fn tail_sampling_raises_only_unsampled_floor_when_due() {
        let mut state = ClusterState { cluster: Some(ClusterId(1)), ..ClusterState::default() };
        state.settings.retention_seconds.insert(Signal::Traces, 100 * 7200);
        apply(&mut state, Command::AdvanceTime { unix_nano: 1000 * Window::NANOS }).unwrap();
        let tail = TailPolicy { after_seconds: 10 * 7200, slower_than_ms: None, others: Rates::uniform(0.5) };
        set(&mut state, Policy { tail: Some(tail.clone()), ..Policy::default() }, 1);
        let advance = |policy: &TailPolicy, start: u64, end: u64| Command::AdvanceTailSampling {
            tenant: "t".into(),
            policy: policy.clone(),
            time_unix_nano: start * Window::NANOS..end * Window::NANOS,
            counts: TailCounts { dropped_spans: 7, ..TailCounts::default() },
            closure: None,
        };
        let outdated = TailPolicy { slower_than_ms: Some(1), ..tail.clone() };
        for command in [advance(&tail, 0, 991), advance(&tail, 5, 990), advance(&outdated, 0, 990)] {
            assert!(apply(&mut state, command).is_err());
        }
        assert_eq!(apply(&mut state, advance(&tail, 0, 990)), Ok(Applied::Done));
        assert_eq!(apply(&mut state, advance(&tail, 0, 990)), Ok(Applied::Unchanged));
        assert_eq!(state.sampling["t"].tail_counts.dropped_spans, 7);

        let floors = |state: &ClusterState| {
            let floors = state.storage_floors(Signal::Traces).into_iter();
            Vec::from_iter(floors.map(|(tenant, floor)| format!("{tenant} {}", floor / Window::NANOS)))
        };
        set(&mut state, Policy::default(), 2);
        assert_eq!(floors(&state), ["t 990", "t/sampled 900"]);
        assert_eq!(state.floor("t", Signal::Traces), 900 * Window::NANOS);
        apply(&mut state, Command::AdvanceTime { unix_nano: 1095 * Window::NANOS }).unwrap();
        assert_eq!(floors(&state), [""; 0], "retention has passed the sampled spans");
    }

    /// Two fronts sample the first window in steps, while spans arrive and an operator turns the policy off and on.
    #[test]
    fn acknowledged_spans_are_among_those_that_tail_sampling_has_read() {
        let tail = TailPolicy { after_seconds: 7200, slower_than_ms: None, others: Rates::uniform(1.0) };
        let mut sampled_runs = 0;
        for seed in 0..2000 {
            let random = Random::from_seed(seed);
            let mut state = ClusterState { cluster: Some(ClusterId(1)), ..ClusterState::default() };
            state.advance_time(100 * Window::NANOS);
            let mut acknowledged = BTreeSet::new();
            let mut reads: [Option<(u64, BTreeSet<u64>)>; 2] = [None, None];
            for step in 0..40 {
                let read = &mut reads[random.in_range(0..2) as usize];
                match random.in_range(0..5) {
                    0 => {
                        let tail = state.sampling_policy("t").tail.xor(Some(tail.clone()));
                        set(&mut state, Policy { tail, ..Policy::default() }, step);
                    }
                    1 => {
                        _ = apply(
                            &mut state,
                            Command::CloseTailWindows { tenant: "t".into(), until: Window(1) },
                        )
                    }
                    2 => acknowledged.extend((state.closed_until("t", Signal::Traces) == 0).then_some(step)),
                    3 => {
                        let closure = state.sampling.get("t").and_then(|sampling| sampling.tail_closure);
                        *read = closure.map(|closure| (closure.id, acknowledged.clone()));
                    }
                    _ => {
                        let Some((id, spans)) = read.take() else { continue };
                        let advance = Command::AdvanceTailSampling {
                            tenant: "t".into(),
                            policy: tail.clone(),
                            time_unix_nano: 0..Window::NANOS,
                            counts: TailCounts::default(),
                            closure: Some(id),
                        };
                        if apply(&mut state, advance) == Ok(Applied::Done) {
                            assert_eq!(spans, acknowledged, "seed {seed}");
                            sampled_runs += 1;
                        }
                    }
                }
            }
        }
        assert!(sampled_runs > 100, "{sampled_runs}");
    }

    #[test]
    fn an_adjustment_applies_once_and_ends_with_its_policy() {
        let mut state = ClusterState { cluster: Some(ClusterId(1)), ..ClusterState::default() };
        let fixed = Policy { head: Some(Rates::uniform(0.5)), ..Policy::default() };
        let budgets = |traces_per_second, each_service| {
            let adaptive = AdaptivePolicy {
                traces_per_second,
                each_service,
                ..AdaptivePolicy::new(AdaptiveStage::Head)
            };
            Policy { adaptive: Some(adaptive), ..fixed.clone() }
        };
        set(&mut state, budgets(Some(5), Some(1)), 10);
        let adjust = Command::AdjustSampling {
            tenant: "t".into(),
            expect_unix_nano: 10,
            factors: Factors { tenant: 0.5, services: [("a".to_owned(), 0.25)].into() },
            from_unix_nano: 20,
        };
        assert_eq!(apply(&mut state, adjust.clone()), Ok(Applied::Done));
        assert!(apply(&mut state, adjust).is_err());
        set(&mut state, budgets(Some(5), None), 25);
        set(&mut state, fixed.clone(), 30);
        set(&mut state, budgets(Some(5), None), 40);
        let thresholds = [10, 20, 25, 30, 40].map(|time| state.sampling["t"].head.threshold(time, "a", "x"));
        assert_eq!(thresholds, [0.5, 0.125, 0.25, 0.5, 0.5].map(Threshold::of));
    }
}
