//! Runs one task per rule group, which evaluates the group while this front owns it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use oteld_api::rules::CONSOLE_FILE_PREFIX;
use oteld_rules::{Evaluator, Group, GroupState, Schedule, incomplete_metrics};
use tokio::sync::{Mutex, watch};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::Ruler;
use super::backend::GroupBackend;
use super::catalog::{Catalog, GroupId};
use super::revisions::RevisionTask;
use super::scheduler::Work;
use super::states::Snapshot;

/// Bounds the delay after a step of the wall clock.
const SLEEP_MS_MAX: i64 = 60_000;
/// The longest wait for an evaluation time after the start. Firing alerts must be resent before they expire.
const STARTUP_DELAY_MS_MAX: i64 = 60_000;
/// If catching up takes longer, the group skips to its latest evaluation.
const CATCH_UP_TIMEOUT_MS: i64 = 30_000;

impl Ruler {
    /// Follows the rules in the metadata. The task of a group ends when the group is deleted or `stop` is cancelled.
    pub(super) async fn run_groups(self: &Arc<Self>, stop: &CancellationToken) {
        let mut changes = self.local.view.changes();
        let mut tasks = BTreeMap::<GroupId, watch::Sender<Arc<Group>>>::new();
        loop {
            let metadata = changes.borrow_and_update().clone();
            let previous = self.catalog();
            let changed_at = metadata.changed_at;
            if !previous.is_of(&metadata) {
                let interval_ms = self.config.interval.as_millis() as i64;
                let catalog =
                    Arc::new(self.env.tasks.blocking(move || Catalog::decode(&metadata, interval_ms)).await);
                self.states.send_modify(|table| table.retain(&previous, self.now_ms()));
                self.catalog.send_replace(catalog.clone());
                if catalog.erasure_id != previous.erasure_id {
                    self.states.send_modify(|table| table.erase(&catalog));
                    self.erase_ledgers(&catalog);
                }
                self.idle_times.lock().retain(&catalog);
                tasks.retain(|id, _| catalog.groups.contains_key(id));
                for (id, group) in &catalog.groups {
                    let task = tasks.entry(id.clone()).or_insert_with(|| {
                        let (sender, definition) = watch::channel(group.clone());
                        let task = GroupTask { ruler: self.clone(), id: id.clone(), evaluator: None };
                        self.env.tasks.spawn(stop.clone().run_until_cancelled_owned(task.run(definition)));
                        sender
                    });
                    task.send_replace(group.clone());
                }
            }
            self.catalog_index.send_replace(changed_at);
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Merges the state of a group into the table, without the alerts that have erased text.
    pub(super) fn store_state(&self, mut snapshot: Snapshot) {
        self.states.send_modify(|table| {
            // A catalog that was read before the lock could miss an erasure that the table has already applied.
            if let Some(erasures) = self.catalog().erasures.get(&snapshot.id.tenant) {
                snapshot.state.erase(erasures);
            }
            table.merge(snapshot, self.now_ms());
        });
    }

    pub(super) fn interval_ms(&self, group: &Group) -> i64 {
        group.interval_ms.unwrap_or(self.config.interval.as_millis() as i64)
    }

    /// Returns how far the query time of a group lags behind its evaluation time.
    pub(super) fn offset_ms(&self, group: &Group) -> i64 {
        group.query_offset_ms.unwrap_or(self.config.query_offset.as_millis() as i64)
    }

    pub(super) fn schedule(&self, id: &GroupId, group: &Group) -> Schedule {
        Schedule::new(self.interval_ms(group), id.stable_hash())
    }

    fn incomplete_metrics(&self, tenant: &str) -> BTreeSet<String> {
        let catalog = self.catalog();
        let table = self.states.borrow();
        if !table.has_outage(tenant) {
            return BTreeSet::new();
        }
        let evaluated = Vec::from_iter(
            catalog.of_tenant(tenant).filter_map(|(id, group)| Some((&**group, table.get(id)?))),
        );
        drop(table);
        incomplete_metrics(&Vec::from_iter(
            evaluated.iter().map(|(group, snapshot)| (*group, &snapshot.state)),
        ))
    }
}

struct GroupTask {
    ruler: Arc<Ruler>,
    id: GroupId,
    /// Set while this front is the one that evaluated the group last.
    evaluator: Option<Evaluator<GroupBackend>>,
}

impl GroupTask {
    async fn run(mut self, definition: watch::Receiver<Arc<Group>>) {
        let ruler = self.ruler.clone();
        // An evaluation during startup would fail, and delay the first result by an interval.
        if ruler.local.readiness.clone().wait_for(Result::is_ok).await.is_err() {
            return;
        }
        let turn = Mutex::new(());
        let revisions = RevisionTask::new(ruler.clone(), self.id.clone()).run(definition.clone(), &turn);
        tokio::select! {
            biased;
            () = self.evaluate_until_deleted(definition.clone(), &turn) => {}
            () = Box::pin(revisions) => {}
        }
        if let Some(mut evaluator) = self.evaluator {
            // The operator may be about to load the same rules under another name.
            let deleted_ms = ruler.now_ms();
            let interval_ms = ruler.interval_ms(&definition.borrow());
            sleep(Duration::from_millis(2 * interval_ms as u64)).await;
            let _pin = ruler.local.view.pin_tombstones();
            if let Some(erasures) = ruler.catalog().erasures.get(&self.id.tenant) {
                evaluator.erase(erasures);
            }
            Box::pin(evaluator.close(deleted_ms)).await;
        }
    }

    async fn evaluate_until_deleted(
        &mut self,
        mut definition: watch::Receiver<Arc<Group>>,
        turn: &Mutex<()>,
    ) {
        let ruler = self.ruler.clone();
        let mut assignment = ruler.ownership.changes();
        while definition.has_changed().is_ok() {
            let group = definition.borrow_and_update().clone();
            let turn = turn.lock().await;
            let now_ms = ruler.now_ms();
            let schedule = ruler.schedule(&self.id, &group);
            let previous = ruler.states.borrow().get(&self.id);
            self.evaluator.take_if(|_| previous.as_ref().is_none_or(|previous| !previous.is_own));
            if ruler.owns(&self.id) {
                Box::pin(self.evaluate_due(&group, schedule, previous, now_ms)).await;
            }
            drop(turn);
            tokio::select! {
                biased;
                _ = definition.changed() => {}
                _ = assignment.changed() => {}
                () = sleep_ms(schedule.next_start(now_ms) - ruler.now_ms()) => {}
            }
        }
    }

    /// Evaluates the group if its time has come. After a takeover, it also makes up for the missed evaluations, and
    /// publishes only the last result, so that no outdated resolution is sent.
    async fn evaluate_due(
        &mut self,
        group: &Group,
        schedule: Schedule,
        previous: Option<Arc<Snapshot>>,
        now_ms: i64,
    ) {
        let ruler = &self.ruler;
        let id = &self.id;
        let last_ms = previous.as_ref().filter(|of| of.is_plausible(now_ms)).map(|of| of.state.time_ms);
        let is_takeover = self.evaluator.is_none();
        let mut due = schedule.due(last_ms, now_ms, is_takeover);
        if previous.is_none() && schedule.next(now_ms) - ruler.started_at_ms <= STARTUP_DELAY_MS_MAX {
            // If no front has a state, the cluster may have been down, and lack the data of that time.
            due.retain(|time_ms| *time_ms >= ruler.started_at_ms);
        }
        if due.is_empty() {
            return;
        }
        let evaluator = self.evaluator.get_or_insert_with(|| {
            let work = if id.file.starts_with(CONSOLE_FILE_PREFIX) { Work::Console } else { Work::Files };
            let backend = GroupBackend::new(ruler.clone(), id.clone(), work);
            Evaluator::new(backend, ruler.external.clone(), ruler.config.query_offset.as_millis() as i64)
        });
        let _pin = ruler.local.view.pin_tombstones();
        let previous = previous.unwrap_or_default();
        let incomplete = ruler.incomplete_metrics(&id.tenant);
        let mut state = previous.state.clone();
        if let Some(erasures) = ruler.catalog().erasures.get(&id.tenant) {
            state.erase(erasures);
            evaluator.erase(erasures);
        }
        let mut missed = last_ms.map_or(1, |last_ms| schedule.count(last_ms, now_ms));
        while !due.is_empty() {
            state = evaluator.evaluate(group, state, due.remove(0), &incomplete).await;
            if is_takeover && let Some(last_ms) = last_ms {
                state.hold_late_alerts(last_ms, ruler.now_ms());
            }
            if !id.is_health() {
                ruler.counters.count_evaluation(&state);
            }
            missed -= 1;
            if ruler.now_ms() - now_ms > CATCH_UP_TIMEOUT_MS {
                due = Vec::from_iter(due.pop());
            }
        }
        ruler.counters.missed_iterations.fetch_add(missed, Relaxed);
        log_health(id, group, &previous.state, &state);
        let snapshot = Snapshot {
            id: id.clone(),
            evaluator: ruler.local.name.clone(),
            state,
            is_own: true,
            ..Snapshot::default()
        };
        ruler.store_state(snapshot);
    }
}

async fn sleep_ms(duration_ms: i64) {
    sleep(Duration::from_millis(duration_ms.clamp(0, SLEEP_MS_MAX) as u64)).await;
}

/// Logs when more rules of a group fail than before, and when none fails any longer.
fn log_health(id: &GroupId, group: &Group, before: &GroupState, after: &GroupState) {
    let GroupId { tenant, file, .. } = id;
    let [failed_before, failed] = [before, after].map(GroupState::failures);
    if failed > failed_before
        && let Some((rule, error)) =
            group.keyed_rules().find_map(|(key, rule)| Some((&rule.name, after.rules[&key].failure()?)))
    {
        warn!(
            tenant,
            file,
            group = group.name,
            failed,
            rule,
            error,
            "cannot evaluate rules; see `otelctl rules list`"
        );
    } else if failed == 0 && failed_before > 0 {
        info!(tenant, file, group = group.name, "the rules of the group succeed again");
    }
}
