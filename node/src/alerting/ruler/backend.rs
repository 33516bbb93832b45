//! Connects rule evaluation to the query path and the write path.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use oteld_api::rules::CONSOLE_FILE_PREFIX;
use oteld_columnar::model::{RequestId, Tenant};
use oteld_env::{Priority, hold_until_work_ends};
use oteld_ingest::Occurrence;
use oteld_ingest::decode::{DecodeContext, RemoteWriteOptions, decode_remote_write};
use oteld_query::logql::{self, Direction, QueryParameters, QueryResult, QueryTime};
use oteld_query::promql::{Data, Labels, Plan, QueryOutput, Sample};
use oteld_query::text::value_text;
use oteld_query::traceql::metrics::Intervals;
use oteld_query::traceql::series::Series;
use oteld_query::traceql::{self, MetricsExecution};
use oteld_query::{QueryError, QueryErrorKind, RULE_RESULT_KEY, Restriction};
use oteld_rules::{ANOMALY_EXPRESSION, Answer, Backend, Language, Query, RuleKey, Vector};

use super::catalog::GroupId;
use super::scheduler::Queue;
use super::{Ruler, samples};
use crate::read::api::anomalies::find_anomalies;
use crate::read::execute;
use crate::read::leaf_client::{LeafOptions, QueryDeadline, QueryOutcome};
use crate::tenancy::TenantView;

const SAMPLES_PER_WRITE: usize = 5000;

/// The backend of one group.
pub(super) struct GroupBackend {
    ruler: Arc<Ruler>,
    id: GroupId,
    queue: Queue,
}

impl Backend for GroupBackend {
    async fn query(&self, query: Query) -> Result<Answer, QueryError> {
        let permit = self.ruler.scheduler.acquire(&self.queue).await;
        let timeout_ms = self.ruler.data.read.limits.timeout_ms;
        let mut tenants = BTreeSet::from_iter(query.source_tenants.iter().map(|name| Tenant::new(name)));
        tenants.extend(tenants.is_empty().then(|| Tenant::new(&self.id.tenant)));
        let view = &TenantView::new(tenants, &Restriction::default());
        let run = async {
            match query.language {
                _ if query.text == ANOMALY_EXPRESSION => self.anomalies(view, query.time_ms).await,
                Language::PromQl => self.promql(view, query).await,
                Language::LogQl => self.logql(view, query).await.map(Answer::from),
                Language::TraceQl => self.traceql(view, query).await.map(Answer::from),
            }
        };
        let run = hold_until_work_ends(permit, self.query_priority().scope(Box::pin(run)));
        match QueryDeadline::after(timeout_ms).wait(run).await? {
            Err(_) if oteld_env::mutant("failed-rule-query-counted-as-empty") => Ok(Answer::default()),
            result => result,
        }
    }

    async fn write(&self, samples: Vec<(Labels, i64, Sample)>) -> Result<(), QueryError> {
        let encode = move || Vec::from_iter(samples.chunks(SAMPLES_PER_WRITE).map(samples::encode));
        for message in self.blocking(encode).await {
            self.remote_write(message).await?;
        }
        Ok(())
    }

    fn has_rule(&self, key: RuleKey) -> bool {
        self.ruler.catalog().rules.contains(&(self.id.tenant.clone(), key.identity()))
    }

    fn reserve_alerts(&self, bytes: usize) -> Result<(), QueryError> {
        let mut outcome = Ok(());
        // A reservation is no news for the other fronts.
        self.ruler.states.send_if_modified(|table| {
            outcome = table.reserve(&self.id, bytes);
            false
        });
        outcome.map_err(|error| QueryError::new(QueryErrorKind::Limit, error.to_string()))
    }

    async fn compute<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let permit = self.ruler.scheduler.acquire(&self.queue).await;
        hold_until_work_ends(permit, Priority::Query.scope(async { self.blocking(work).await })).await
    }

    fn now_ms(&self) -> i64 {
        self.ruler.now_ms()
    }
}

impl GroupBackend {
    /// Returns the priority of the group's queries. Console rules share the low priority of their tenant while it is
    /// noisy on this front. They do not make it noisy; only the scheduler limits them.
    fn query_priority(&self) -> Priority {
        if !self.queue.is_console {
            return Priority::Query;
        }
        self.ruler.receive.tenants.scheduled_query_priority(&Tenant::new(&self.id.tenant))
    }

    pub(super) fn new(ruler: Arc<Ruler>, id: GroupId) -> Self {
        let queue = Queue { tenant: id.tenant.clone(), is_console: id.file.starts_with(CONSOLE_FILE_PREFIX) };
        GroupBackend { ruler, id, queue }
    }

