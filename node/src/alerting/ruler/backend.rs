//! Connects rule evaluation to the query path and the write path.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use oteld_api::rules::CONSOLE_FILE_PREFIX;
use oteld_cluster::state::Feature;
use oteld_columnar::batch::WriteRows;
use oteld_columnar::model::remote_write::revision_flags;
use oteld_columnar::model::{RequestId, Tenant};
use oteld_env::{Priority, hold_until_work_ends};
use oteld_ingest::Occurrence;
use oteld_ingest::decode::{DecodeContext, RemoteWriteOptions, decode_remote_write};
use oteld_query::logql::{self, Direction, QueryParameters, QueryResult, QueryTime};
use oteld_query::promql::{Data, Labels, Plan, QueryOutput, Sample};
use oteld_query::senders::SendersRequest;
use oteld_query::text::value_text;
use oteld_query::traceql::metrics::Intervals;
use oteld_query::traceql::series::Series;
use oteld_query::traceql::{self, MetricsExecution};
use oteld_query::{QueryError, QueryErrorKind, RULE_RESULT_KEY, Restriction};
use oteld_rules::{ANOMALY_EXPRESSION, Answer, Backend, Check, Finding, Language, Query, RuleKey, Vector};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::catalog::GroupId;
use super::revisions::PAUSE_MIN;
use super::scheduler::{Queue, Work};
use super::{Ruler, samples};
use crate::read::api::anomalies::find_anomalies;
use crate::read::execute;
use crate::read::leaf_client::{LeafOptions, QueryDeadline, QueryOutcome};
use crate::tenancy::TenantView;

const SAMPLES_PER_WRITE: usize = 5000;

/// Whether samples are those of an evaluation, or replace them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Written {
    First,
    Again,
}

/// The backend of one group.
pub(super) struct GroupBackend {
    pub ruler: Arc<Ruler>,
    pub id: GroupId,
    queue: Queue,
    /// The time for which queries and templates have held their permits.
    busy: Mutex<Duration>,
}

impl Backend for GroupBackend {
    async fn query(&self, query: Query) -> Result<Answer, QueryError> {
        let view = &self.view(&query.source_tenants);
        let run = |query: Query| async move {
            match query.language {
                _ if query.text == ANOMALY_EXPRESSION => self.anomalies(view, query.time_ms).await,
                Language::PromQl => Ok(self.promql(view, vec![query]).await?.remove(0)),
                Language::LogQl => self.logql(view, query).await.map(Answer::from),
                Language::TraceQl => self.traceql(view, query).await.map(Answer::from),
            }
        };
        match self.run_after_deletions(view, || run(query.clone())).await {
            Err(_) if oteld_env::mutant("failed-rule-query-counted-as-empty") => Ok(Answer::default()),
            result => result,
        }
    }

    async fn query_together(&self, queries: Vec<Query>) -> Option<Vec<Answer>> {
        let view = &self.view(&queries.first()?.source_tenants);
        if !self.may_batch(view) {
            return None;
        }
        self.run_after_deletions(view, || self.promql(view, queries.clone())).await.ok()
    }

    async fn senders(
        &self,
        request: SendersRequest,
        source_tenants: &[String],
    ) -> Result<BTreeSet<String>, QueryError> {
        // Nodes of the previous release lack the request.
        if !self.ruler.local.view.state().supports(Feature::AlertGuarantee) {
            return Ok(BTreeSet::new());
        }
        let view = self.view(source_tenants);
        let senders = self.run(execute::run_merged(&self.ruler.data.read, &view, request)).await?;
        Ok(senders.require_complete()?.value.0)
    }

    fn expressions_of(&self, metric: &str) -> Vec<String> {
        let catalog = self.ruler.catalog();
        catalog.recorders(&self.id.tenant, metric).map(|(.., rule)| rule.expression.clone()).collect()
    }

