//! Revises a group after its rows have changed, as often as its share of the CPU allows (`docs/design/alerts.md`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use oteld_cluster::state::Feature;
use oteld_columnar::model::Signal;
use oteld_query::QueryError;
use oteld_rules::{Backend, Group, LATENESS_MS_MAX, Language, REVISION_PAUSE_MS_MAX, Reviser, Revision};
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep};

use super::Ruler;
use super::backend::GroupBackend;
use super::catalog::GroupId;
use super::scheduler::Work;
use super::states::Snapshot;
use crate::read::execute::change_feed::ChangeFeed;

/// It is also the unit of the revision numbers of samples, so each revision of a step gets a greater one.
pub(super) const PAUSE_MIN: Duration = Duration::from_secs(5);
/// Revisions that are not prompt wait for this many evaluations. One costs about as much as two of those.
const PAUSE_INTERVALS: i64 = 15;
/// Revisions are prompt while those of all groups take less than this share of a core, as with a few dozen rules.
const CORE_SHARE: f64 = 0.005;
/// The most of that share that a front saves up.
const CREDIT_MAX: Duration = Duration::from_secs(10);
/// A late alert fires for this many intervals beyond the next revision, which may extend it.
const HOLD_INTERVALS: i64 = 3;
/// Alertmanager drops an alert that ends within its `group_wait`.
const HOLD_MS_MIN: i64 = 60_000;

/// The time that a front may spend on prompt revisions: a token bucket.
pub(super) struct Credit {
    left: Duration,
    updated: Instant,
}

impl Credit {
    pub(super) fn new() -> Self {
        Credit { left: CREDIT_MAX, updated: Instant::now() }
    }

    /// Returns the pause after a revision that took `cost`, of a group with this interval.
    fn pause_after(&mut self, cost: Duration, interval_ms: i64) -> Duration {
        let elapsed = std::mem::replace(&mut self.updated, Instant::now()).elapsed();
        self.left = CREDIT_MAX.min(self.left + elapsed.mul_f64(CORE_SHARE));
        let is_covered = cost <= self.left;
        self.left = self.left.saturating_sub(cost);
        if is_covered {
            return PAUSE_MIN;
        }
        Duration::from_millis(REVISION_PAUSE_MS_MAX.min(PAUSE_INTERVALS * interval_ms) as u64).max(PAUSE_MIN)
    }
}

pub(super) struct RevisionTask {
    ruler: Arc<Ruler>,
    id: GroupId,
    reviser: Reviser<GroupBackend>,
    feeds: BTreeMap<Signal, ChangeFeed>,
}

impl RevisionTask {
    pub(super) fn new(ruler: Arc<Ruler>, id: GroupId) -> Self {
        let backend = GroupBackend::new(ruler.clone(), id.clone(), Work::Revision);
        let reviser = Reviser::new(backend, ruler.external.clone(), ruler.config.interval.as_millis() as i64);
        RevisionTask { ruler, id, reviser, feeds: BTreeMap::new() }
    }

    /// Runs forever. Evaluations hold `turn` while they compute the next state.
    pub(super) async fn run(mut self, definition: watch::Receiver<Arc<Group>>, turn: &Mutex<()>) {
        let ruler = self.ruler.clone();
        let mut pause = PAUSE_MIN;
        let mut renewal = None;
        loop {
            sleep(pause).await;
            let group = definition.borrow().clone();
            let Some(snapshot) = self.own_snapshot() else { continue };
            // The evaluations report an outage.
            if self.read_changes(&group).await.is_err() {
                continue;
            }
            let _pin = ruler.local.view.pin_tombstones();
            let schedule = ruler.schedule(&self.id, &group);
            let revision =
                self.reviser.revise(&group, &snapshot.state, schedule, ruler.offset_ms(&group)).await;

            let interval_ms = ruler.interval_ms(&group);
            pause = ruler
                .revision_credit
                .lock()
                .pause_after(self.reviser.backend().take_busy_time(), interval_ms);
            pause = shortened(pause, renewal);
            let grace = Duration::from_millis(HOLD_MS_MIN.max(HOLD_INTERVALS * interval_ms) as u64);
            let _turn = turn.lock().await;
            if self.apply(revision, (pause + grace).as_millis() as i64) {
                renewal = Some(Instant::now() + pause + grace * 2 / 3);
            }
        }
    }

