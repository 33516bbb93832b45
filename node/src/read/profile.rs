//! Collects the profile of one HTTP request across its stages and leaf calls.
//!
//! The recorder is task-local, so that handlers need not pass it on. Timers record when they are dropped,
//! which covers failed and cancelled queries.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use oteld_api::profile::{LeafCall, QueryProfile, StageTime};
use oteld_env::{Stage, Stages};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::parameters::ParameterList;

/// Maximum number of leaf calls that a profile lists individually.
const LEAF_CALLS_MAX: usize = 256;

/// Maximum number of form parameters retained for the slow query log.
const FORM_PARAMETERS_MAX: usize = 32;

/// Maximum length of a client-supplied text in the slow query log.
const TEXT_CHARS_MAX: usize = 1024;

tokio::task_local! {
    static RECORDER: Recorder;
}

/// The profile of a running request. Clones share their state.
#[derive(Clone, Default)]
pub(super) struct Recorder(Arc<Mutex<Recording>>);

#[derive(Default)]
pub(super) struct Recording {
    pub(super) profile: QueryProfile,
    /// The truncated parameters from the request body.
    pub(super) form: Vec<(String, String)>,
}

impl Recorder {
    /// Runs `work` with this recorder as the current recorder.
    pub(super) fn scope<F: Future>(&self, work: F) -> impl Future<Output = F::Output> {
        RECORDER.scope(self.clone(), work)
    }

    /// Returns the current request's recorder. Outside a request, as in a live tail, records are discarded.
    fn current() -> Recorder {
        RECORDER.try_with(Recorder::clone).unwrap_or_default()
    }

    pub(super) fn lock(&self) -> parking_lot::MutexGuard<'_, Recording> {
        self.0.lock()
    }
}

/// Records the parameters in the request body, which middleware cannot read without consuming the body.
pub(super) fn record_form(parameters: &ParameterList) {
    let pairs = parameters.form_pairs().take(FORM_PARAMETERS_MAX);
    Recorder::current().lock().form = pairs.map(|(name, value)| (truncate(name), truncate(value))).collect();
}

/// Records the reasons why a result may be partial.
pub(super) fn record_warnings(warnings: &[String]) {
    Recorder::current().lock().profile.warnings.extend_from_slice(warnings);
}

/// Discards the warnings of the current request, which starts again.
pub(super) fn clear_warnings() {
    Recorder::current().lock().profile.warnings.clear();
}

/// Returns the distinct reasons why the result of the current request may be partial.
pub(super) fn recorded_warnings() -> Vec<String> {
    let recorder = Recorder::current();
    let distinct = BTreeSet::from_iter(recorder.lock().profile.warnings.clone());
    Vec::from_iter(distinct)
}

/// Runs `work` and discards the warnings that it records. The caller must not use a partial result of `work`, and the
/// request must run nothing else meanwhile.
pub(super) async fn without_warnings<F: Future>(work: F) -> F::Output {
    let recorder = Recorder::current();
    let count = recorder.lock().profile.warnings.len();
    let output = work.await;
    recorder.lock().profile.warnings.truncate(count);
    output
}

/// Shortens `text` to [`TEXT_CHARS_MAX`] characters and an ellipsis.
pub(super) fn truncate(text: &str) -> String {
    match text.char_indices().nth(TEXT_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// Returns a guard that measures `stage` for both the node's histograms and the current request's profile.
#[must_use = "it records when it is dropped"]
pub(super) fn time_stage(stages: &Stages, stage: Stage) -> impl Send {
    (stages.time(stage), StageTimer::start(stage.name()))
}

/// Adds its lifetime to a stage of the current request.
pub(super) struct StageTimer {
    recorder: Recorder,
    name: &'static str,
    started: Instant,
}

impl StageTimer {
    pub(super) fn start(name: &'static str) -> Self {
        StageTimer { recorder: Recorder::current(), name, started: Instant::now() }
    }
}

impl Drop for StageTimer {
    fn drop(&mut self) {
        let time = StageTime::new(self.name, self.started.elapsed());
        let stages = &mut self.recorder.lock().profile.stages;
        match stages.iter_mut().find(|stage| stage.name == self.name) {
            Some(stage) => stage.elapsed_us += time.elapsed_us,
            None => stages.push(time),
        }
    }
}

/// Adds a leaf call to the current request's profile when dropped.
pub(super) struct LeafTimer {
    recorder: Recorder,
    /// The call's index in [`QueryProfile::leaves`]; out of bounds if the list was full.
    slot: usize,
    call: LeafCall,
    started: Instant,
}

impl LeafTimer {
    pub(super) fn start(node: String, shards: usize) -> Self {
        let recorder = Recorder::current();
        let mut recording = recorder.lock();
        let slot = recording.profile.leaves.len();
        if slot < LEAF_CALLS_MAX {
            recording.profile.leaves.push(LeafCall::default());
        }
        drop(recording);
        let error = Some("cancelled before the node finished".to_owned());
        let call = LeafCall { node, shards: shards as u64, error, ..LeafCall::default() };
        LeafTimer { recorder, slot, call, started: Instant::now() }
    }

    /// Stores the storage node's latest report. An absent or unreadable report never fails the query.
    pub(super) fn report(&mut self, serialized: &[u8]) {
        if let Ok(profile) = rmp_serde::from_slice(serialized) {
            self.call.profile = Some(profile);
        }
    }

    /// Returns the time that the storage node has reported for `stage`; `None` if it has not reached that stage.
    pub(super) fn stage_time(&self, stage: &str) -> Option<Duration> {
        let time = self.call.profile.as_ref()?.stages.iter().find(|time| time.name == stage)?;
        Some(Duration::from_micros(time.elapsed_us))
    }

    pub(super) fn finish(mut self, error: Option<String>) {
        self.call.error = error;
    }
}

impl Drop for LeafTimer {
    fn drop(&mut self) {
        self.call.elapsed_us = self.started.elapsed().as_micros() as u64;
        let profile = &mut self.recorder.lock().profile;
        if let Some(leaf) = &self.call.profile {
            profile.totals.merge(&leaf.counters);
        }
        match profile.leaves.get_mut(self.slot) {
            Some(slot) => *slot = std::mem::take(&mut self.call),
            None => profile.leaves_omitted += 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn totals_cover_all_calls_to_nodes_of_any_version() {
        let newer = serde_json::json!({ "counters": { "pages": 2, "unknown": 1 }, "unknown": [] });
        let newer = rmp_serde::to_vec_named(&newer).unwrap();
        let recorder = Recorder::default();
        let calls = async {
            LeafTimer::start("older".into(), 1).report(&[]);
            (0..LEAF_CALLS_MAX).for_each(|_| LeafTimer::start("newer".into(), 1).report(&newer));
        };
        recorder.scope(calls).await;
        let profile = &recorder.lock().profile;
        assert_eq!(profile.leaves[0].profile, None);
        assert_eq!((profile.totals.pages, profile.leaves_omitted), (2 * LEAF_CALLS_MAX as u64, 1));
    }

    #[tokio::test]
    async fn warnings_of_unused_results_are_discarded() {
        let request = async {
            record_warnings(&["used".to_owned(), "used".to_owned()]);
            without_warnings(async { record_warnings(&["unused".to_owned()]) }).await;
            recorded_warnings()
        };
        assert_eq!(Recorder::default().scope(request).await, ["used"]);
    }
}
