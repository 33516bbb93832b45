//! The endpoint for anomalies.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use oteld_api::analysis::{self as api, AnomalyParameters};
use oteld_columnar::scan::ScanBudget;
use oteld_query::QueryError;
use oteld_query::analysis::baseline::{History, LAST_HOUR};
use oteld_query::analysis::diagnosis::{
    self, Evidence, EvidenceKind, Observation, PreviousDay, RepeatedCalls, Suspect,
};
use oteld_query::traceql::ShardSample;
use tokio::time::Instant;

use super::analyses::call;
use super::baseline::{Baseline, choose_sample, default_baseline, observe};
use super::render::{respond, timestamp};
use super::request::{ApiRequest, ApiResult, Context, HOUR_NANOS, MINUTE_NANOS, invalid};
use super::traits::{Periods, SpanSelection};
use crate::read::execute::merge;
use crate::read::leaf_client::ReadState;
use crate::tenancy::TenantView;

pub(super) const DEFAULT_WINDOW_NANOS: u64 = 15 * MINUTE_NANOS;
/// The number of services, and of anomalies per service, whose spans are compared. Each comparison scans twice.
const EXPLAINED_MAX: usize = 3;
/// The number of changes that are reported for each service.
const EVIDENCE_MAX: usize = 5;
/// The size of a sample, which bounds the cost of a diagnosis. It has some hundred spans of an operation with 0.1 % of them.
pub(super) const DEFAULT_SPANS_MAX: u64 = 1_000_000;

/// The comparison of a window with its baseline.
pub(super) struct Diagnosis {
    pub time_unix_nano: Range<u64>,
    pub window: Arc<Observation>,
    pub baseline: Baseline,
    /// The shards whose traces were read, unless all were.
    pub sample: Option<ShardSample>,
    /// The most likely cause first.
    pub suspects: Vec<Suspect>,
    pub repeated_calls: Vec<RepeatedCalls>,
    /// Reasons why the observations may be partial.
    pub incomplete: Vec<String>,
    /// Keeps the observations charged.
    _budgets: [Arc<ScanBudget>; 2],
}

impl Diagnosis {
    /// Compares `time_unix_nano` with `baseline_unix_nano`, or else with the default baseline.
    pub(super) async fn run(
        context: &Context,
        time_unix_nano: Range<u64>,
        baseline_unix_nano: Option<Range<u64>>,
        spans_max: u64,
    ) -> Result<Self, QueryError> {
        let last_hour = History::time(time_unix_nano.start, &LAST_HOUR);
        let periods = [&time_unix_nano, baseline_unix_nano.as_ref().unwrap_or(&last_hour)];
        let sample = choose_sample(context, periods, spans_max).await?;
        let window = observe(context, &time_unix_nano, sample).await?.map(Arc::new);
        let baseline = match baseline_unix_nano {
            Some(time) => {
                let found = observe(context, &time, sample).await?;
                found.map(|observation| Baseline { time_unix_nano: time, observation, history: None })
            }
            None => default_baseline(context, time_unix_nano.start, &window.value, sample).await?,
        };
        let compare = move || {
            let Baseline { observation, history, .. } = &baseline.value;
            Diagnosis {
                time_unix_nano,
                suspects: diagnosis::rank_services(&window.value, observation, history.as_ref()),
                repeated_calls: diagnosis::repeated_calls(&window.value, &observation.profile),
                window: window.value,
                baseline: baseline.value,
                sample,
                incomplete: distinct([window.incomplete, baseline.incomplete].concat()),
                _budgets: [window.budget, baseline.budget],
            }
        };
        Ok(merge(&context.state, compare).await)
    }

    /// Clears the anomalies that the previous day had too. If that day cannot be read, they remain, with a warning.
    pub(super) async fn excuse_daily_changes(&mut self, context: &Context) {
        match self.without_daily_changes(context).await {
            Ok(suspects) => self.suspects = suspects,
            Err(error) => self.incomplete.push(error.message),
        }
    }

