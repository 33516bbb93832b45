//! Tells the PromQL alerts that end because their series have stopped from those whose condition has ended.
//!
//! A series that ends with a stale marker, or that another instance replaces, has not stopped. All times are Unix milliseconds.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use oteld_query::analysis::statistics::series::is_statistics_name;
use oteld_query::promql::{LOOKBACK_MS, Labels, format_matchers, quoted};
use oteld_query::senders::{SendersRequest, Signal, UNNAMED_SENDER};
use oteld_query::{QueryError, QueryErrorKind};

use crate::batches::{metric_of, plan};
use crate::evaluate::{Backend, OUTAGE_TOLERANCE_MS, Query, Tick, float_of};
use crate::expand::Expander;
use crate::group::Language;
use crate::health::BuiltIn;
use crate::state::{Alert, RuleState};
use crate::stored_alerts::StoredAlerts;

/// The samples of one export of a process are at most this far apart.
const EXPORT_MS: i64 = 15_000;
/// A series has stopped if its last sample is older than this. SDKs export once a minute.
const OVERDUE_MS: i64 = 60_000 + EXPORT_MS;
/// The search for the last sample reaches this much further back than the rule, whose evaluation may be late.
const SLACK_MS: i64 = 6 * 60_000;
/// An alert keeps firing for up to this long after its last sample, while its whole service is silent.
const HOLD_MS_MAX: i64 = 3_600_000;
/// Each selector costs a query.
const SELECTORS_MAX: usize = 16;

/// The newest of the series from which an alert stems.
#[derive(Clone)]
struct StoppedSeries {
    last_sample_ms: i64,
    service: String,
    instance: String,
}

#[derive(Default)]
struct SilentSenders {
    services: BTreeSet<String>,
    instances: BTreeSet<String>,
}

/// What the data shows about some resolved alerts.
#[derive(Default)]
struct Examination {
    stopped: BTreeMap<Labels, StoppedSeries>,
    silent: SilentSenders,
    /// The alerts that held at their last sample, which is too recent to tell whether another will follow, with its time.
    /// A rate fades as soon as one sample is missing.
    fading: BTreeMap<Labels, i64>,
}

/// The series of clients that a rule reads.
#[derive(Default)]
struct Inputs {
    selectors: BTreeSet<String>,
    /// At least the time for which a sample can affect the rule.
    reach_ms: i64,
}

/// Examines the alerts of one rule that an evaluation has just resolved.
pub(crate) struct Resolutions<'a, B>(pub Expander<'a, B>);

