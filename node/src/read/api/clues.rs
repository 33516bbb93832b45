//! Finds the few facts that explain a fault best, for notifications and for their endpoint.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use oteld_api::analysis::{self as api, ClueParameters, Clues, LogClue, TraceClue};
use oteld_api::data::LogRecord;
use oteld_columnar::model::{SpanRow, service_name};
use oteld_query::analysis::diagnosis::{
    Cause, Evidence, EvidenceKind, RepeatedCalls, SlowestRequest, Subject, Suspect, Symptom, likely_cause,
    slowest_request,
};
use oteld_query::analysis::errors::{ErrorGroup, ErrorSource, ErrorsRequest};
use oteld_query::analysis::mask::mask;
use oteld_query::analysis::trace::with_margin;
use oteld_query::analysis::{Operation, failure};
use oteld_query::{QueryError, QueryErrorKind};
use tokio::time::{Instant, timeout_at};

use super::analyses::group_errors;
use super::anomalies::{DEFAULT_SPANS_MAX, DEFAULT_WINDOW_NANOS, Diagnosis, distinct};
use super::logs::{LogFilter, newest};
use super::render::{respond, timestamp};
use super::request::{ApiRequest, ApiResult, Context, invalid};
use super::traits::{Periods, SpanSelection};
use crate::read::execute;
use crate::read::leaf_client::{QueryOutcome, ReadState};
use crate::tenancy::TenantView;

/// The length of a log line, and of a name or message in a cause.
const TEXT_BYTES_MAX: usize = 300;
/// The number of a trace's error logs among which one is chosen.
const TRACE_LOGS_MAX: usize = 100;

pub(super) async fn report(ApiRequest(context, parameters): ApiRequest<ClueParameters>) -> ApiResult {
    let ClueParameters { service, operation, symptom, start, end } = parameters;
    if service.as_deref() == Some("") {
        return Err(invalid("service", "it is empty").into());
    }
    if operation.is_some() && service.is_none() {
        return Err(invalid("operation", "it needs a `service`").into());
    }
    let window = context.named_range(["start", "end"], [&start, &end], DEFAULT_WINDOW_NANOS, None)?;
    let subject = Subject { service, operation, symptom: symptom.map(convert_symptom) };
    let timeout = Duration::from_millis(context.state.limits.timeout_ms);
    let body = find_clues(&context.state, &context.tenant, &subject, window, timeout).await?;
    Ok(respond(&body, &body.warnings, context.state.leaf_client.budget(&context.tenant))?)
}

pub(crate) fn convert_symptom(symptom: api::Symptom) -> Symptom {
    match symptom {
        api::Symptom::Errors => Symptom::Errors,
        api::Symptom::Latency => Symptom::Latency,
    }
}

/// Explains the [`likely_cause`] of a subject. If its service has not changed, it explains the slowest request or the most
/// frequent error. The clues are empty if there is nothing to explain, and are those found so far after `timeout`.
///
/// # Errors
/// Fails only if it has no service and cannot search for anomalies. Other failures become warnings.
pub(crate) async fn find_clues(
    read: &ReadState,
    tenant: &TenantView,
    subject: &Subject,
    window_unix_nano: Range<u64>,
    timeout: Duration,
) -> Result<Clues, QueryError> {
    let context = Context::new(read, tenant);
    let started = Instant::now();
    let mut search = Search {
        context: &context,
        periods: Periods { window: window_unix_nano.clone(), baseline: 0..0, sample: None },
        deadline: started + timeout,
        warnings: Vec::new(),
    };

    // The other queries are much faster, and give some clues without a diagnosis.
    let diagnosis = Diagnosis::run(&context, window_unix_nano, None, DEFAULT_SPANS_MAX);
    let mut lead = None;
    let diagnosis_deadline = started + timeout * 3 / 4;
    match within(diagnosis_deadline, Box::pin(diagnosis)).await {
        Ok(mut diagnosis) => {
            // Even a daily change can explain a symptom.
            if subject.symptom.is_none() {
                _ = timeout_at(diagnosis_deadline, Box::pin(diagnosis.excuse_daily_changes(&context))).await;
            }
            lead = Lead::of_diagnosis(&diagnosis, subject);
            if lead.is_some() {
                search.periods = diagnosis.periods();
            }
            search.periods.baseline = diagnosis.baseline.time_unix_nano;
            search.warnings = diagnosis.incomplete;
        }
        Err(error) if subject.service.is_none() => return Err(error),
        Err(error) => search.warnings.push(format!("cannot search for anomalies: {error}")),
    }
    if let (None, Some(service)) = (&lead, &subject.service)
        && subject.symptom != Some(Symptom::Latency)
    {
        lead = search.most_frequent_error(service).await;
    }
    let clues = match lead {
        Some(lead) => search.follow(lead).await,
        None => Clues::default(),
    };
    Ok(Clues { warnings: distinct(search.warnings), ..clues })
}

