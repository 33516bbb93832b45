//! Finds the few facts that explain a fault best, for notifications and for their endpoint.

use std::ops::Range;

use oteld_api::analysis::{Anomalies, ClueParameters, Clues, LogClue, TraceClue};
use oteld_columnar::model::{SpanRow, Tenant, service_name};
use oteld_query::QueryError;
use oteld_query::analysis::diagnosis::{Evidence, EvidenceKind, Suspect, dependencies};
use oteld_query::analysis::errors::{ErrorGroup, ErrorSource, ErrorsRequest};
use oteld_query::analysis::trace::with_margin;
use oteld_query::analysis::{Operation, failure};

use super::analyses::group_errors;
use super::anomalies::{DEFAULT_WINDOW_NANOS, Diagnosis, distinct};
use super::logs::{LogFilter, newest};
use super::render::respond;
use super::request::{ApiRequest, ApiResult, Context, invalid};
use super::traits::SpanSelection;
use crate::read::execute;
use crate::read::leaf_client::{QueryOutcome, ReadState};

/// The length of a log line, and of a name or message in a cause.
const TEXT_BYTES_MAX: usize = 300;

pub(super) async fn report(ApiRequest(context, parameters): ApiRequest<ClueParameters>) -> ApiResult {
    let ClueParameters { service, start, end } = &parameters;
    if service.as_deref() == Some("") {
        return Err(invalid("service", "it is empty").into());
    }
    let window = context.named_range(["start", "end"], [start, end], DEFAULT_WINDOW_NANOS, None)?;
    let body = find_clues(&context.state, &context.tenant, service.as_deref(), window).await?;
    Ok(respond(&body, &body.warnings, context.state.leaf_client.budget(&context.tenant))?)
}

/// Compares a window with its default baseline. The result has all services, but not the spans of their evidence.
pub(crate) async fn find_anomalies(
    read: &ReadState,
    tenant: &Tenant,
    window_unix_nano: Range<u64>,
) -> Result<Anomalies, QueryError> {
    Ok(Diagnosis::run(&Context::new(read, tenant), window_unix_nano, None).await?.report(usize::MAX))
}

/// Explains the first anomaly of `service` and of what it calls, or else its most frequent error. Without a service, it
/// explains the first of all anomalies. The clues are empty if there is nothing to explain.
///
/// # Errors
/// Fails only if it has no service and cannot search for anomalies. Other failures become warnings.
pub(crate) async fn find_clues(
    read: &ReadState,
    tenant: &Tenant,
    service: Option<&str>,
    window_unix_nano: Range<u64>,
) -> Result<Clues, QueryError> {
    let context = Context::new(read, tenant);
    let mut search = Search { context, window: window_unix_nano, baseline: 0..0, warnings: Vec::new() };
    let mut lead = None;
    match Diagnosis::run(&search.context, search.window.clone(), None).await {
        Ok(diagnosis) => {
            lead = Lead::of_diagnosis(&diagnosis, service);
            search.baseline = diagnosis.baseline.time_unix_nano;
            search.warnings = diagnosis.incomplete;
        }
        Err(error) if service.is_none() => return Err(error),
        Err(error) => search.warnings.push(format!("cannot search for anomalies: {error}")),
    }
    if let (None, Some(service)) = (&lead, service) {
        lead = search.most_frequent_error(service).await;
    }
    let clues = match lead {
        Some(lead) => search.follow(lead).await,
        None => Clues::default(),
    };
    Ok(Clues { warnings: distinct(search.warnings), ..clues })
}

/// A likely cause, and where to look for its other clues.
struct Lead {
    service: String,
    change: String,
    /// If it is absent, the failed span of the trace selects the spans.
    spans: Option<SpanSelection>,
    trace_id: Option<[u8; 16]>,
    /// The time of an error log of the service that belongs to the cause, in Unix nanoseconds.
    log_unix_nano: Option<u64>,
    /// Whether the cause is an error, so that any error log of the service is better than none.
    is_error: bool,
}

