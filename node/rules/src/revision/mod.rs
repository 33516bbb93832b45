//! Evaluates past steps of a group again after their rows have changed (`docs/design/alerts.md`).
//!
//! A *revision* compares the result with the stored series of the rules: it corrects recorded samples, and finds the episodes
//! that `ALERTS` lacks. It keeps no record of its own, so any front can repeat it. All times are Unix milliseconds.

mod episodes;
mod recorded;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use oteld_query::promql::{Labels, MARGIN_MS, MatchOp, Matcher, MatrixSeries, Sample, Timeline};
use oteld_query::{QueryError, QueryErrorKind};

use crate::batches::batches;
use crate::evaluate::{Backend, External, Query, Tick};
use crate::file::traceql_requests;
use crate::group::{Group, Language, Rule, RuleKey, RuleKind};
use crate::schedule::Schedule;
use crate::state::{Alert, GroupState, is_outage};

/// The longest time between two revisions of a group.
pub const REVISION_PAUSE_MS_MAX: i64 = 15 * 60_000;
/// Rows with an older event time cause no revision. It covers those that were two hours late at any time of the last pause.
pub const LATENESS_MS_MAX: i64 = 2 * 3_600_000 + REVISION_PAUSE_MS_MAX;
/// Bounds the memory of a result.
const STEPS_PER_QUERY: usize = 150;

/// Access to the past of one tenant.
pub trait History: Backend {
    /// Same as [`Backend::query`] for each step of each query. Several queries must be PromQL. A result is `None` if its steps
    /// need separate queries.
    fn query_steps(
        &self,
        queries: Vec<(Query, Timeline)>,
    ) -> impl Future<Output = Result<Vec<Option<Vec<MatrixSeries>>>, QueryError>> + Send;

    /// Returns stored samples, including stale markers.
    fn samples(
        &self,
        matchers: Vec<Matcher>,
        time_ms: RangeInclusive<i64>,
    ) -> impl Future<Output = Result<Vec<MatrixSeries>, QueryError>> + Send;

    /// Same as [`Backend::write`], but replaces the samples that were written earlier for the same times.
    fn correct(
        &self,
        samples: Vec<(Labels, i64, Sample)>,
    ) -> impl Future<Output = Result<(), QueryError>> + Send;

    /// Returns whether another group may write samples of `metric` at the times of this one.
    fn is_shared(&self, metric: &str) -> bool;

    /// Returns whether silences have selected an alert at all of these times.
    fn was_silenced(&self, alert: &Labels, time_ms: RangeInclusive<i64>) -> bool;

    /// Returns whether a destination is owed a message about an alert that fired at `time_ms`, and no front remembers that.
    fn is_forgotten(&self, alert: &Labels, time_ms: i64) -> bool;

    /// Returns the event time before which retention may have removed rows that `rule` reads.
    fn expired_ms(&self, rule: &Rule, group: &Group) -> i64;
}

/// The outcome of a revision, for [`GroupState::apply`].
#[derive(Debug, Default)]
pub struct Revision(pub(crate) BTreeMap<RuleKey, RuleRevision>);

#[derive(Debug, Default)]
pub(crate) struct RuleRevision {
    /// The alerts whose condition held, and that nobody has been told about.
    pub late: BTreeMap<Labels, Alert>,
    /// The first query time of their episodes, including those whose alerts exceed the limits of the rule.
    pub late_from_ms: Option<i64>,
    /// By the query time of their steps.
    pub errors: BTreeMap<i64, String>,
}

/// The steps of a rule that still need a revision.
#[derive(Clone, Copy, Debug, Default)]
struct Backlog {
    /// All steps from this query time on.
    from_ms: i64,
    /// The earliest event time of the rows that have changed.
    changed_ms: Option<i64>,
    /// The previous revision had to leave out the steps before this query time.
    floor_ms: i64,
    /// The query time at which all steps were last due, if the rule reads whole traces.
    swept_ms: i64,
    /// The query times of the first and the last step whose failure has raised an alert.
    reported_ms: Option<(i64, i64)>,
    has_failed: bool,
}

