//! The endpoint for anomalies.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use oteld_api::analysis::{self as api, AnomalyParameters};
use oteld_columnar::scan::ScanBudget;
use oteld_query::QueryError;
use oteld_query::analysis::diagnosis::{self, Evidence, EvidenceKind, Observation, RepeatedCalls, Suspect};
use tokio::time::Instant;

use super::analyses::call;
use super::baseline::{Baseline, default_baseline, observe};
use super::render::{respond, timestamp};
use super::request::{ApiRequest, ApiResult, Context, HOUR_NANOS, MINUTE_NANOS, invalid};
use super::traits::SpanSelection;
use crate::read::execute::merge;

pub(super) const DEFAULT_WINDOW_NANOS: u64 = 15 * MINUTE_NANOS;
/// The number of services, and of anomalies per service, whose spans are compared. Each comparison scans twice.
const EXPLAINED_MAX: usize = 3;

/// The comparison of a window with its baseline.
pub(super) struct Diagnosis {
    pub time_unix_nano: Range<u64>,
    pub window: Arc<Observation>,
    pub baseline: Baseline,
    /// The most likely cause first.
    pub suspects: Vec<Suspect>,
    repeated_calls: Vec<RepeatedCalls>,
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
    ) -> Result<Self, QueryError> {
        let window = observe(context, &time_unix_nano).await?.map(Arc::new);
        let baseline = match baseline_unix_nano {
            Some(time) => {
                let found = observe(context, &time).await?;
                found.map(|observation| Baseline { time_unix_nano: time, observation, history: None })
            }
            None => default_baseline(context, time_unix_nano.start, &window.value).await?,
        };
        let compare = move || {
            let Baseline { observation, history, .. } = &baseline.value;
            Diagnosis {
                time_unix_nano,
                suspects: diagnosis::rank_services(&window.value, observation, history.as_ref()),
                repeated_calls: diagnosis::repeated_calls(&window.value.profile, &observation.profile),
                window: window.value,
                baseline: baseline.value,
                incomplete: distinct([window.incomplete, baseline.incomplete].concat()),
                _budgets: [window.budget, baseline.budget],
            }
        };
        Ok(merge(&context.state, compare).await)
    }

    /// Returns up to `limit` services and repeated calls, without the spans of the evidence.
    pub(super) fn report(&self, limit: usize) -> api::Anomalies {
        let mut warnings = self.incomplete.clone();
        let mut period = |name: &str, time: &Range<u64>, observation: &Observation| {
            let traces = observation.profile.traces;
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
            services: self.suspects.iter().take(limit).map(suspect).collect(),
            repeated_calls: self.repeated_calls.iter().take(limit).cloned().map(repeated_calls).collect(),
            warnings,
        }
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
                let found =
                    selection.explain(context, &self.time_unix_nano, &self.baseline.time_unix_nano).await?;
                reported.evidence[index].spans = found.value;
                report.warnings.extend(found.incomplete);
            }
        }
        Ok(())
    }
}

/// Returns the spans of the first anomalies that have any, each with its position in the evidence.
fn explicable_anomalies(suspect: &Suspect) -> Vec<(usize, SpanSelection)> {
    let anomalies = suspect.evidence.iter().enumerate().filter(|(_, evidence)| evidence.is_anomaly);
    let with_spans = anomalies.filter_map(|(index, evidence)| Some((index, SpanSelection::of(evidence)?)));
    with_spans.take(EXPLAINED_MAX).collect()
}

pub(super) fn distinct(mut warnings: Vec<String>) -> Vec<String> {
    warnings.sort();
    warnings.dedup();
    warnings
}

pub(super) async fn report(ApiRequest(context, parameters): ApiRequest<AnomalyParameters>) -> ApiResult {
    let AnomalyParameters { start, end, baseline_start, baseline_end, limit, traits } = &parameters;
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
    let diagnosis = Diagnosis::run(&context, window, is_chosen.then_some(baseline)).await?;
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
    let evidence = evidence.iter().map(convert).collect();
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
