//! Plans queries and executes them on a few rows, and decodes leaf messages and rollup blocks.

use std::sync::{Arc, LazyLock};

use oteld_columnar::model::{Shard, Signal, Tenant};
use oteld_columnar::scan::{QueryMemory, RowSet, Scan, ScanBudget};
use oteld_query::logql::{Direction, QueryParameters, QueryResult, QueryTime};
use oteld_query::promql::{Execution, LOOKBACK_MS, Plan, Timeline};
use oteld_query::traceql::metrics::Intervals;
use oteld_query::traceql::{MetricsRound, NamesOf, NamesRequest, SearchRequest};
use oteld_query::{LeafContext, LeafReply, LeafRequest, Limits, QueryError, Request, logql, promql, traceql};
use oteld_store::Pin;

use crate::dataset::{self, MINUTE_NANOS, TIME_UNIX_NANO};
use crate::store;

/// Low limits keep legitimately expensive queries from being reported as hangs.
static LIMITS: LazyLock<Limits> =
    LazyLock::new(|| Limits { series_max: 1000, samples_max: 20_000, steps_max: 100, ..Limits::default() });

static DATA: LazyLock<Pin> = LazyLock::new(|| {
    store::block_on(async {
        let store = store::open(store::disk()).await.expect("an empty store opens");
        let metrics = dataset::rows(Signal::Metrics, 1, 64);
        let spans = dataset::rows(Signal::Traces, 1, 8);
        for rows in [metrics, spans, dataset::log_rows(&dataset::LINES)] {
            store.append(&dataset::batch(0, rows), &[0]).await.expect("a valid batch");
        }
        store.flush().await.expect("valid rows");
        store.pin()
    })
});

pub(crate) fn budget() -> ScanBudget {
    ScanBudget::with_memory(100_000, 64 << 20, Arc::new(QueryMemory::new("memory", 64 << 20)))
}