    /// Returns the suspects, with only the anomalies that the previous day did not have.
    pub(super) async fn without_daily_changes(&self, context: &Context) -> Result<Vec<Suspect>, QueryError> {
        if !self.suspects.iter().any(Suspect::is_anomalous) {
            return Ok(self.suspects.clone());
        }
        self.excuse_by_previous_day(context).await.map_err(|error| {
            QueryError::new(error.kind, format!("cannot tell whether the anomalies occur daily: {error}"))
        })
    }

    /// Fails if a shard is missing, because that would look like a change.
    async fn excuse_by_previous_day(&self, context: &Context) -> Result<Vec<Suspect>, QueryError> {
        let read = async |time: Range<u64>| observe(context, &time, self.sample).await?.require_complete();
        let [window, baseline, later] =
            PreviousDay::times(&self.time_unix_nano, &self.baseline.time_unix_nano);
        let found = [read(window).await?, read(baseline).await?, read(later).await?];
        let mut suspects = self.suspects.clone();
        let compare = move || {
            let _budgets = found.each_ref().map(|of| of.budget.clone());
            let [window, baseline, later] = found.map(|of| of.value);
            PreviousDay { window, baseline, later }.excuse(&mut suspects);
            suspects
        };
        Ok(merge(&context.state, compare).await)
    }

    /// Returns up to `limit` services and repeated calls, without the spans of the evidence.
    pub(super) fn report(&self, limit: usize) -> api::Anomalies {
        let mut warnings = self.incomplete.clone();
        let mut period = |name: &str, time: &Range<u64>, observation: &Observation| {
            let traces = observation.extrapolate(observation.profile.traces as f64) as u64;
            if traces == 0 {
                warnings
                    .push(format!("the {name} has no traces, so latencies and failures were not compared"));
            }
            api::Period { start: timestamp(time.start), end: timestamp(time.end), traces }
        };
        api::Anomalies {
            is_anomalous: self.suspects.iter().any(Suspect::is_anomalous),
            window: period("window", &self.time_unix_nano, &self.window),
            baseline: period("baseline", &self.baseline.time_unix_nano, &self.baseline.observation),
            sampled_share: self.window.sampled_share,
            services: self.suspects.iter().take(limit).map(suspect).collect(),
            repeated_calls: self.repeated_calls.iter().take(limit).cloned().map(repeated_calls).collect(),
            warnings,
        }
    }

    pub(super) fn periods(&self) -> Periods {
        let baseline = self.baseline.time_unix_nano.clone();
        Periods { window: self.time_unix_nano.clone(), baseline, sample: self.sample }
    }

    /// Adds the spans of the first anomalies to a [report](Self::report).
    async fn explain(&self, context: &Context, report: &mut api::Anomalies) -> Result<(), QueryError> {
        let deadline = Instant::now() + Duration::from_millis(context.state.limits.timeout_ms / 2);
        for (suspect, reported) in self.suspects.iter().zip(&mut report.services).take(EXPLAINED_MAX) {
            for (index, selection) in explicable_anomalies(suspect) {
                if Instant::now() >= deadline {
                    let warning =
                        "some anomalies lack their traits, because the search took half of `query.timeout`";
                    report.warnings.push(warning.to_owned());
                    return Ok(());
                }
                let found = selection.explain(context, &self.periods()).await?;
                reported.evidence[index].spans = found.value;
                report.warnings.extend(found.incomplete);
            }
        }
        Ok(())
    }
}

/// Returns the spans of the first anomalies that have any, each with its position in the evidence.
fn explicable_anomalies(suspect: &Suspect) -> Vec<(usize, SpanSelection)> {
    let anomalies =
        suspect.evidence.iter().take(EVIDENCE_MAX).enumerate().filter(|(_, evidence)| evidence.is_anomaly);
    let with_spans = anomalies.filter_map(|(index, evidence)| Some((index, SpanSelection::of(evidence)?)));
    with_spans.take(EXPLAINED_MAX).collect()
}