impl Backlog {
    fn add_reported(&mut self, time_ms: i64) {
        let (first_ms, last_ms) = self.reported_ms.unwrap_or((time_ms, time_ms));
        self.reported_ms = Some((first_ms.min(time_ms), last_ms.max(time_ms)));
    }

    /// Removes the `errors` that have been reported, because revisions meet the same steps again and again.
    fn report_once(&mut self, errors: &mut BTreeMap<i64, String>) {
        if let Some((first_ms, last_ms)) = self.reported_ms {
            errors.retain(|time_ms, _| !(first_ms..=last_ms).contains(time_ms));
        }
        errors.keys().for_each(|time_ms| self.add_reported(*time_ms));
    }

    /// Returns the query time from which to revise, given the least and the greatest one.
    fn start_ms(&self, language: Language, floor_ms: i64, last_ms: i64) -> i64 {
        let is_due = self.from_ms <= last_ms || self.changed_ms.is_some_and(|time_ms| time_ms <= last_ms);
        let reach_ms = if language == Language::PromQl { MARGIN_MS } else { 0 };
        match self.changed_ms.filter(|_| is_due) {
            _ if floor_ms < self.floor_ms => floor_ms,
            Some(changed_ms) => self.from_ms.min(changed_ms - reach_ms).max(floor_ms),
            None => self.from_ms.max(floor_ms),
        }
    }
}

/// Performs the revisions of one group. A new one starts with all steps of the last [`LATENESS_MS_MAX`].
pub struct Reviser<B> {
    backend: B,
    external: External,
    default_interval_ms: i64,
    backlogs: BTreeMap<RuleKey, Backlog>,
}

/// Rules that are revised together. Those that record one metric form a unit, because its series do not name their rule.
type Unit<'a> = Vec<(RuleKey, &'a Rule)>;

/// A unit that needs a revision.
struct Due<'a> {
    rules: Unit<'a>,
    /// The earliest query time that the rules may revise.
    floor_ms: i64,
    steps: Timeline,
}

impl<B: History> Reviser<B> {
    pub fn new(backend: B, external: External, default_interval_ms: i64) -> Self {
        Reviser { backend, external, default_interval_ms, backlogs: BTreeMap::new() }
    }

    pub fn backend(&self) -> &B {
        &self.backend
    }

    /// Notes that the rows of `rule` have changed from the event time `time_ms` on.
    pub fn invalidate(&mut self, rule: RuleKey, time_ms: i64) {
        let changed_ms = &mut self.backlogs.entry(rule).or_default().changed_ms;
        *changed_ms = Some(changed_ms.map_or(time_ms, |known_ms| known_ms.min(time_ms)));
    }

    /// Revises the steps up to that of `state` which have changed, or were never revised. `schedule` has the evaluation
    /// times, which follow the query times by `offset_ms`.
    pub async fn revise(
        &mut self,
        group: &Group,
        state: &GroupState,
        schedule: Schedule,
        offset_ms: i64,
    ) -> Revision {
        let tick = Tick { time_ms: state.time_ms, query_ms: state.time_ms - offset_ms, group };
        let schedule = schedule.earlier_by(offset_ms);
        let mut units = units(group);
        self.backlogs.retain(|key, _| units.contains_key(key));
        let mut revision = Revision::default();
        for batch in batches(&self.backend, group, state).await {
            let mut due = Vec::new();
            for (key, _) in batch {
                let Some(rules) = units.remove(&key) else { continue };
                due.extend(self.due(rules, state, tick, schedule).await);
            }
            let mut first_results = self.first_results(&due, group).await.into_iter();
            for unit in due {
                let (key, rule) = unit.rules[0];
                let mut pass = Pass {
                    backend: &self.backend,
                    external: &self.external,
                    tick,
                    schedule,
                    floor_ms: unit.floor_ms,
                    steps: unit.steps,
                    prefetched: first_results.next().flatten().map(|series| (rule, series)),
                };
                let outcome = match rule.kind {
                    RuleKind::Alerting => pass.find_episodes(rule, &state.rules[&key]).await,
                    RuleKind::Recording => {
                        pass.correct(&Vec::from_iter(unit.rules.iter().map(|of| of.1))).await
                    }
                };
                revision.0.extend(self.conclude(&unit, outcome, state, tick).map(|found| (key, found)));
            }
        }
        revision
    }