fn execute(scan: &dyn Scan, query: impl FnOnce(&LeafContext<'_>) -> Result<(), QueryError>) {
    let tenant = Tenant::default();
    let shards = Arc::new([Shard(0)].into());
    let _ = query(&LeafContext { scan, tenant, shards, budget: &budget(), limits: &LIMITS });
}

/// Reads `data` as a leaf request and as a reply. Nodes trust each other's plans, so the request is not executed.
pub fn leaf_message(data: &[u8]) {
    if let Ok(request) = LeafRequest::decode(data) {
        let _ = (request.partitioning(), request.encode());
    }
    if let Ok(reply) = LeafReply::decode(data) {
        let _ = (reply.decoded_bytes(data.len()), reply.encode());
    }
}

pub fn rollup_block(data: &[u8]) {
    let _ = promql::rollup::check_block(data);
}

/// Executes a request on `rows`, for the seeds.
pub fn reply_to(request: &LeafRequest, rows: &RowSet) -> Result<LeafReply, QueryError> {
    let tenant = Tenant::default();
    let shards = Arc::new([Shard(0)].into());
    oteld_query::leaf(
        &LeafContext { scan: rows, tenant, shards, budget: &budget(), limits: &LIMITS },
        request,
    )
}

pub fn promql(text: &str) {
    let _ = oteld_query::duration::prometheus_duration_ms(text);
    if promql::format_query(text, &LIMITS).is_ok() {
        execute_promql(&*DATA, text);
    }
}

/// Runs queries that read the inverted index and search encoded bodies, which plain scans do not.
pub(crate) fn search(scan: &dyn Scan) {
    execute_promql(scan, r#"m{a!="b"} or n_count{a="b"}"#);
    execute_logql(scan, &plan_logql(r#"{service_name="a"} |= "took 1""#).expect("a valid query"));
}

fn execute_promql(scan: &dyn Scan, text: &str) {
    let [start_ms, end_ms] = [TIME_UNIX_NANO.start, TIME_UNIX_NANO.end].map(|time| time as i64 / 1_000_000);
    execute(scan, |context| {
        let plan = Plan::range(text, Timeline { start_ms, end_ms, step_ms: 60_000 }, LOOKBACK_MS, &LIMITS);
        let mut execution =
            Execution::new(plan.or_else(|_| Plan::instant(text, end_ms, LOOKBACK_MS, &LIMITS))?);
        loop {
            let reply = execution.request().map(|request| request.execute(context)).transpose()?;
            if execution.advance(Vec::from_iter(reply), &LIMITS, context.budget)?.is_some() {
                return Ok(());
            }
        }
    });
}

pub fn logql(text: &str) {
    let _ = logql::parse_selector(text, LIMITS.query_length_max);
    if let Ok(formatted) = logql::format_query(text, LIMITS.query_length_max) {
        assert!(logql::parse(&formatted, usize::MAX).is_ok(), "formatting broke the query");
    }
    if let Ok(plan) = plan_logql(text) {
        execute_logql(&*DATA, &plan);
    }
}

/// Runs every stage that parses log lines or label values on `line`.
pub fn log_line(line: &str) {
    const PIPELINES: [&str; 9] = [
        "| json | status > 1 or took > 1s",
        r#"| json x="a.b[1]", y="a""#,
        r#"| logfmt | took > 1s or size > 1KB or addr = ip("10.0.0.0/8")"#,
        "| logfmt --strict --keep-empty",
        "| unpack | decolorize",
        "| pattern `<a> <_> [<time>] <b>` | line_format `{{ fromJson .b }}`",
        r#"|= ip("10.0.0.0/8") != ip("::2")"#,
        "|> `<_> GET <_>`",
        "| label_format a=`{{ urldecode __line__ }}`, b=`{{ b64dec __line__ }}`, c=`{{ unixToTime __line__ }}`",
    ];
    static PLANS: LazyLock<[logql::Plan; 9]> = LazyLock::new(|| {
        PIPELINES.map(|stages| plan_logql(&format!(r#"{{service_name="a"}} {stages}"#)).expect(stages))
    });
    let mut rows = RowSet::default();
    rows.add(&Tenant::default(), Shard(0), dataset::log_rows(&[line]));
    PLANS.iter().for_each(|plan| execute_logql(&rows, plan));
}

fn plan_logql(text: &str) -> Result<logql::Plan, QueryError> {
    let start_unix_nano = TIME_UNIX_NANO.start;
    let end_unix_nano = TIME_UNIX_NANO.end;
    let kind = QueryTime::Range { start_unix_nano, end_unix_nano, step_nanos: MINUTE_NANOS };
    logql::plan(text, QueryParameters { kind, limit: 10, direction: Direction::Backward }, &LIMITS)
}

fn execute_logql(scan: &dyn Scan, plan: &logql::Plan) {
    execute(scan, |context| {
        let result = match plan {
            logql::Plan::Entries(request) => {
                request.finish(vec![request.execute(context)?], context.budget)?
            }
            logql::Plan::Metric(plan) => {
                let reply = plan.request().map(|request| request.execute(context)).transpose()?;
                plan.finish(Vec::from_iter(reply), &LIMITS, context.budget)?
            }
        };
        if let QueryResult::Entries(entries) = result {
            logql::detect_fields(&entries);
        }
        Ok(())
    });
}

pub fn traceql(text: &str) {
    let length_max = LIMITS.query_length_max;
    execute(&*DATA, |context| {
        let request = SearchRequest {
            query: traceql::parse(text, length_max)?,
            time_unix_nano: TIME_UNIX_NANO,
            trace_duration_nanos: (0, u64::MAX),
            limit: 10,
            spans_per_trace: 3,
        };
        request.execute(context).map(drop)
    });
    execute(&*DATA, |context| {
        let query = traceql::parse_metrics(text, length_max)?;
        let intervals = Intervals::aligned(TIME_UNIX_NANO, MINUTE_NANOS, LIMITS.steps_max)?;
        let mut execution = traceql::MetricsExecution::new(query, intervals, 3);
        while let Some(request) = execution.request() {
            match request {
                MetricsRound::Series(request) => {
                    execution.receive_series(&[request.execute(context)?], &LIMITS, context.budget)?;
                }
                MetricsRound::Compare(request) => execution.receive_counts(vec![request.execute(context)?]),
            }
        }
        execution.finish(&LIMITS, context.budget).map(drop)
    });
    execute(&*DATA, |context| {
        let field = traceql::parser::parse_field(text);
        let query = traceql::parse_unfinished(text, length_max);
        let request = NamesRequest { of: NamesOf::Values { field, query }, time_unix_nano: TIME_UNIX_NANO };
        request.execute(context).map(drop)
    });
}
