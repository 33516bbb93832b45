//! Finds the episodes of an alerting rule that its evaluations have missed.
//!
//! `ALERTS` has those that were announced. A late episode is added to it only by a later revision, which finds its alert in the
//! state of the rule, so a front that stops in between repeats the message instead of losing it.

use std::collections::{BTreeMap, BTreeSet};

use oteld_query::QueryError;
use oteld_query::promql::{Labels, MatrixSeries, Sample, Timeline, is_stale};

use super::{History, Pass, RuleRevision, chunks, equal, samples_of, times};
use crate::expand::Expander;
use crate::group::Rule;
use crate::series::{self, stale_marker};
use crate::state::{Alert, AlertState, RuleState};

/// Consecutive steps at which the expression returns a series.
#[derive(Clone, Debug)]
struct Run {
    first_ms: i64,
    last_ms: i64,
    last_sample: Sample,
}

/// A run of a series whose end `ALERTS` lacks.
struct Episode {
    series: Labels,
    /// The labels of the alert.
    labels: Labels,
    run: Run,
}

impl Run {
    /// Returns the steps at which the alert fires; none if it is only pending.
    fn firing(&self, rule: &Rule, step_ms: i64) -> Timeline {
        let start_ms = self.first_ms + (rule.for_ms + step_ms - 1) / step_ms * step_ms;
        Timeline { start_ms, end_ms: self.last_ms, step_ms }
    }
}

impl<B: History> Pass<'_, B> {
    /// Returns the alerts to announce, and adds those that were announced to the history.
    pub(super) async fn find_episodes(
        &mut self,
        rule: &Rule,
        state: &RuleState,
    ) -> Result<RuleRevision, QueryError> {
        let Timeline { start_ms, end_ms, step_ms } = self.steps;
        let (mut episodes, mut errors) = self.missed_episodes(rule, state, self.steps).await?;
        // Earlier steps can have made an alert pending.
        if rule.for_ms > 0 && episodes.iter().any(|episode| episode.run.first_ms == start_ms) {
            let steps = self.schedule.steps(self.floor_ms.max(start_ms - rule.for_ms - step_ms), end_ms);
            (episodes, errors) = self.missed_episodes(rule, state, steps).await?;
        }

        let offset_ms = self.tick.offset_ms();
        let mut history = Vec::new();
        let mut late = BTreeMap::<Labels, Vec<Episode>>::new();
        for episode in episodes {
            let firing = episode.run.firing(rule, step_ms);
            if firing.steps() == 0 {
                continue;
            }
            let announced = state.alerts.get(&episode.labels).and_then(|alert| alert.late_ms.as_ref());
            let settled_ms = match announced {
                _ if self.backend.was_silenced(&episode.labels, firing.start_ms..=firing.end_ms) => {
                    firing.end_ms
                }
                Some(announced) if announced.start - offset_ms <= firing.end_ms => {
                    firing.end_ms.min(announced.end - offset_ms)
                }
                _ => i64::MIN,
            };
            if settled_ms >= firing.start_ms {
                history.extend(self.history(&episode, Timeline { end_ms: settled_ms, ..firing }));
            }
            if settled_ms < firing.end_ms {
                late.entry(episode.labels.clone()).or_default().push(episode);
            }
        }
        if !history.is_empty() {
            self.backend.correct(history).await?;
        }
        let late_from_ms =
            late.values().flatten().map(|episode| episode.run.firing(rule, step_ms).start_ms).min();
        Ok(RuleRevision { late: self.late_alerts(rule, late).await?, late_from_ms, errors })
    }

    /// Returns the runs that end within the steps of this pass without a firing alert, and the errors of steps.
    async fn missed_episodes(
        &mut self,
        rule: &Rule,
        state: &RuleState,
        steps: Timeline,
    ) -> Result<(Vec<Episode>, BTreeMap<i64, String>), QueryError> {
        let step_ms = steps.step_ms;
        let mut runs = BTreeMap::new();
        let mut errors = BTreeMap::new();
        for steps in chunks(steps) {
            let results = self.evaluate(rule, steps).await?;
            errors.extend(results.errors);
            if !results.series.is_empty() {
                runs = self.backend.compute(move || extend_runs(runs, &results.series, step_ms)).await;
            }
        }
        let offset_ms = self.tick.offset_ms();
        let runs = runs
            .into_iter()
            .flat_map(|(series, runs)| runs.into_iter().map(move |run| (series.clone(), run)));
        let runs = Vec::from_iter(runs.filter(|(_, run)| {
            run.last_ms >= self.steps.start_ms && !is_in_storm(state, run.last_ms + offset_ms, step_ms)
        }));
        if runs.is_empty() {
            return Ok((Vec::new(), errors));
        }

        let samples = runs.iter().map(|(series, run)| (series.clone(), run.last_sample.clone()));
        let labels = self.expander(rule).labels(samples.collect()).await?;
        let episodes =
            runs.into_iter().zip(labels).map(|((series, run), labels)| Episode { series, labels, run });
        let mut episodes =
            Vec::from_iter(episodes.filter(|of| !fired_in(state, &of.labels, of.run.last_ms + offset_ms)));
        if episodes.is_empty() {
            return Ok((episodes, errors));
        }

        let fired = self.fired_times(rule).await?;
        let is_missed = |Episode { labels, run, .. }: &Episode| {
            // Rows that are a moment late shift an episode by a step. A late alert needs every step, or it would resolve.
            let late_ms = state.alerts.get(labels).and_then(|alert| alert.late_ms.as_ref());
            let is_late = late_ms.is_some_and(|late_ms| late_ms.start <= run.last_ms + offset_ms);
            let slack_ms = if is_late { 0 } else { step_ms };
            let near = run.last_ms - slack_ms..=run.last_ms + slack_ms;
            // `ALERTS` overwrites this label, which the alerts of a rule on `ALERTS` have.
            let times = fired.get(&labels.without(&["alertstate"]));
            let is_stored = times.is_some_and(|times| times.range(near).next().is_some());
            // All fronts may have stopped after writing `ALERTS`, and before saving the episode (PROTOCOL, N1).
            let last_ms = run.last_ms + offset_ms;
            let is_lost = Some(last_ms) < state.started_at_ms && self.backend.is_forgotten(labels, last_ms);
            is_lost || !is_stored
        };
        episodes.retain(is_missed);
        Ok((episodes, errors))
    }

    /// Returns the query times at which each alert of a rule has fired, according to `ALERTS`.
    async fn fired_times(&self, rule: &Rule) -> Result<BTreeMap<Labels, BTreeSet<i64>>, QueryError> {
        let Timeline { start_ms, end_ms, step_ms } = self.steps;
        let matchers = [("__name__", series::ALERTS), ("alertname", &rule.name), ("alertstate", "firing")];
        let matchers = matchers.map(|(name, value)| equal(name, value)).into();
        let stored = self.backend.samples(matchers, start_ms - step_ms..=end_ms + step_ms).await?;
        let times = |MatrixSeries { labels, samples, .. }| {
            let times =
                samples.into_iter().filter(|(_, value)| !is_stale(*value)).map(|(time_ms, _)| time_ms);
            (labels.without(&["__name__", "alertstate"]), times.collect())
        };
        Ok(self.backend.compute(move || stored.into_iter().map(times).collect()).await)
    }

    /// Returns the samples of an episode at the steps at which it was `firing`.
    fn history(&self, Episode { labels, run, .. }: &Episode, firing: Timeline) -> Vec<(Labels, i64, Sample)> {
        let active_at_ms = run.first_ms + self.tick.offset_ms();
        let has_ended = firing.end_ms == run.last_ms && run.last_ms < self.steps.end_ms;
        let mut samples = Vec::new();
        for (series, sample) in series::of_alert(labels, AlertState::Firing, active_at_ms) {
            samples.extend(times(firing).map(|time_ms| (series.clone(), time_ms, sample.clone())));
            samples.extend(has_ended.then(|| (series, run.last_ms + firing.step_ms - 1, stale_marker())));
        }
        samples
    }

    /// Returns one alert for all episodes with the same labels. It has the annotations of the last.
    async fn late_alerts(
        &self,
        rule: &Rule,
        late: BTreeMap<Labels, Vec<Episode>>,
    ) -> Result<BTreeMap<Labels, Alert>, QueryError> {
        let last = late.values().filter_map(|episodes| episodes.iter().max_by_key(|of| of.run.last_ms));
        let result = last.map(|episode| (episode.series.clone(), episode.run.last_sample.clone()));
        let mut alerts = self.expander(rule).alerts(result.collect()).await?.alerts;
        alerts.retain(|labels, _| late.contains_key(labels));
        let offset_ms = self.tick.offset_ms();
        for (labels, alert) in &mut alerts {
            for Episode { run, .. } in &late[labels] {
                let firing = run.firing(rule, self.steps.step_ms);
                alert.active_at_ms = alert.active_at_ms.min(run.first_ms + offset_ms);
                alert.add_late(firing.start_ms + offset_ms..firing.end_ms + offset_ms);
            }
        }
        Ok(alerts)
    }

    fn expander<'a>(&'a self, rule: &'a Rule) -> Expander<'a, B> {
        Expander { backend: self.backend, external: self.external, rule, tick: self.tick }
    }
}