    /// Returns the steps of a unit that need a revision, if there are any.
    async fn due<'a>(
        &mut self,
        rules: Unit<'a>,
        state: &GroupState,
        tick: Tick<'_>,
        schedule: Schedule,
    ) -> Option<Due<'a>> {
        let (key, rule) = rules[0];
        let floor_ms = floor_ms(&rules, state)? - tick.offset_ms();
        let backlog = self.backlogs.entry(key).or_default();
        // A span can decide about a much earlier one of its trace, so its time does not tell which steps it changes.
        if rule.language == Language::TraceQl && tick.query_ms - backlog.swept_ms >= REVISION_PAUSE_MS_MAX {
            backlog.swept_ms = tick.query_ms;
            let expression = rule.expression.clone();
            if self.backend.compute(move || reads_whole_traces(&expression)).await {
                backlog.from_ms = 0;
            }
        }
        let start_ms = backlog.start_ms(rule.language, floor_ms, tick.query_ms);
        // Results must outlive their rows, so a step leaves half of a short retention for the range of its query.
        let retained_ms = i64::midpoint(self.backend.expired_ms(rule, tick.group), tick.query_ms);
        let oldest_ms = retained_ms.max(tick.query_ms - LATENESS_MS_MAX - MARGIN_MS);
        let steps = schedule.steps(start_ms.max(oldest_ms), tick.query_ms);
        (steps.steps() > 0).then_some(Due { rules, floor_ms, steps })
    }

    /// Runs the first query of all units of a batch at once. Returns nothing if they must run separately.
    async fn first_results(&self, due: &[Due<'_>], group: &Group) -> Vec<Option<Vec<MatrixSeries>>> {
        if due.len() < 2 || due.iter().any(|unit| unit.steps.steps() > STEPS_PER_QUERY) {
            return Vec::new();
        }
        let mut queries = Vec::with_capacity(due.len());
        for Due { rules, steps, .. } in due {
            queries.push((Query::of(rules[0].1, group, steps.end_ms), *steps));
        }
        self.backend.query_steps(queries).await.unwrap_or_default()
    }

    /// Updates the backlog of a unit, and returns what its state must learn.
    fn conclude(
        &mut self,
        Due { rules, floor_ms, .. }: &Due<'_>,
        outcome: Result<RuleRevision, QueryError>,
        state: &GroupState,
        tick: Tick<'_>,
    ) -> Option<RuleRevision> {
        let backlog = self.backlogs.entry(rules[0].0).or_default();
        let mut found = match outcome {
            Ok(found) => found,
            Err(error) => {
                let errors = [(tick.query_ms, error.message)].into();
                let is_repeated = std::mem::replace(&mut backlog.has_failed, true);
                return is_repeated.then(|| RuleRevision { errors, ..RuleRevision::default() });
            }
        };
        for (key, _) in rules {
            if let Some(failed_ms) = state.rules[key].lasting_failure_ms(self.default_interval_ms) {
                backlog.add_reported(failed_ms.start - tick.offset_ms());
                backlog.add_reported(failed_ms.end - tick.offset_ms());
            }
        }
        backlog.report_once(&mut found.errors);
        // The next revision adds the late episodes to the history, and announces those that did not fit.
        let from_ms = found.late_from_ms.unwrap_or(tick.query_ms + 1);
        *backlog = Backlog { from_ms, changed_ms: None, floor_ms: *floor_ms, has_failed: false, ..*backlog };
        Some(found)
    }
}

fn reads_whole_traces(expression: &str) -> bool {
    traceql_requests(expression)
        .is_ok_and(|requests| requests.iter().any(|request| request.needs_whole_traces()))
}

/// Returns the units by the key of their first rule.
fn units(group: &Group) -> BTreeMap<RuleKey, Unit<'_>> {
    let mut units = BTreeMap::<_, Unit<'_>>::new();
    let mut by_metric = BTreeMap::new();
    for (key, rule) in group.keyed_rules() {
        let first = match rule.kind {
            RuleKind::Alerting => key,
            RuleKind::Recording => *by_metric.entry(&rule.name).or_insert(key),
        };
        units.entry(first).or_default().push((key, rule));
    }
    units
}