async fn within<T>(
    deadline: Instant,
    query: impl Future<Output = Result<T, QueryError>>,
) -> Result<T, QueryError> {
    let late = |_| QueryError::new(QueryErrorKind::Timeout, "the time for the clues has run out");
    timeout_at(deadline, query).await.map_err(late)?
}

/// A likely cause, and where to look for its other clues.
struct Lead {
    service: String,
    change: String,
    /// If it is absent, the failed span of the trace selects the spans.
    spans: Option<SpanSelection>,
    trace_id: Option<[u8; 16]>,
    /// The log to show if the trace has no error log, or if the cause is that log.
    log: Option<LogClue>,
    is_log: bool,
    /// The service that would log the cause. For a peer, it is a caller.
    logging_service: String,
    /// The service and the pattern of the error logs that are as frequent as usual.
    noise: BTreeSet<(String, String)>,
}

impl Lead {
    fn of_diagnosis(diagnosis: &Diagnosis, subject: &Subject) -> Option<Self> {
        let Some(Cause { suspect, evidence }) = likely_cause(&diagnosis.suspects, &diagnosis.window, subject)
        else {
            let is_slow = subject.service.is_some() && subject.symptom == Some(Symptom::Latency);
            return slowest_request(&diagnosis.window, subject).filter(|_| is_slow).map(Lead::of_request);
        };

        let logging_service =
            evidence.operations.first().map_or(&suspect.service, |operation| &operation.service);
        let is_log = evidence.kind == EvidenceKind::ErrorLogs;
        let increases = increased_logs(diagnosis);
        let is_chosen = |group: &&ErrorGroup| {
            group.service == *logging_service && (!is_log || group.signature == evidence.subject)
        };
        let usual = diagnosis.baseline.observation.error_logs.groups.values();
        let key = |group: &ErrorGroup| (group.service.clone(), group.pattern.clone());
        Some(Lead {
            service: suspect.service.clone(),
            change: describe_cause(diagnosis, suspect, evidence),
            spans: SpanSelection::of(evidence),
            trace_id: evidence.example_trace_id,
            log: increases.iter().copied().find(is_chosen).map(latest_log),
            is_log,
            logging_service: logging_service.clone(),
            noise: &BTreeSet::from_iter(usual.map(key)) - &increases.into_iter().map(key).collect(),
        })
    }

    fn of_request(SlowestRequest { operation, duration_ms, trace_id }: SlowestRequest<'_>) -> Self {
        let name = first_line(&operation.name);
        Lead {
            service: operation.service.clone(),
            change: format!("a request of {name} took {duration_ms:.0} ms, for an unknown reason"),
            spans: None,
            trace_id: Some(trace_id),
            log: None,
            is_log: false,
            logging_service: operation.service.clone(),
            noise: BTreeSet::new(),
        }
    }
}

