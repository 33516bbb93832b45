//! Finds the few facts that explain a fault best, for notifications and for their endpoint.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use oteld_api::analysis::{self as api, ClueParameters, Clues, LogClue, TraceClue};
use oteld_api::data::LogRecord;
use oteld_columnar::model::{SpanRow, service_name};
use oteld_query::analysis::baseline::{History, LAST_HOUR};
use oteld_query::analysis::diagnosis::{
    Cause, Evidence, EvidenceKind, RepeatedCalls, SlowestRequest, Subject, Suspect, Symptom, likely_cause,
    slowest_request,
};
use oteld_query::analysis::errors::{ErrorGroup, ErrorGroups, ErrorSource, ErrorsRequest};
use oteld_query::analysis::mask::mask;
use oteld_query::analysis::trace::with_margin;
use oteld_query::analysis::{Operation, failure};
use oteld_query::{Merge, QueryError, QueryErrorKind};
use tokio::sync::OnceCell;
use tokio::time::{Instant, timeout_at};

use super::analyses::group_errors;
use super::anomalies::{DEFAULT_SPANS_MAX, DEFAULT_WINDOW_NANOS, Diagnosis, distinct};
use super::logs::{LogFilter, newest};
use super::render::{respond, timestamp};
use super::request::{ApiRequest, ApiResult, Context, invalid};
use super::traits::{Periods, SpanSelection};
use crate::read::execute;
use crate::read::leaf_client::QueryOutcome;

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
    let body = find_clues(&context, &subject, window).await?;
    Ok(respond(&body, &body.warnings, context.state.leaf_client.budget(&context.tenant))?)
}

pub(crate) fn convert_symptom(symptom: api::Symptom) -> Symptom {
    match symptom {
        api::Symptom::Errors => Symptom::Errors,
        api::Symptom::Latency => Symptom::Latency,
    }
}

/// Explains the [`likely_cause`] of a subject. If its service has not changed, it explains the slowest request or the most
/// frequent error. The clues are empty if there is nothing to explain, and are those found so far after the timeout.
///
/// # Errors
/// Fails only if it has no service and cannot search for anomalies. Other failures become warnings.
async fn find_clues(
    context: &Context,
    subject: &Subject,
    window_unix_nano: Range<u64>,
) -> Result<Clues, QueryError> {
    let started = Instant::now();
    let timeout = Duration::from_millis(context.state.limits.timeout_ms);
    let mut search = Search::new(context, subject, window_unix_nano.clone(), started + timeout, &|_| {});
    // The other queries are much faster, and give some clues without a diagnosis.
    let survey = Survey::run(context, window_unix_nano, started + timeout * 3 / 4).await;
    if let (Err(error), None) = (&survey, &subject.service) {
        return Err(error.clone());
    }
    search.follow_survey(&survey).await;
    if search.clues.cause.is_none() {
        search.follow_own_errors().await;
    }
    Ok(search.clues())
}

/// The part of a search that reads all services of a tenant. It can serve any number of subjects.
pub(crate) struct Survey {
    diagnosis: Diagnosis,
    deadline: Instant,
    /// The suspects without their daily changes, once a subject has needed them.
    unusual: OnceCell<Result<Vec<Suspect>, QueryError>>,
}

impl Survey {
    /// # Errors
    /// If a query fails, or at the `deadline`.
    pub(crate) async fn run(
        context: &Context,
        window_unix_nano: Range<u64>,
        deadline: Instant,
    ) -> Result<Self, QueryError> {
        let diagnosis = Box::pin(Diagnosis::run(context, window_unix_nano, None, DEFAULT_SPANS_MAX));
        Ok(Survey { diagnosis: within(deadline, diagnosis).await?, deadline, unusual: OnceCell::new() })
    }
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
    is_anomaly: bool,
    /// The service that would log the cause. For a peer, it is a caller.
    logging_service: String,
    /// The service and the pattern of the error logs that are as frequent as usual.
    noise: BTreeSet<(String, String)>,
}