impl<B: Backend> Resolutions<'_, B> {
    /// Marks those whose sender has stopped, and lets them fire on if their whole service has.
    pub(crate) async fn review(&self, state: &mut RuleState) {
        let Expander { rule, tick, .. } = self.0;
        let Tick { time_ms, query_ms, .. } = tick;
        // The rows of a late alert are old by nature.
        let resolved = Vec::from_iter(
            (state.alerts.iter_mut())
                .filter(|(_, alert)| alert.resolved_at_ms == Some(time_ms) && alert.late_ms.is_none()),
        );
        if resolved.is_empty() || rule.language != Language::PromQl || BuiltIn::of(rule).is_some() {
            return;
        }
        let known_ms = resolved.iter().filter_map(|(_, alert)| alert.last_sample_ms).min();
        let labels = Vec::from_iter(resolved.iter().map(|(labels, _)| *labels));
        let Examination { stopped, silent, fading } = match self.examine(&labels, known_ms).await {
            Ok(found) => found,
            // The next evaluation tries again.
            Err(error) if error.kind == QueryErrorKind::Unavailable => {
                for (_, alert) in resolved {
                    let absent_ms = time_ms - alert.absent_since_ms.unwrap_or(time_ms);
                    alert.resolved_at_ms.take_if(|_| absent_ms - rule.keep_firing_for_ms < HOLD_MS_MAX);
                }
                return;
            }
            Err(_) => return,
        };

        for (labels, alert) in resolved {
            // A series that has got another sample is only slow, and one of a living process has nothing to report.
            let has_stopped = |series: &&StoppedSeries| {
                alert.last_sample_ms.is_none_or(|known_ms| series.last_sample_ms <= known_ms)
                    && (silent.services.contains(&series.service)
                        || silent.instances.contains(&series.instance))
            };
            let is_held = |series: &StoppedSeries| {
                silent.services.contains(&series.service) && query_ms - series.last_sample_ms < HOLD_MS_MAX
            };
            let awaits_sample = fading
                .get(labels)
                .is_some_and(|last_ms| Some(last_ms + tick.offset_ms()) < alert.absent_since_ms);
            let series = stopped.get(labels).filter(has_stopped);
            alert.set_last_sample(series.map(|series| series.last_sample_ms));
            if awaits_sample || series.is_some_and(is_held) {
                alert.resolved_at_ms = None;
            }
        }
    }

    /// Returns the alerts that were firing when all fronts stopped, and that are not `current` only because their data has stopped.
    pub(crate) async fn held_before(
        &self,
        current: &BTreeMap<Labels, Alert>,
    ) -> Result<BTreeMap<Labels, Alert>, QueryError> {
        let Expander { backend, rule, tick, .. } = self.0;
        let mut held = BTreeMap::new();
        if rule.language != Language::PromQl {
            return Ok(held);
        }
        let stored = StoredAlerts { backend, rule, time_ms: tick.query_ms, lookback_ms: OUTAGE_TOLERANCE_MS };
        let mut stored = stored.firing().await?;
        stored.retain(|labels, _| !current.contains_key(labels));
        if stored.is_empty() {
            return Ok(held);
        }
        let since_ms = tick.query_ms - OUTAGE_TOLERANCE_MS - HOLD_MS_MAX;
        let Examination { mut stopped, silent, fading } =
            self.examine(&Vec::from_iter(stored.keys()), Some(since_ms)).await?;
        stopped.retain(|_, series| silent.services.contains(&series.service));
        let mut last_samples = fading;
        last_samples.extend(stopped.iter().map(|(labels, series)| (labels.clone(), series.last_sample_ms)));

        // The result at the last sample shows whether the condition still held, and gives the annotations.
        for (time_ms, together) in by_export(last_samples) {
            let result = backend.query(Query::of(rule, tick.group, time_ms)).await?.vector;
            let mut returned = self.0.alerts(result).await?.alerts;
            returned.retain(|labels, _| together.contains_key(labels));
            for (labels, mut alert) in returned {
                alert.active_at_ms = stored[&labels];
                alert.fired_at_ms = Some(tick.time_ms.min(alert.active_at_ms + rule.for_ms));
                alert.set_last_sample(stopped.get(&labels).map(|series| series.last_sample_ms));
                held.insert(labels, alert);
            }
        }
        Ok(held)
    }

    /// `known_ms` is the earliest last sample that previous examinations of the `alerts` have found.
    async fn examine(&self, alerts: &[&Labels], known_ms: Option<i64>) -> Result<Examination, QueryError> {
        let query_ms = self.0.tick.query_ms;
        let Inputs { selectors, reach_ms } = self.inputs().await;
        let since_ms =
            (query_ms - reach_ms.max(LOOKBACK_MS) - SLACK_MS).min(known_ms.unwrap_or(i64::MAX)) - 1000;
        let mut found = Examination::default();
        let mut recent = BTreeMap::new();
        for selector in selectors {
            for (labels, series) in self.stopped_series(&selector, alerts, since_ms).await? {
                if series.last_sample_ms < query_ms - OVERDUE_MS {
                    found.stopped.insert(labels, series);
                } else {
                    recent.insert(labels, series.last_sample_ms);
                }
            }
        }
        found.fading = self.held_at(recent).await?;
        if let Some(last_ms) = found.stopped.values().map(|series| series.last_sample_ms).max() {
            // The instances of a service report in turn.
            found.silent.services = self.silent_senders(since_ms..last_ms + OVERDUE_MS, false).await?;
            found.silent.instances = self.silent_senders(since_ms..last_ms + EXPORT_MS, true).await?;
        }
        Ok(found)
    }

    /// Keeps the `alerts` that the rule returns at about their time. Those within one export share a query.
    async fn held_at(&self, alerts: BTreeMap<Labels, i64>) -> Result<BTreeMap<Labels, i64>, QueryError> {
        let Expander { backend, rule, tick, .. } = self.0;
        let mut held = BTreeMap::new();
        for (time_ms, together) in by_export(alerts) {
            let result = backend.query(Query::of(rule, tick.group, time_ms)).await?.vector;
            let returned = BTreeSet::from_iter(self.0.labels(result).await?);
            held.extend(together.into_iter().filter(|(labels, _)| returned.contains(labels)));
        }
        Ok(held)
    }

    /// Returns the senders that have samples in `time_ms`, and none afterwards.
    async fn silent_senders(
        &self,
        time_ms: Range<i64>,
        by_instance: bool,
    ) -> Result<BTreeSet<String>, QueryError> {
        let since = |start_ms| {
            let request =
                SendersRequest { by_instance, ..SendersRequest::new(Signal::Metrics, start_ms..i64::MAX) };
            self.0.backend.senders(request, &self.0.tick.group.source_tenants)
        };
        let all = since(time_ms.start).await?;
        Ok(&all - &since(time_ms.end).await?)
    }

    /// Recorded series end with stale markers, so the inputs of their rules stand for them.
    async fn inputs(&self) -> Inputs {
        let Expander { backend, rule, .. } = self.0;
        let mut inputs = Inputs::default();
        let mut expanded = BTreeSet::new();
        // Each with the reach of the rules that read its result.
        let mut expressions = vec![(rule.expression.clone(), 0)];
        while let Some((text, outer_ms)) =
            expressions.pop().filter(|_| inputs.selectors.len() < SELECTORS_MAX)
        {
            let Some(plan) = backend.compute(move || plan(&text)).await else { continue };
            let reads = plan.leaf_request().map(|request| request.0).unwrap_or_default();
            for (matchers, read) in plan.selectors().iter().zip(reads) {
                let reach_ms = outer_ms + (read.windows.last_ms - read.windows.start_ms());
                let name = metric_of(matchers).unwrap_or("");
                let recorded = backend.expressions_of(name);
                if recorded.is_empty() && !is_statistics_name(name) {
                    inputs.selectors.insert(format_matchers(matchers));
                    inputs.reach_ms = inputs.reach_ms.max(reach_ms);
                } else if expanded.insert(name.to_owned()) {
                    expressions.extend(recorded.into_iter().map(|text| (text, reach_ms)));
                }
            }
        }
        inputs
    }

    /// Returns the `alerts` for which no series of `selector` has a sample in the last export. A series belongs to an alert unless they have
    /// different values of one of its labels.
    async fn stopped_series(
        &self,
        selector: &str,
        alerts: &[&Labels],
        since_ms: i64,
    ) -> Result<Vec<(Labels, StoppedSeries)>, QueryError> {
        let Expander { backend, rule, tick: Tick { query_ms, group, .. }, .. } = self.0;
        let names = alerts.iter().flat_map(|labels| labels.iter()).map(|(name, _)| name);
        let names = BTreeSet::from_iter(names.filter(|name| !rule.labels.contains_key(*name)));
        let names = Vec::from_iter(names);
        let by = Vec::from_iter(names.iter().map(|name| quoted(name))).join(", ");
        let bound_seconds = (query_ms - EXPORT_MS) / 1000;
        let text = format!("topk by ({by}) (1, timestamp({selector})) < {bound_seconds}");
        let query = Query { text, lookback_ms: query_ms - since_ms, ..Query::of(rule, group, query_ms) };

        // The series by the names of the labels that they share with alerts, and then by those labels.
        let mut newest = BTreeMap::<Vec<&str>, BTreeMap<Labels, StoppedSeries>>::new();
        for (labels, sample) in backend.query(query).await?.vector {
            let shared = Vec::from_iter(names.iter().copied().filter(|name| !labels.get(name).is_empty()));
            let service = Some(labels.get("job")).filter(|job| !job.is_empty()).unwrap_or(UNNAMED_SENDER);
            let last_sample_ms = (float_of(&sample) * 1e3).round() as i64;
            let series = StoppedSeries {
                last_sample_ms,
                service: service.to_owned(),
                instance: labels.get("instance").to_owned(),
            };
            newest.entry(shared).or_default().insert(labels.only(&names), series);
        }
        let of_alert = |alert: &&Labels| {
            let series = newest.iter().find_map(|(shared, series)| series.get(&alert.only(shared)))?;
            Some(((*alert).clone(), series.clone()))
        };
        Ok(alerts.iter().filter_map(of_alert).collect())
    }
}

/// Groups the `alerts` whose times are within one export. Each group has its latest time.
fn by_export(mut alerts: BTreeMap<Labels, i64>) -> Vec<(i64, BTreeMap<Labels, i64>)> {
    let mut groups = Vec::new();
    while let Some(time_ms) = alerts.values().copied().max() {
        groups.push((time_ms, alerts.extract_if(.., |_, last_ms| *last_ms > time_ms - EXPORT_MS).collect()));
    }
    groups
}