    async fn blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        self.ruler.env.tasks.blocking(work).await
    }

    async fn promql(
        &self,
        view: &TenantView,
        Query { text, time_ms, lookback_ms, .. }: Query,
    ) -> Result<Answer, QueryError> {
        let read = &self.ruler.data.read;
        let limits = self.ruler.data.read.limits.clone();
        let plan = self.blocking(move || Plan::instant(&text, time_ms, lookback_ms, &limits)).await?;
        let to_answer = |mut output: QueryOutput, _| {
            let vector = match output.data {
                Data::Vector { samples, .. } => samples,
                Data::Scalar { value, .. } => vec![(Labels::default(), Sample::Float(value))],
                Data::String { .. } | Data::Matrix(_) => return Err(wrong_type()),
            };
            Ok(Answer { vector, warning: output.warnings.pop_first() })
        };
        execute::promql::execute(read, view, LeafOptions::default(), plan, to_answer).await
    }

    async fn logql(
        &self,
        view: &TenantView,
        Query { text, time_ms, .. }: Query,
    ) -> Result<Vector, QueryError> {
        let read = &self.ruler.data.read;
        let limits = self.ruler.data.read.limits.clone();
        let time_unix_nano = time_ms.max(0) as u64 * 1_000_000;
        let kind = QueryTime::Instant { time_unix_nano };
        let parameters = QueryParameters { kind, limit: 1, direction: Direction::Backward };
        let mut plan = self.blocking(move || logql::plan(&text, parameters, &limits)).await?;
        plan.bind_now(time_unix_nano);
        let to_vector = |outcome: QueryOutcome<QueryResult>| match outcome.value {
            QueryResult::Vector { samples, .. } => Ok(samples
                .into_iter()
                .map(|(labels, value)| (Labels::from_iter(labels), Sample::Float(value)))
                .collect()),
            QueryResult::Scalar { value, .. } => Ok(vec![(Labels::default(), Sample::Float(value))]),
            QueryResult::Entries(_) | QueryResult::Matrix(_) => Err(wrong_type()),
        };
        execute::logql::execute(read, view, LeafOptions::default(), plan, to_vector).await
    }

    async fn traceql(
        &self,
        view: &TenantView,
        Query { text, time_ms, lookback_ms, .. }: Query,
    ) -> Result<Vector, QueryError> {
        let read = &self.ruler.data.read;
        let length_max = read.limits.query_length_max;
        let query = self.blocking(move || traceql::parse_metrics(&text, length_max)).await?;
        let [start, end] = [time_ms - lookback_ms, time_ms].map(|ms| ms.max(0) as u64 * 1_000_000);
        let execution = MetricsExecution::new(query, Intervals::one(start..end), 0);
        let found = execute::traceql::metrics(read, view, execution).await?.require_complete()?;
        let to_sample = |series: Series| {
            let labels =
                series.labels.iter().map(|(field, value)| (label_of(field), value_text(value).into_owned()));
            let labels = BTreeMap::from_iter(labels.filter(|(_, value)| !value.is_empty()));
            Some((Labels::from_iter(labels), Sample::Float(*series.samples.values().next()?)))
        };
        Ok(self.blocking(move || found.value.series.into_iter().filter_map(to_sample).collect()).await)
    }

    /// Returns the score of each service that has an anomaly.
    async fn anomalies(&self, view: &TenantView, time_ms: i64) -> Result<Answer, QueryError> {
        let end = time_ms.max(0) as u64 * 1_000_000;
        let report = find_anomalies(&self.ruler.data.read, view, end).await?;
        let mut scores = BTreeMap::new();
        for suspect in
            report.services.iter().filter(|of| of.evidence.iter().any(|evidence| evidence.is_anomaly))
        {
            // A database can have the name of a service. The score must be positive, because rules test `> 0`.
            scores.entry(suspect.service.as_str()).or_insert(suspect.score.max(1.0));
        }
        let sample =
            |(service, score): (&str, f64)| (Labels::from_iter([("service", service)]), Sample::Float(score));
        Ok(Answer::from(Vec::from_iter(scores.into_iter().map(sample))))
    }

    /// Stores a remote write request. Redaction does not apply: the labels come from stored data, and must not be hashed twice.
    async fn remote_write(&self, message: Vec<u8>) -> Result<(), QueryError> {
        let Ruler { env, receive, data, .. } = &*self.ruler;
        let bytes = message.len();
        let id = RequestId(env.random.next_u128());
        let mut ticket = receive.admission.ticket();
        ticket.wait_for_decoding(bytes, false).await;
        let occurrence = Occurrence { id, arrived_unix_nano: env.clock.now_unix_nanos() };
        let tenant = Tenant::new(&self.id.tenant);
        let cache = receive.series_cache.clone();
        let decode = move || {
            let context = DecodeContext {
                tenant: &tenant,
                occurrence,
                series_cache: &cache,
                redactor: None,
                keeps_entity_refs: true,
            };
            let options =
                RemoteWriteOptions { metadata_flag: Some(RULE_RESULT_KEY), ..RemoteWriteOptions::default() };
            (decode_remote_write(context, &options, &message, &mut ticket), ticket)
        };
        let (decoded, _ticket) = self.blocking(decode).await;
        let decoded = decoded.map_err(|error| {
            QueryError::new(QueryErrorKind::Unavailable, format!("cannot store the result: {error}"))
        })?;
        if !decoded.rows.is_empty() {
            data.write(&Tenant::new(&self.id.tenant), decoded.rows, bytes).await?;
        }
        match decoded.rejection.filter(|rejection| rejection.rejected > 0) {
            Some(rejection) => {
                Err(QueryError::bad(format!("cannot store the result: {}", rejection.message)))
            }
            None => Ok(()),
        }
    }
}

/// Returns the label for a TraceQL field: `resource.service.name` becomes `service_name`, as in metrics and logs.
fn label_of(field: &str) -> String {
    let key = ["resource.", "span.", "."].into_iter().find_map(|scope| field.strip_prefix(scope));
    logql::view::label_name(key.unwrap_or(field)).into()
}

fn wrong_type() -> QueryError {
    QueryError::bad("rule result is not a vector or scalar")
}