    async fn write(&self, samples: Vec<(Labels, i64, Sample)>) -> Result<(), QueryError> {
        self.store(samples, Written::First).await
    }

    fn has_rule(&self, key: RuleKey) -> bool {
        self.ruler.catalog().rules.contains(&(self.id.tenant.clone(), key.identity()))
    }

    fn reserve_alerts(&self, held_bytes: usize, wanted_bytes: usize) -> usize {
        let mut granted = 0;
        // A reservation is no news for the other fronts.
        self.ruler.states.send_if_modified(|table| {
            granted = table.reserve(&self.id, held_bytes, wanted_bytes);
            false
        });
        granted
    }

    fn findings(&self, check: Check) -> Vec<Finding> {
        self.ruler.findings(&self.id.tenant, check)
    }

    async fn compute<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let permit = self.ruler.scheduler.acquire(&self.queue).await;
        let work = hold_until_work_ends(permit, Priority::Query.scope(async { self.blocking(work).await }));
        self.measure(work).await
    }

    fn now_ms(&self) -> i64 {
        self.ruler.now_ms()
    }
}

impl GroupBackend {
    /// Returns the priority of the group's queries. Console rules share the low priority of their tenant while it is
    /// noisy on this front. They do not make it noisy; only the scheduler limits them.
    fn query_priority(&self) -> Priority {
        if !self.id.file.starts_with(CONSOLE_FILE_PREFIX) {
            return Priority::Query;
        }
        self.ruler.receive.tenants.scheduled_query_priority(&Tenant::new(&self.id.tenant))
    }

    pub(super) fn new(ruler: Arc<Ruler>, id: GroupId, work: Work) -> Self {
        GroupBackend { ruler, queue: Queue { tenant: id.tenant.clone(), work }, id, busy: Mutex::default() }
    }

    /// Returns the busy time since the previous call.
    pub(super) fn take_busy_time(&self) -> Duration {
        std::mem::take(&mut self.busy.lock())
    }

    async fn measure<T>(&self, work: impl Future<Output = T>) -> T {
        let started = Instant::now();
        let outcome = work.await;
        *self.busy.lock() += started.elapsed();
        outcome
    }

    /// Returns the view of `source_tenants`, or of the group's tenant if there are none.
    pub(super) fn view(&self, source_tenants: &[String]) -> TenantView {
        let mut tenants = BTreeSet::from_iter(source_tenants.iter().map(|name| Tenant::new(name)));
        tenants.extend(tenants.is_empty().then(|| Tenant::new(&self.id.tenant)));
        TenantView::new(tenants, &Restriction::default())
    }

    /// Returns whether the PromQL queries of a view can share a request, which nodes of the previous release lack.
    pub(super) fn may_batch(&self, view: &TenantView) -> bool {
        !view.has_several() && self.ruler.local.view.state().supports(Feature::AlertGuarantee)
    }

    /// Runs a query in its turn, with its priority and timeout.
    pub(super) async fn run<T: Send>(
        &self,
        query: impl Future<Output = Result<T, QueryError>> + Send,
    ) -> Result<T, QueryError> {
        let query = Box::pin(query);
        let permit = self.ruler.scheduler.acquire(&self.queue).await;
        let query = hold_until_work_ends(permit, self.query_priority().scope(query));
        self.measure(QueryDeadline::after(self.ruler.data.read.limits.timeout_ms).wait(query)).await?
    }

    /// Runs a query, and once more if rows of its tenants were deleted meanwhile. No companion would cover the text of these
    /// rows that only this result has.
    pub(super) async fn run_after_deletions<T: Send, F: Future<Output = Result<T, QueryError>> + Send>(
        &self,
        view: &TenantView,
        query: impl Fn() -> F + Send + Sync,
    ) -> Result<T, QueryError> {
        let known = self.last_deletion(view);
        let read = &self.ruler.data.read;
        let result = self.run(async { read.queue_for_memory(view, &query).await? }).await?;
        if self.last_deletion(view) <= known {
            return Ok(result);
        }
        drop(result);
        self.run(async { read.queue_for_memory(view, &query).await? }).await
    }

