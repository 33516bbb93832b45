//! Golden files of leaf requests, with one directory per version of their encoding. During a rolling upgrade, storage
//! nodes must execute the requests of the previous release.
//!
//! `cargo test -p oteld-query --test golden -- --ignored` adds the next directory. If the last version has not
//! been released, delete its directory first.

#![allow(clippy::unwrap_used, reason = "a test may")]
#![allow(clippy::disallowed_methods, reason = "reads files of the repository")]

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use oteld_columnar::model::{Shard, Tenant};
use oteld_columnar::scan::{RowSet, ScanBudget, Watermark};
use oteld_query::analysis::statistics::zeros::ActivityRequest;
use oteld_query::changes::ChangesRequest;
use oteld_query::deletion::{NewestTimesRequest, RollupDaysRequest, UnmatchedNamesRequest};
use oteld_query::traceql::{NamesOf, NamesRequest, SearchRequest, TracesRequest};
use oteld_query::{LeafContext, LeafRequest, Limits, logql, promql, traceql};
use oteld_types::tombstone::Deletion;
use oteld_types::{LogPrefix, ReplicaId, Signal, Window};

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden")
}

/// Returns the golden file directory of each encoding version, oldest first.
fn versions() -> Vec<PathBuf> {
    let entries = fs::read_dir(folder()).unwrap().map(|entry| entry.unwrap().path());
    let mut versions: Vec<PathBuf> = entries.filter(|path| path.is_dir()).collect();
    versions.sort();
    versions
}

/// Returns examples of leaf requests, keyed by golden file name.
fn requests() -> BTreeMap<&'static str, LeafRequest> {
    let limits = Limits::default();
    let time_unix_nano = 1_000_000_000..2_000_000_000;
    let prom = |query: &str| {
        let plan = promql::Plan::instant(query, 1_000_000, promql::LOOKBACK_MS, &limits).unwrap();
        LeafRequest::Samples(plan.leaf_request().unwrap())
    };
    let log = |query: &str| {
        let kind = logql::QueryTime::Range {
            start_unix_nano: time_unix_nano.start,
            end_unix_nano: time_unix_nano.end,
            step_nanos: 100_000_000,
        };
        let parameters = logql::QueryParameters { kind, limit: 10, direction: logql::Direction::Backward };
        match logql::plan(query, parameters, &limits).unwrap() {
            logql::Plan::Entries(request) => LeafRequest::LogEntries(request),
            logql::Plan::Metric(plan) => LeafRequest::LogSamples(plan.request().unwrap()),
        }
    };
    let search = SearchRequest {
        query: traceql::parse("{ span.http.route = \"/cart\" && duration > 1s }", 1000).unwrap(),
        time_unix_nano: time_unix_nano.clone(),
        trace_duration_nanos: (0, u64::MAX),
        limit: 10,
        spans_per_trace: 3,
    };
    let names = NamesRequest { of: NamesOf::Services, time_unix_nano: time_unix_nano.clone() };
    let traces = TracesRequest { trace_ids: [[7; 16]].into(), time_unix_nano: 0..u64::MAX };
    let prefix = LogPrefix { boot: 2, nonce: 9, sequence: 40 };
    let since = vec![Watermark { replica: ReplicaId(7), prefix, shards: [Shard(0)].into() }];
    let changes = ChangesRequest { signal: Signal::Logs, time_unix_nano: time_unix_nano.clone(), since };
    let deletion = Deletion {
        tenant: "default".into(),
        signal: Signal::Metrics,
        query: "requests_total{job=\"cart\"}".into(),
        promoted_attributes: vec!["service.name".into()],
        time_unix_nano: time_unix_nano.clone(),
        keep_seconds: None,
        future_unix_nano: vec![3_000_000_000],
    };
    BTreeMap::from([
        ("changes", changes.into()),
        ("deletion-newest-times", NewestTimesRequest(deletion.clone()).into()),
        ("deletion-rollup-days", RollupDaysRequest(deletion.clone()).into()),
        ("deletion-unmatched-names", UnmatchedNamesRequest(deletion).into()),
        ("statistics-activity", ActivityRequest { signal: Signal::Traces, window: Window(0) }.into()),
        ("promql-rate", prom("sum by (job) (rate(requests_total{job=~\"c.*\"}[5m]))")),
        ("logql-lines", log("{service_name=\"cart\"} |= \"error\" | json | status >= 500")),
        ("logql-counts", log("sum by (level) (count_over_time({service_name=\"cart\"}[1s]))")),
        ("traceql-search", LeafRequest::Search(search)),
        ("traceql-names", LeafRequest::Names(names)),
        ("traceql-traces", LeafRequest::Traces(traces)),
    ])
}