    /// Returns the state of the group if this front may revise it.
    fn own_snapshot(&self) -> Option<Arc<Snapshot>> {
        let ruler = &self.ruler;
        let is_enabled = !self.id.is_built_in() && ruler.local.view.state().supports(Feature::AlertGuarantee);
        let snapshot = ruler.states.borrow().get(&self.id);
        snapshot.filter(|snapshot| is_enabled && snapshot.is_own && ruler.owns(&self.id))
    }

    async fn read_changes(&mut self, group: &Group) -> Result<(), QueryError> {
        let since_ms = self.ruler.now_ms() - self.ruler.offset_ms(group) - LATENESS_MS_MAX;
        let since_unix_nano = since_ms.max(0) as u64 * 1_000_000;
        for signal in BTreeSet::from_iter(group.rules.iter().flat_map(|rule| signals_of(rule.language))) {
            let feed = self.feeds.entry(*signal).or_insert_with(|| ChangeFeed::new(*signal));
            let backend = self.reviser.backend();
            let view = backend.view(&group.source_tenants);
            let changed =
                backend.run(feed.poll(&self.ruler.data.read, &view, since_unix_nano..u64::MAX)).await?;
            let Some(first_unix_nano) = changed.iter().map(|range| range.start).min() else { continue };
            for (key, rule) in group.keyed_rules() {
                if signals_of(rule.language).contains(signal) && !oteld_env::mutant("rules-ignore-late-rows")
                {
                    self.reviser.invalidate(key, (first_unix_nano / 1_000_000) as i64);
                }
            }
        }
        Ok(())
    }

    /// Returns whether the state has changed. If another front has taken the group meanwhile, it finds the same alerts.
    fn apply(&self, revision: Revision, hold_ms: i64) -> bool {
        let Some(mut snapshot) = self.own_snapshot().map(Arc::unwrap_or_clone) else { return false };
        let now_ms = self.ruler.now_ms();
        let reserve =
            |held_bytes, wanted_bytes| self.reviser.backend().reserve_alerts(held_bytes, wanted_bytes);
        let has_changed = snapshot.state.apply(revision, now_ms..now_ms + hold_ms, reserve);
        if has_changed {
            self.ruler.store_state(snapshot);
        }
        has_changed
    }
}

/// Ends a pause at the time of `renewal`, unless that has passed. A late alert would resolve if its hold ended before the next
/// revision, although its sender is merely still late.
fn shortened(pause: Duration, renewal: Option<Instant>) -> Duration {
    let left = renewal.map(|time| time.saturating_duration_since(Instant::now()));
    left.filter(|left| !left.is_zero()).map_or(pause, |left| pause.min(left).max(PAUSE_MIN))
}

/// Returns the signals that an expression can read. A semi-join reads the other kind of records.
pub(super) fn signals_of(language: Language) -> &'static [Signal] {
    match language {
        Language::PromQl => &[Signal::Metrics],
        Language::LogQl | Language::TraceQl => &[Signal::Logs, Signal::Traces],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn revisions_are_prompt_until_they_exhaust_the_credit() {
        let mut credit = Credit::new();
        let mut seconds =
            |cost_ms, interval_ms| credit.pause_after(Duration::from_millis(cost_ms), interval_ms).as_secs();
        assert_eq!([seconds(9990, 20_000), seconds(30, 20_000), seconds(30, 300_000)], [5, 300, 900]);
        sleep(Duration::from_secs(7)).await;
        assert_eq!([seconds(30, 20_000), seconds(30, 20_000)], [5, 300]);
    }

    #[tokio::test(start_paused = true)]
    async fn revision_precedes_the_end_of_a_hold_only_once() {
        let [long, left] = [900, 120].map(Duration::from_secs);
        let renewal = Some(Instant::now() + left);
        assert_eq!([shortened(PAUSE_MIN, renewal), shortened(long, renewal)], [PAUSE_MIN, left]);
        sleep(left).await;
        assert_eq!([shortened(long, renewal), shortened(long, None)], [long, long]);
    }
}