/// Returns the earliest evaluation time that all `rules` may revise; `None` if one of them must wait.
fn floor_ms(rules: &[(RuleKey, &Rule)], state: &GroupState) -> Option<i64> {
    rules.iter().try_fold(0, |floor_ms, (key, rule)| {
        Some(state.rules.get(key)?.revisable_from_ms(state.time_ms)?.max(rule.loaded_at_ms).max(floor_ms))
    })
}

/// The revision of one unit.
struct Pass<'a, B> {
    backend: &'a B,
    external: &'a External,
    /// The latest evaluation.
    tick: Tick<'a>,
    /// The query times of the group.
    schedule: Schedule,
    /// See [`Due::floor_ms`].
    floor_ms: i64,
    steps: Timeline,
    /// The result of a rule at all `steps`, if its batch has fetched it.
    prefetched: Option<(&'a Rule, Vec<MatrixSeries>)>,
}

/// The results of a rule at several steps.
#[derive(Default)]
struct Results {
    series: Vec<MatrixSeries>,
    /// The steps at which the rule fails whenever it is evaluated.
    errors: BTreeMap<i64, String>,
}

impl<B: History> Pass<'_, B> {
    /// Fails if data is unavailable.
    async fn evaluate(&mut self, rule: &Rule, steps: Timeline) -> Result<Results, QueryError> {
        let group = self.tick.group;
        let query = |time_ms| Query::of(rule, group, time_ms);
        let is_all = steps == self.steps;
        let result = match self.prefetched.take_if(|(of, _)| is_all && *of == rule) {
            None => self
                .backend
                .query_steps(vec![(query(steps.end_ms), steps)])
                .await
                .map(|mut all| all.remove(0)),
            Some((_, series)) => Ok(Some(series)),
        };
        match result {
            Ok(Some(series)) => return Ok(Results { series, ..Results::default() }),
            Err(error) if error.kind == QueryErrorKind::Unavailable => return Err(error),
            // The error may be that of one step, or a limit that each of them keeps.
            Ok(None) | Err(_) => {}
        }
        let mut results = Results::default();
        let mut indexes = BTreeMap::new();
        for time_ms in times(steps) {
            let vector = match self.backend.query(query(time_ms)).await {
                Ok(answer) => answer.vector,
                Err(error) if is_outage(&error) => return Err(error),
                Err(error) => {
                    results.errors.insert(time_ms, error.message);
                    continue;
                }
            };
            for (labels, sample) in vector {
                let index = *indexes.entry(labels).or_insert_with_key(|labels: &Labels| {
                    let labels = labels.clone();
                    results.series.push(MatrixSeries { labels, samples: Vec::new(), histograms: Vec::new() });
                    results.series.len() - 1
                });
                match sample {
                    Sample::Float(value) => results.series[index].samples.push((time_ms, value)),
                    Sample::Histogram(value) => results.series[index].histograms.push((time_ms, value)),
                }
            }
        }
        Ok(results)
    }
}

fn times(steps: Timeline) -> impl Iterator<Item = i64> {
    (0..steps.steps()).map(move |index| steps.at(index))
}

/// Divides `steps` among several queries.
fn chunks(steps: Timeline) -> impl Iterator<Item = Timeline> {
    let length_ms = (STEPS_PER_QUERY as i64 - 1) * steps.step_ms;
    let chunk =
        move |start_ms| Timeline { start_ms, end_ms: steps.end_ms.min(start_ms + length_ms), ..steps };
    times(steps).step_by(STEPS_PER_QUERY).map(chunk)
}

fn samples_of(series: &MatrixSeries) -> impl Iterator<Item = (i64, Sample)> {
    let floats = series.samples.iter().map(|(time_ms, value)| (*time_ms, Sample::Float(*value)));
    floats
        .chain(series.histograms.iter().map(|(time_ms, value)| (*time_ms, Sample::Histogram(value.clone()))))
}

fn equal(name: &str, value: &str) -> Matcher {
    Matcher { name: name.to_owned(), op: MatchOp::Equal, value: value.to_owned() }
}