#[test]
fn requests_of_every_version_are_answered() {
    let versions = versions();
    assert!(!versions.is_empty());
    for version in versions {
        let limits: Limits = rmp_serde::from_slice(&fs::read(version.join("limits")).unwrap()).unwrap();
        let files = fs::read_dir(&version).unwrap().map(|entry| entry.unwrap().path());
        for file in files.filter(|file| !file.ends_with("limits")) {
            let name = file.display();
            let request = LeafRequest::decode(&fs::read(&file).unwrap()).unwrap();
            let context = LeafContext {
                scan: &RowSet::default(),
                tenant: Tenant::default(),
                shards: Arc::new([Shard(0)].into()),
                budget: &ScanBudget::unlimited(),
                limits: &limits,
            };
            oteld_query::leaf(&context, &request).unwrap_or_else(|error| panic!("{name}: {error:?}"));
        }
    }
}

/// Returns a TraceQL request whose filter is negated `count` times, by repeating the encoding of one negation.
fn negated_request(count: usize) -> Vec<u8> {
    const NOT: &[u8] = b"\x81\xa3Not";
    let LeafRequest::Search(mut search) = requests().remove("traceql-search").unwrap() else {
        unreachable!()
    };
    search.query = traceql::parse("{ !(span.a = 1 && span.b = 2) }", 1000).unwrap();
    let bytes = LeafRequest::Search(search).encode().unwrap();
    let at = bytes.windows(NOT.len()).position(|found| found == NOT).unwrap();
    [&bytes[..at], &NOT.repeat(count)[..], &bytes[at + NOT.len()..]].concat()
}

#[test]
fn a_request_beyond_the_nesting_limit_is_rejected() {
    LeafRequest::decode(&negated_request(200)).unwrap();
    LeafRequest::decode(&negated_request(1025)).unwrap_err();
}

#[test]
fn requests_of_the_deepest_queries_decode() {
    let limits = Limits::default();
    let query = format!("sum({}x{}{})", "abs(".repeat(60), ")".repeat(60), " + 1".repeat(190));
    let plan = promql::Plan::instant(&query, 1_000_000, promql::LOOKBACK_MS, &limits).unwrap();
    let LeafRequest::Search(mut search) = requests().remove("traceql-search").unwrap() else {
        unreachable!()
    };
    let query = format!("{{ {}span.a{} > 1{} }}", "!(".repeat(30), " + span.b".repeat(95), ")".repeat(30));
    search.query = traceql::parse(&query, 10_000).unwrap();
    for request in [LeafRequest::Samples(plan.leaf_request().unwrap()), LeafRequest::Search(search)] {
        LeafRequest::decode(&request.encode().unwrap()).unwrap();
    }
}

/// A newer front may send a limit that this version does not know.
#[test]
fn unknown_limits_are_ignored() {
    let sent = BTreeMap::from([("series_max", 7_u64), ("planets_max", 9)]);
    let limits: Limits = rmp_serde::from_slice(&rmp_serde::to_vec_named(&sent).unwrap()).unwrap();
    assert_eq!(limits, Limits { series_max: 7, ..Limits::default() });
}

#[test]
#[ignore = "writes the files of a new version"]
fn write_the_next_version() {
    fs::create_dir_all(folder()).unwrap();
    let version = folder().join((versions().len() + 1).to_string());
    fs::create_dir_all(&version).unwrap();
    fs::write(version.join("limits"), rmp_serde::to_vec_named(&Limits::default()).unwrap()).unwrap();
    for (name, request) in requests() {
        fs::write(version.join(name), request.encode().unwrap()).unwrap();
    }
}