impl Lead {
    fn of_diagnosis(diagnosis: &Diagnosis, suspects: &[Suspect], subject: &Subject) -> Option<Self> {
        let Some(Cause { suspect, evidence }) = likely_cause(suspects, &diagnosis.window, subject) else {
            let is_slow = subject.service.is_some() && subject.symptom == Some(Symptom::Latency);
            return slowest_request(&diagnosis.window, subject).filter(|_| is_slow).map(Lead::of_request);
        };

        let logging_service =
            evidence.operations.first().map_or(&suspect.service, |operation| &operation.service);
        let is_log = evidence.kind == EvidenceKind::ErrorLogs;
        let increases = increased_logs(diagnosis, suspects);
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
            is_anomaly: evidence.is_anomaly,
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
            is_anomaly: false,
            logging_service: operation.service.clone(),
            noise: BTreeSet::new(),
        }
    }

    fn of_most_frequent_error(service: &str, ErrorGroups { groups, .. }: &ErrorGroups) -> Option<Self> {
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
            is_anomaly: false,
            logging_service: service.to_owned(),
            noise: BTreeSet::new(),
        })
    }

    fn clues(&self, trace: Option<TraceClue>) -> Clues {
        Clues {
            cause: Some(format!("{}: {}", self.service, self.change)),
            service: Some(self.service.clone()),
            trace,
            log: self.log.clone(),
            ..Clues::default()
        }
    }
}

fn is_logged_exception(group: &ErrorGroup) -> bool {
    group.source == ErrorSource::Log
        && !(group.exception_type.is_empty() && group.latest.exception_message.is_empty())
}

/// Returns the groups of error logs that have become more frequent, in the order of the evidence.
fn increased_logs<'a>(diagnosis: &'a Diagnosis, suspects: &[Suspect]) -> Vec<&'a ErrorGroup> {
    let mut increases = Vec::new();
    for Suspect { service, evidence, .. } in suspects {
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

/// The queries for the clues of one subject. It publishes the clues whenever it has more, so a slow query withholds only its own.
pub(crate) struct Search<'a> {
    context: &'a Context,
    subject: &'a Subject,
    periods: Periods,
    deadline: Instant,
    publish: &'a (dyn Fn(Clues) + Sync),
    clues: Clues,
    warnings: Vec<String>,
}

impl<'a> Search<'a> {
    pub(crate) fn new(
        context: &'a Context,
        subject: &'a Subject,
        window_unix_nano: Range<u64>,
        deadline: Instant,
        publish: &'a (dyn Fn(Clues) + Sync),
    ) -> Self {
        let baseline = History::time(window_unix_nano.start, &LAST_HOUR);
        let periods = Periods { window: window_unix_nano, baseline, sample: None };
        Search { context, subject, periods, deadline, publish, clues: Clues::default(), warnings: Vec::new() }
    }

    /// Returns what has been found so far.
    pub(crate) fn clues(&self) -> Clues {
        Clues { warnings: distinct(self.warnings.clone()), ..self.clues.clone() }
    }

    pub(crate) fn warn(&mut self, warning: String) {
        self.warnings.push(warning);
    }

    fn replace_clues(&mut self, clues: Clues) {
        self.clues = clues;
        (self.publish)(self.clues());
    }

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

