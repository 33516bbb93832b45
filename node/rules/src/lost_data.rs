//! Tells the PromQL alerts that end because their series have stopped from those whose condition has ended.
//!
//! A series that ends with a stale marker, or that another instance replaces, has not stopped. All times are Unix milliseconds.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use oteld_query::analysis::statistics::series::is_statistics_name;
use oteld_query::promql::{Labels, format_matchers, quoted};
use oteld_query::senders::{SendersRequest, Signal, UNNAMED_SENDER};
use oteld_query::{QueryError, QueryErrorKind};

use crate::batches::{metric_of, selectors};
use crate::evaluate::{Backend, Query, Tick, float_of};
use crate::group::{Language, Rule};
use crate::health::Check;
use crate::state::RuleState;

/// The samples of one export of a process are at most this far apart.
const EXPORT_MS: i64 = 15_000;
/// A series has stopped if its last sample is older than this. SDKs export once a minute.
const OVERDUE_MS: i64 = 60_000 + EXPORT_MS;
/// The search for the last sample covers an alert that ends with the lookback, or with a range of up to ten minutes.
const SEARCH_MS: i64 = 11 * 60_000;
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

/// Examines the alerts of one rule that an evaluation has just resolved.
pub(crate) struct Resolutions<'a, B> {
    pub backend: &'a B,
    pub rule: &'a Rule,
    pub tick: Tick<'a>,
}

impl<B: Backend> Resolutions<'_, B> {
    /// Marks those whose sender has stopped, and lets them fire on if their whole service has.
    pub(crate) async fn review(&self, state: &mut RuleState) {
        let Tick { time_ms, query_ms, .. } = self.tick;
        // The rows of a late alert are old by nature.
        let resolved = Vec::from_iter(
            (state.alerts.iter_mut())
                .filter(|(_, alert)| alert.resolved_at_ms == Some(time_ms) && alert.late_ms.is_none()),
        );
        if resolved.is_empty() || self.rule.language != Language::PromQl || Check::of(self.rule).is_some() {
            return;
        }
        let known = resolved.iter().filter_map(|(_, alert)| alert.last_sample_ms);
        let since_ms = known.fold(query_ms - SEARCH_MS, i64::min) - 1000;
        let labels = Vec::from_iter(resolved.iter().map(|(labels, _)| *labels));
        let (stopped, silent) = match self.examine(&labels, since_ms).await {
            Ok(found) => found,
            // The next evaluation tries again.
            Err(error) if error.kind == QueryErrorKind::Unavailable => {
                for (_, alert) in resolved {
                    let absent_ms = time_ms - alert.absent_since_ms.unwrap_or(time_ms);
                    alert.resolved_at_ms.take_if(|_| absent_ms - self.rule.keep_firing_for_ms < HOLD_MS_MAX);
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
            let series = stopped.get(labels).filter(has_stopped);
            alert.set_last_sample(series.map(|series| series.last_sample_ms));
            if series.is_some_and(is_held) {
                alert.resolved_at_ms = None;
            }
        }
    }

    /// Returns the `alerts` with a series that has stopped after `since_ms`, and the senders that have stopped with them.
    async fn examine(
        &self,
        alerts: &[&Labels],
        since_ms: i64,
    ) -> Result<(BTreeMap<Labels, StoppedSeries>, SilentSenders), QueryError> {
        let mut stopped = BTreeMap::new();
        for selector in self.inputs().await {
            stopped.extend(self.stopped_series(&selector, alerts, since_ms).await?);
        }
        let Some(last_ms) = stopped.values().map(|series| series.last_sample_ms).max() else {
            return Ok(Default::default());
        };
        // The instances of a service report in turn.
        let services = self.silent_senders(since_ms..last_ms + OVERDUE_MS, false).await?;
        let instances = self.silent_senders(since_ms..last_ms + EXPORT_MS, true).await?;
        Ok((stopped, SilentSenders { services, instances }))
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
            self.backend.senders(request, &self.tick.group.source_tenants)
        };
        let all = since(time_ms.start).await?;
        Ok(&all - &since(time_ms.end).await?)
    }

    /// Returns the selectors of the series of clients that the rule reads. Recorded series end with stale markers, so those of
    /// their rules stand for them.
    async fn inputs(&self) -> BTreeSet<String> {
        let mut inputs = BTreeSet::new();
        let mut expanded = BTreeSet::new();
        let mut expressions = vec![self.rule.expression.clone()];
        while let Some(expression) = expressions.pop().filter(|_| inputs.len() < SELECTORS_MAX) {
            for matchers in self.backend.compute(move || selectors(&expression)).await.unwrap_or_default() {
                let name = metric_of(&matchers).unwrap_or("");
                let recorded = self.backend.expressions_of(name);
                if recorded.is_empty() && !is_statistics_name(name) {
                    inputs.insert(format_matchers(&matchers));
                } else if expanded.insert(name.to_owned()) {
                    expressions.extend(recorded);
                }
            }
        }
        inputs
    }

    /// Returns the `alerts` for which all series of `selector` have stopped. A series belongs to an alert unless they have
    /// different values of one of its labels.
    async fn stopped_series(
        &self,
        selector: &str,
        alerts: &[&Labels],
        since_ms: i64,
    ) -> Result<Vec<(Labels, StoppedSeries)>, QueryError> {
        let Tick { query_ms, group, .. } = self.tick;
        let names = alerts.iter().flat_map(|labels| labels.iter()).map(|(name, _)| name);
        let names = BTreeSet::from_iter(names.filter(|name| !self.rule.labels.contains_key(*name)));
        let names = Vec::from_iter(names);
        let by = Vec::from_iter(names.iter().map(|name| quoted(name))).join(", ");
        let overdue_seconds = (query_ms - OVERDUE_MS) / 1000;
        let text = format!("topk by ({by}) (1, timestamp({selector})) < {overdue_seconds}");
        let query = Query { text, lookback_ms: query_ms - since_ms, ..Query::of(self.rule, group, query_ms) };

        // The series by the names of the labels that they share with alerts, and then by those labels.
        let mut newest = BTreeMap::<Vec<&str>, BTreeMap<Labels, StoppedSeries>>::new();
        for (labels, sample) in self.backend.query(query).await?.vector {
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