    /// Returns the id of the latest deletion request of any tenant in a view.
    fn last_deletion(&self, view: &TenantView) -> Option<u64> {
        let state = self.ruler.local.view.state();
        let mut requests = state.tombstones.requests();
        requests.rfind(|of| view.tenants().any(|tenant| *tenant.0 == *of.deletion.tenant)).map(|of| of.id)
    }

    pub(super) async fn store(
        &self,
        samples: Vec<(Labels, i64, Sample)>,
        written: Written,
    ) -> Result<(), QueryError> {
        for chunk in samples.chunks(SAMPLES_PER_WRITE) {
            self.remote_write(samples::encode(chunk), written).await?;
        }
        Ok(())
    }

    pub(super) async fn plan_logql(&self, text: String, kind: QueryTime) -> Result<logql::Plan, QueryError> {
        let limits = self.ruler.data.read.limits.clone();
        let parameters = QueryParameters { kind, limit: 1, direction: Direction::Backward };
        self.blocking(move || logql::plan(&text, parameters, &limits)).await
    }

    pub(super) async fn blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        self.ruler.env.tasks.blocking(work).await
    }

    async fn promql(&self, view: &TenantView, queries: Vec<Query>) -> Result<Vec<Answer>, QueryError> {
        let read = &self.ruler.data.read;
        let limits = read.limits.clone();
        let plan = move |query: &Query| Plan::instant(&query.text, query.time_ms, query.lookback_ms, &limits);
        let plans = self.blocking(move || queries.iter().map(plan).collect::<Result<_, _>>()).await?;
        let to_answers = |outputs: Vec<QueryOutput>, _| outputs.into_iter().map(to_answer).collect();
        execute::promql::execute_together(read, view, LeafOptions::default(), plans, to_answers).await
    }

    async fn logql(
        &self,
        view: &TenantView,
        Query { text, time_ms, .. }: Query,
    ) -> Result<Vector, QueryError> {
        let read = &self.ruler.data.read;
        let time_unix_nano = time_ms.max(0) as u64 * 1_000_000;
        let mut plan = self.plan_logql(text, QueryTime::Instant { time_unix_nano }).await?;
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
    async fn remote_write(&self, message: Vec<u8>, written: Written) -> Result<(), QueryError> {
        let Ruler { env, receive, data, .. } = &*self.ruler;
        let bytes = message.len();
        let id = RequestId(env.random.next_u128());
        let mut ticket = receive.admission.ticket_for(&Tenant::new(&self.id.tenant));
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
        let mut decoded = decoded.map_err(|error| {
            QueryError::new(QueryErrorKind::Unavailable, format!("cannot store the result: {error}"))
        })?;
        if written == Written::Again && !oteld_env::mutant("correction-without-revision") {
            set_revisions(&mut decoded.rows, occurrence.arrived_unix_nano);
        }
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

fn to_answer(mut output: QueryOutput) -> Result<Answer, QueryError> {
    let vector = match output.data {
        Data::Vector { samples, .. } => samples,
        Data::Scalar { value, .. } => vec![(Labels::default(), Sample::Float(value))],
        Data::String { .. } | Data::Matrix(_) => return Err(wrong_type()),
    };
    Ok(Answer { vector, warning: output.warnings.pop_first() })
}

/// Gives each point its age as its revision, which needs no knowledge of the earlier ones.
fn set_revisions(rows: &mut WriteRows, now_unix_nano: u64) {
    let WriteRows::Points(rows) = rows else { return };
    for row in rows {
        let age = now_unix_nano.saturating_sub(row.point.time_unix_nano) / PAUSE_MIN.as_nanos() as u64;
        row.point.flags |= revision_flags(u32::try_from(age).unwrap_or(u32::MAX));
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