/// Returns the groups of error logs that have become more frequent, in the order of the evidence.
fn increased_logs(diagnosis: &Diagnosis) -> Vec<&ErrorGroup> {
    let mut increases = Vec::new();
    for Suspect { service, evidence, .. } in &diagnosis.suspects {
        for logs in evidence.iter().filter(|of| of.kind == EvidenceKind::ErrorLogs) {
            let groups = diagnosis.window.error_logs.groups.values();
            increases
                .extend(groups.filter(|group| group.service == *service && group.signature == logs.subject));
        }
    }
    increases
}

fn error_logs(service: &str) -> LogFilter<'_> {
    LogFilter { service: Some(service), level: Some("error"), ..LogFilter::default() }
}

fn latest_log(group: &ErrorGroup) -> LogClue {
    LogClue {
        time: timestamp(group.last_unix_nano),
        line: first_line(&group.latest.message).to_owned(),
        query: error_logs(&group.service).query(),
    }
}

/// Describes a change, says if its count is an estimate, and names the new repeated call of a slower request.
fn describe_cause(diagnosis: &Diagnosis, suspect: &Suspect, evidence: &Evidence) -> String {
    let change = describe_change(evidence);
    if diagnosis.sample.is_some() && evidence.kind.counts_spans() && evidence.observed > 0.0 {
        return format!("about {change}");
    }
    let mut repeated = diagnosis.repeated_calls.iter();
    match repeated.find(|calls| calls.is_new && calls.parent.service == suspect.service) {
        Some(RepeatedCalls { child, calls_max, .. }) if evidence.kind == EvidenceKind::RequestLatency => {
            format!("{change}; it now calls {} up to {calls_max} times", first_line(&child.name))
        }
        _ => change,
    }
}

fn describe_change(Evidence { kind, subject, expected, observed, .. }: &Evidence) -> String {
    let subject = first_line(subject);
    let times = format!("{observed:.0} ms instead of {expected:.*} ms", usize::from(*expected < 10.0));
    match kind {
        EvidenceKind::LocalLatency => format!("the self time of {subject} is {times}"),
        EvidenceKind::CallLatency => format!("the call {subject} adds {times}"),
        EvidenceKind::RequestLatency => format!("{subject} takes {times}"),
        EvidenceKind::Failures => format!("{observed} failed spans of {subject} instead of {expected:.0}"),
        EvidenceKind::ErrorLogs => format!("{observed} error logs instead of {expected:.0}: {subject}"),
        EvidenceKind::MissingCalls => format!("{observed} calls instead of {expected:.0}: {subject}"),
        EvidenceKind::MissingRequests => format!("no requests of {subject} instead of {expected:.0}"),
        EvidenceKind::MissingSpans => format!("no spans instead of {expected:.0}"),
    }
}

fn describe_errors(ErrorGroup { source, count, exception_type, latest, .. }: &ErrorGroup) -> String {
    let noun = if *source == ErrorSource::Span { "failed span" } else { "error log" };
    let plural = if *count == 1 { "" } else { "s" };
    let message = first_line(&latest.message);
    let prefix =
        if message.contains(exception_type.as_str()) { String::new() } else { format!("{exception_type}: ") };
    format!("{count} {noun}{plural}: {prefix}{message}")
}

fn first_line(text: &str) -> &str {
    let line = text.trim_start().lines().next().unwrap_or_default();
    &line[..line.floor_char_boundary(TEXT_BYTES_MAX)]
}

/// The queries for the clues of one window.
struct Search<'a> {
    context: &'a Context,
    periods: Periods,
    deadline: Instant,
    warnings: Vec<String>,
}