/// Compares the default window before `end_unix_nano` with its default baseline. The result has all services, but not the
/// spans of their evidence.
pub(crate) async fn find_anomalies(
    read: &ReadState,
    tenant: &TenantView,
    end_unix_nano: u64,
) -> Result<api::Anomalies, QueryError> {
    let window = end_unix_nano.saturating_sub(DEFAULT_WINDOW_NANOS)..end_unix_nano;
    let context = Context::new(read, tenant);
    let mut diagnosis = Diagnosis::run(&context, window, None, DEFAULT_SPANS_MAX).await?;
    diagnosis.excuse_daily_changes(&context).await;
    Ok(diagnosis.report(usize::MAX))
}

pub(super) fn distinct(mut warnings: Vec<String>) -> Vec<String> {
    warnings.sort();
    warnings.dedup();
    warnings
}

pub(super) async fn report(ApiRequest(context, parameters): ApiRequest<AnomalyParameters>) -> ApiResult {
    let AnomalyParameters { start, end, baseline_start, baseline_end, limit, traits, spans_max } =
        &parameters;
    let limit = context.limit(*limit, 10)?;
    let window = context.named_range(["start", "end"], [start, end], DEFAULT_WINDOW_NANOS, None)?;
    if window.start == 0 && baseline_end.is_none() {
        return Err(invalid(
            "start",
            "no baseline can precede it: choose a later time, or set `baseline_end`",
        )
        .into());
    }
    let names = ["baseline_start", "baseline_end"];
    let baseline =
        context.named_range(names, [baseline_start, baseline_end], HOUR_NANOS, Some(window.start))?;
    let is_chosen = baseline_start.is_some() || baseline_end.is_some();
    if *spans_max == Some(0) {
        return Err(invalid("spans_max", "it must be at least 1").into());
    }
    let spans_max = spans_max.unwrap_or(DEFAULT_SPANS_MAX);
    let mut diagnosis = Diagnosis::run(&context, window, is_chosen.then_some(baseline), spans_max).await?;
    if !is_chosen {
        diagnosis.excuse_daily_changes(&context).await;
    }
    let mut body = diagnosis.report(limit);
    if traits.unwrap_or(true) {
        // The anomalies are useful without their traits.
        if let Err(error) = diagnosis.explain(&context, &mut body).await {
            body.warnings.push(format!("cannot compare the attributes of the affected spans: {error}"));
        }
        body.warnings = distinct(body.warnings);
    }
    Ok(respond(&body, &body.warnings, context.state.leaf_client.budget(&context.tenant))?)
}

fn suspect(Suspect { service, is_peer, score, evidence }: &Suspect) -> api::Suspect {
    let evidence = evidence.iter().take(EVIDENCE_MAX).map(convert).collect();
    api::Suspect { service: service.clone(), is_peer: *is_peer, score: *score, evidence }
}

fn convert(evidence: &Evidence) -> api::Evidence {
    api::Evidence {
        kind: match evidence.kind {
            EvidenceKind::LocalLatency => api::EvidenceKind::LocalLatency,
            EvidenceKind::CallLatency => api::EvidenceKind::CallLatency,
            EvidenceKind::RequestLatency => api::EvidenceKind::RequestLatency,
            EvidenceKind::Failures => api::EvidenceKind::Failures,
            EvidenceKind::ErrorLogs => api::EvidenceKind::ErrorLogs,
            EvidenceKind::MissingCalls => api::EvidenceKind::MissingCalls,
            EvidenceKind::MissingRequests => api::EvidenceKind::MissingRequests,
            EvidenceKind::MissingSpans => api::EvidenceKind::MissingSpans,
        },
        subject: evidence.subject.clone(),
        expected: evidence.expected,
        observed: evidence.observed,
        is_anomaly: evidence.is_anomaly,
        is_daily: evidence.is_daily,
        start: evidence.start_unix_nano.map(timestamp),
        example_trace_id: evidence.example_trace_id.map(hex::encode),
        spans: None,
    }
}

fn repeated_calls(of: RepeatedCalls) -> api::RepeatedCalls {
    let RepeatedCalls { parent, child, parents, calls, calls_max, total_ms, is_new, example_trace_id } = of;
    let call = call(parent, child);
    let example_trace_id = hex::encode(example_trace_id);
    api::RepeatedCalls { call, parents, calls, calls_max, total_ms, is_new, example_trace_id }
}