impl Lead {
    fn of_diagnosis(diagnosis: &Diagnosis, service: Option<&str>) -> Option<Self> {
        let observations = [&*diagnosis.window, &diagnosis.baseline.observation];
        let related = service.map(|service| dependencies(service, &observations));
        let is_related =
            |suspect: &&Suspect| related.as_ref().is_none_or(|all| all.contains(&*suspect.service));
        let suspect = diagnosis.suspects.iter().filter(is_related).find(|suspect| suspect.is_anomalous())?;

        // A failed trace usually shows the slowness too, and has an error message.
        let anomalies = suspect.evidence.iter().filter(|evidence| evidence.is_anomaly);
        let evidence = anomalies.min_by_key(|evidence| evidence.kind != EvidenceKind::Failures)?;
        let group = diagnosis.window.error_logs.groups.values().find(|group| {
            evidence.kind == EvidenceKind::ErrorLogs
                && group.service == suspect.service
                && group.signature == evidence.subject
        });
        Some(Lead {
            service: suspect.service.clone(),
            change: describe_change(evidence),
            spans: SpanSelection::of(evidence),
            trace_id: evidence.example_trace_id,
            log_unix_nano: group.map(|group| group.last_unix_nano),
            is_error: evidence.kind == EvidenceKind::Failures,
        })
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
struct Search {
    context: Context,
    window: Range<u64>,
    /// Empty if it is unknown.
    baseline: Range<u64>,
    warnings: Vec<String>,
}

impl Search {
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
            time_unix_nano: self.window.clone(),
            service: Some(service.to_owned()),
            ..ErrorsRequest::default()
        };
        let found = group_errors(&self.context, request).await;
        let groups = self.accept("group the errors", found)?.groups;
        let is_span = |group: &ErrorGroup| group.source == ErrorSource::Span;
        let first = groups.values().max_by_key(|group| (group.count, is_span(group)))?;
        let of_spans = groups.values().filter(|group| is_span(group)).max_by_key(|group| group.count);
        Some(Lead {
            service: service.to_owned(),
            change: describe_errors(first),
            spans: None,
            trace_id: of_spans.unwrap_or(first).examples.first().map(|(_, trace_id)| *trace_id),
            log_unix_nano: (!is_span(first)).then_some(first.last_unix_nano),
            is_error: true,
        })
    }

    async fn follow(&mut self, mut lead: Lead) -> Clues {
        // The trace of a log record may not be stored, and a link to it would not work.
        let rows = self.read_trace(lead.trace_id).await;
        let trace = rows.first().map(|row| TraceClue {
            trace_id: hex::encode(row.span.trace_id),
            is_failed: rows.iter().any(|row| failure::has_failed(&row.span)),
        });
        let spans = lead.spans.take().or_else(|| failed_spans_like(&rows, &lead.service));
        let mut traits = Vec::new();
        if let Some(spans) = &spans {
            let found = spans.explain(&self.context, &self.window, &self.baseline).await;
            let affected = self.accept("compare the attributes of the affected spans", found).flatten();
            traits.extend(affected.into_iter().flat_map(|affected| affected.traits).map(|of| of.text));
        }
        Clues {
            log: self.find_log(&lead, trace.as_ref()).await,
            cause: Some(format!("{}: {}", lead.service, lead.change)),
            service: Some(lead.service),
            traits,
            spans_query: spans.as_ref().map(SpanSelection::query),
            trace,
            warnings: Vec::new(),
        }
    }

    async fn read_trace(&mut self, trace_id: Option<[u8; 16]>) -> Vec<SpanRow> {
        let Context { state, tenant, .. } = &self.context;
        let found =
            execute::traceql::by_id(state, tenant, trace_id.into_iter().collect(), with_margin(&self.window))
                .await;
        self.accept("read the example trace", found)
            .into_iter()
            .flat_map(|traces| traces.into_values())
            .flatten()
            .collect()
    }

    /// Returns the log of the cause, or else an error log of the trace, or else the newest one of the service.
    async fn find_log(&mut self, lead: &Lead, trace: Option<&TraceClue>) -> Option<LogClue> {
        let of_service =
            LogFilter { service: Some(&lead.service), level: Some("error"), ..LogFilter::default() };
        let mut attempts = Vec::new();
        if let Some(time) = lead.log_unix_nano {
            attempts.push((of_service.query(), time..time + 1));
        }
        if let Some(trace) = trace {
            let of_trace = LogFilter { trace_id: Some(&trace.trace_id), ..of_service };
            attempts.push((of_trace.query(), with_margin(&self.window)));
            attempts.push((LogFilter { service: None, ..of_trace }.query(), with_margin(&self.window)));
        }
        if lead.is_error {
            attempts.push((of_service.query(), self.window.clone()));
        }
        for (query, time) in attempts {
            let found = newest(&self.context, query.clone(), time, 1, Ok).await;
            if let Some(record) = self.accept("search the error logs", found)?.pop() {
                return Some(LogClue { time: record.time, line: first_line(&record.body).to_owned(), query });
            }
        }
        None
    }
}

/// Selects the failed spans of the operation of the first span of `service` that failed in a trace.
fn failed_spans_like(trace: &[SpanRow], service: &str) -> Option<SpanSelection> {
    let row = trace
        .iter()
        .find(|row| failure::has_failed(&row.span) && service_name(&row.stream.resource) == service)?;
    Some(SpanSelection::failed(&[Operation { service: service.to_owned(), name: row.span.name.to_string() }]))
}