/// Returns whether the message about a storm has counted the alerts that did not fit at `time_ms`, or a step from it.
fn is_in_storm(state: &RuleState, time_ms: i64, step_ms: i64) -> bool {
    let storm = state.storm.as_ref().map(|storm| storm.time_ms.start - step_ms..=storm.time_ms.end + step_ms);
    storm.is_some_and(|storm_ms| storm_ms.contains(&time_ms))
}

/// Returns whether an evaluation has found an alert firing at `time_ms`. `ALERTS` lacks it if storage has rejected the write.
fn fired_in(state: &RuleState, labels: &Labels, time_ms: i64) -> bool {
    state.alerts.get(labels).is_some_and(|alert| {
        alert.late_ms.is_none()
            && alert.fired_at_ms.is_some_and(|fired_ms| fired_ms <= time_ms)
            && alert.resolved_at_ms.is_none_or(|resolved_ms| time_ms <= resolved_ms)
    })
}

/// Adds the results of later steps.
fn extend_runs(
    mut runs: BTreeMap<Labels, Vec<Run>>,
    results: &[MatrixSeries],
    step_ms: i64,
) -> BTreeMap<Labels, Vec<Run>> {
    for series in results {
        let own = runs.entry(series.labels.clone()).or_default();
        for (time_ms, sample) in BTreeMap::from_iter(samples_of(series)) {
            let continued = own.pop_if(|run| run.last_ms + step_ms == time_ms);
            let first_ms = continued.map_or(time_ms, |run| run.first_ms);
            own.push(Run { first_ms, last_ms: time_ms, last_sample: sample });
        }
    }
    runs
}