impl Search<'_> {
    /// Returns the result of a query, and keeps its warnings or its error.
    fn accept<T>(&mut self, action: &str, result: Result<QueryOutcome<T>, QueryError>) -> Option<T> {
        match result {
            Ok(outcome) => {
                self.warnings.extend(outcome.incomplete);
                Some(outcome.value)
            }
            Err(error) => {
                self.warnings.push(format!("cannot {action}: {error}"));
                None
            }
        }
    }

    async fn most_frequent_error(&mut self, service: &str) -> Option<Lead> {
        let request = ErrorsRequest {
            time_unix_nano: self.periods.window.clone(),
            service: Some(service.to_owned()),
            ..ErrorsRequest::default()
        };
        let found = within(self.deadline, group_errors(self.context, request)).await;
        let groups = self.accept("group the errors", found)?.groups;
        let [of_spans, of_logs] = [ErrorSource::Span, ErrorSource::Log].map(|source| {
            groups.values().filter(|group| group.source == source).max_by_key(|group| group.count)
        });
        let first = of_spans.or(of_logs)?;
        Some(Lead {
            service: service.to_owned(),
            change: describe_errors(first),
            spans: None,
            trace_id: first.examples.first().map(|(_, trace_id)| *trace_id),
            log: of_logs.map(latest_log),
            is_log: of_spans.is_none(),
            logging_service: service.to_owned(),
            noise: BTreeSet::new(),
        })
    }

    async fn follow(&mut self, lead: Lead) -> Clues {
        // The trace of a log record may not be stored, and a link to it would not work.
        let rows = self.read_trace(lead.trace_id).await;
        let trace = rows.first().map(|row| TraceClue {
            trace_id: hex::encode(row.span.trace_id),
            is_failed: rows.iter().any(|row| failure::has_failed(&row.span)),
        });
        let mut log = lead.log.clone();
        if let Some(trace) = trace.as_ref().filter(|_| !lead.is_log) {
            log = self.find_log(&lead, &trace.trace_id).await.or(log);
        }

        // The slowest query runs last.
        let spans = lead.spans.or_else(|| failed_spans_like(&rows, &lead.service));
        let mut traits = Vec::new();
        if let Some(spans) = &spans {
            let found = within(self.deadline, spans.explain(self.context, &self.periods)).await;
            let affected = self.accept("compare the attributes of the affected spans", found).flatten();
            traits.extend(affected.into_iter().flat_map(|affected| affected.traits).map(|of| of.text));
        }
        Clues {
            cause: Some(format!("{}: {}", lead.service, lead.change)),
            service: Some(lead.service),
            traits,
            spans_query: spans.as_ref().map(SpanSelection::query),
            trace,
            log,
            warnings: Vec::new(),
        }
    }

    async fn read_trace(&mut self, trace_id: Option<[u8; 16]>) -> Vec<SpanRow> {
        let Context { state, tenant, .. } = self.context;
        let time = with_margin(&self.periods.window);
        let query = execute::traceql::by_id(state, tenant, trace_id.into_iter().collect(), time);
        let found = within(self.deadline, query).await;
        self.accept("read the example trace", found)
            .into_iter()
            .flat_map(|traces| traces.into_values())
            .flatten()
            .collect()
    }

    /// Returns the first error log of a trace that is not noise, preferably of the service of the cause. Later ones are
    /// usually its consequences.
    async fn find_log(&mut self, lead: &Lead, trace_id: &str) -> Option<LogClue> {
        let query = LogFilter { trace_id: Some(trace_id), service: None, ..error_logs("") }.query();
        let search =
            newest(self.context, query.clone(), with_margin(&self.periods.window), TRACE_LOGS_MAX, Ok);
        let found = within(self.deadline, search).await;
        let is_news = |record: &LogRecord| {
            let mut pattern = String::new();
            mask(first_line(&record.body), &mut pattern);
            !lead.noise.contains(&(record.service.clone(), pattern))
        };
        let news = self.accept("search the error logs", found)?.into_iter().rev().filter(is_news);
        let record = news.min_by_key(|record| record.service != lead.logging_service)?;
        Some(LogClue { time: record.time, line: first_line(&record.body).to_owned(), query })
    }
}

/// Selects the failed spans of the operation of the first span of `service` that failed in a trace.
fn failed_spans_like(trace: &[SpanRow], service: &str) -> Option<SpanSelection> {
    let row = trace
        .iter()
        .find(|row| failure::has_failed(&row.span) && service_name(&row.stream.resource) == service)?;
    Some(SpanSelection::failed(&[Operation { service: service.to_owned(), name: row.span.name.to_string() }]))
}