    /// Explains the most frequent error of the subject's service. The cost follows the rows of that service.
    pub(crate) async fn follow_own_errors(&mut self) {
        let Subject { service: Some(service), symptom: None | Some(Symptom::Errors), .. } = self.subject
        else {
            return;
        };
        let context = self.context;
        let [of_logs, of_spans] = [ErrorSource::Log, ErrorSource::Span].map(|source| ErrorsRequest {
            time_unix_nano: self.periods.window.clone(),
            service: Some(service.clone()),
            source: Some(source),
            ..ErrorsRequest::default()
        });
        let logs = within(self.deadline, execute::run_merged(&context.state, &context.tenant, of_logs)).await;
        let Some(mut groups) = self.accept("group the error logs", logs) else { return };

        // A logged exception can describe the failed spans, but their join reads the errors of all services.
        let spans = if groups.groups.values().any(is_logged_exception) {
            self.announce_most_frequent_error(service, &groups);
            within(self.deadline, Box::pin(group_errors(context, of_spans))).await
        } else {
            within(self.deadline, execute::run_merged(&context.state, &context.tenant, of_spans)).await
        };
        groups.merge(self.accept("group the failed spans", spans).unwrap_or_default());
        let Some(lead) = self.announce_most_frequent_error(service, &groups) else { return };
        Box::pin(self.follow(lead)).await;
    }

    /// Publishes the clues that need no further query.
    fn announce_most_frequent_error(&mut self, service: &str, groups: &ErrorGroups) -> Option<Lead> {
        let lead = Lead::of_most_frequent_error(service, groups)?;
        let of_failed_span = lead.trace_id.filter(|_| !lead.is_log);
        let trace = of_failed_span.map(|id| TraceClue { trace_id: hex::encode(id), is_failed: true });
        self.replace_clues(lead.clues(trace));
        Some(lead)
    }

    /// Explains the likely cause instead, if the survey has one. Its window may end a little earlier.
    pub(crate) async fn follow_survey(&mut self, survey: &Result<Survey, QueryError>) {
        let Survey { diagnosis, deadline, unusual } = match survey {
            Ok(survey) => survey,
            Err(error) => return self.warn(format!("cannot search for anomalies: {error}")),
        };
        self.warnings.extend_from_slice(&diagnosis.incomplete);
        let mut suspects = &diagnosis.suspects;
        // Even a daily change can explain a symptom.
        if self.subject.symptom.is_none() {
            let context = self.context;
            let unusual = unusual.get_or_init(|| Box::pin(diagnosis.without_daily_changes(context)));
            match timeout_at(*deadline, unusual).await {
                Ok(Ok(unusual)) => suspects = unusual,
                Ok(Err(error)) => self.warn(error.message.clone()),
                Err(_) => {}
            }
        }

        // A small change must not hide the errors that have occurred since the survey.
        let needs_anomaly =
            self.clues.cause.is_some() && diagnosis.time_unix_nano.end < self.periods.window.end;
        self.periods.baseline = diagnosis.baseline.time_unix_nano.clone();
        let lead = Lead::of_diagnosis(diagnosis, suspects, self.subject);
        if let Some(lead) = lead.filter(|lead| lead.is_anomaly || !needs_anomaly) {
            self.periods = diagnosis.periods();
            Box::pin(self.follow(lead)).await;
        }
    }

    async fn follow(&mut self, lead: Lead) {
        // The trace of a log record may not be stored, and a link to it would not work.
        let rows = self.read_trace(lead.trace_id).await;
        let mut clues = lead.clues(rows.first().map(|row| TraceClue {
            trace_id: hex::encode(row.span.trace_id),
            is_failed: rows.iter().any(|row| failure::has_failed(&row.span)),
        }));
        self.replace_clues(clues.clone());
        if let Some(trace) = clues.trace.as_ref().filter(|_| !lead.is_log) {
            clues.log = self.find_log(&lead, &trace.trace_id).await.or(lead.log.clone());
            self.replace_clues(clues.clone());
        }

        // The slowest query runs last.
        let Some(spans) = lead.spans.or_else(|| failed_spans_like(&rows, &lead.service)) else { return };
        let found = within(self.deadline, spans.explain(self.context, &self.periods)).await;
        let affected = self.accept("compare the attributes of the affected spans", found).flatten();
        clues.traits.extend(affected.into_iter().flat_map(|affected| affected.traits).map(|of| of.text));
        self.replace_clues(Clues { spans_query: Some(spans.query()), ..clues });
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
