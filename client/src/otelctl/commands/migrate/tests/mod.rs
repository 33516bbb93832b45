//! Migrates from stubs of the sources to a stub of oteld. `docs/guides/migrating.md` tests the real servers.
#![allow(clippy::disallowed_methods, reason = "the stubs listen on real sockets")]

mod logs;
mod metrics;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use axum::extract::{Form, State};
use axum::http::{HeaderMap, StatusCode};
use axum::routing::post;
use axum::{Json, Router};
use bytes::Bytes;
use clap::{Parser, Subcommand};
use oteld_api::prompb::{List, TimeSeries};
use oteld_query::promql::STALE;
use prost::Message;
use regex::Regex;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::verify::Report;
use super::{Failure, MigrateOptions, migrate, time};
use crate::options::GlobalOptions;

/// The start of a window.
const START_SECONDS: u64 = 1_699_999_200;

type Parameters = BTreeMap<String, String>;

#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    global: GlobalOptions,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    Migrate(MigrateOptions),
}

/// The rows of the stub of oteld, under the identities that the server gives them.
#[derive(Default)]
struct Stored {
    /// By metric and time: the bits of the value or sum, and the encoded histogram.
    samples: BTreeMap<(String, i64), (u64, Vec<u8>)>,
    /// The times of the lines by stream, content and ordinal.
    lines: BTreeMap<(String, String, usize), u64>,
    /// Samples before this time are rejected.
    retained_ms: i64,
    /// The statuses for the next writes.
    failures: Vec<StatusCode>,
}

type Shared = Arc<Mutex<Stored>>;

async fn write(State(stored): State<Shared>, body: Bytes) -> (StatusCode, &'static str) {
    let mut stored = stored.lock().unwrap();
    if let Some(status) = stored.failures.pop() {
        return (status, "not now");
    }
    let message = snap::raw::Decoder::new().decompress_vec(&body).unwrap();
    let mut response = (StatusCode::NO_CONTENT, "");
    for item in List::decode(&message[..]).unwrap().items {
        let TimeSeries { labels, samples, histograms } = TimeSeries::decode(item).unwrap();
        let floats = samples.into_iter().map(|of| (of.time_ms, (of.value_bits.unwrap_or(0), Vec::new())));
        let histograms = histograms.into_iter().map(|of| (of.time_ms, (of.sum_bits, of.encode_to_vec())));
        for (time_ms, value) in floats.chain(histograms) {
            if time_ms < stored.retained_ms {
                response = (StatusCode::BAD_REQUEST, "older than the retention period");
            } else {
                stored.samples.insert((labels[0].value.escape_ascii().to_string(), time_ms), value);
            }
        }
    }
    response
}

async fn push(State(stored): State<Shared>, headers: HeaderMap, body: Bytes) -> StatusCode {
    let mut stored = stored.lock().unwrap();
    assert_eq!(headers[oteld_api::import::COMPLETE_TIMESTAMPS_HEADER], "true");
    for stream in serde_json::from_slice::<Value>(&body).unwrap()["streams"].as_array().unwrap() {
        let entries = stream["values"].as_array().unwrap();
        for (index, entry) in entries.iter().enumerate() {
            let time: u64 = entry[0].as_str().unwrap().parse().unwrap();
            let ordinal = entries[..index].iter().filter(|other| *other == entry).count();
            stored.lines.insert((stream["stream"].to_string(), entry.to_string(), ordinal), time);
        }
    }
    StatusCode::NO_CONTENT
}

async fn count_samples(State(stored): State<Shared>, Form(form): Form<Parameters>) -> Json<Value> {
    let stored = stored.lock().unwrap();
    let term = Regex::new(r#"__name__="(\w+)"\}\[(\d+)ms\]\)\),"term","(\d+)""#).unwrap();
    let result = term.captures_iter(&form["query"]).map(|term| {
        let last_ms = (time::parse(&form["time"], 0).unwrap() / 1_000_000) as i64;
        let first_ms = last_ms - term[2].parse::<i64>().unwrap() + 1;
        let samples = stored.samples.range((term[1].to_owned(), first_ms)..=(term[1].to_owned(), last_ms));
        let count = samples.filter(|(_, (bits, _))| *bits != STALE).count();
        json!({"metric": {"term": term[3]}, "value": [0, count.to_string()]})
    });
    Json(json!({"data": {"result": Vec::from_iter(result)}}))
}

async fn count_lines(State(stored): State<Shared>, Form(form): Form<Parameters>) -> Json<Value> {
    let last: u64 = form["time"].parse().unwrap();
    let width_ms: u64 = form["query"].rsplit('[').next().unwrap().trim_end_matches("ms]))").parse().unwrap();
    let range = last + 1 - width_ms * 1_000_000..=last;
    let count = stored.lock().unwrap().lines.values().filter(|time| range.contains(time)).count();
    Json(json!({"data": {"result": [{"metric": {}, "value": [0, count.to_string()]}]}}))
}

async fn serve(router: Router) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(axum::serve(listener, router).into_future());
    address
}

struct Fixture {
    stored: Shared,
    endpoint: String,
    source: String,
    state_dir: TempDir,
}

impl Fixture {
    async fn new(source: Router) -> Self {
        let stored = Shared::default();
        let oteld = Router::new()
            .route("/api/v1/write", post(write))
            .route("/loki/api/v1/push", post(push))
            .route("/prometheus/api/v1/query", post(count_samples))
            .route("/loki/api/v1/query", post(count_lines));
        Fixture {
            endpoint: serve(oteld.with_state(stored.clone())).await,
            stored,
            source: serve(source).await,
            state_dir: TempDir::new().unwrap(),
        }
    }

    fn stored(&self) -> MutexGuard<'_, Stored> {
        self.stored.lock().unwrap()
    }

    /// Migrates two windows.
    async fn migrate(&self, kind: &str, further: &[&str]) -> anyhow::Result<Report> {
        let [start, end] = [0, 14_400].map(|offset| format!("{}", START_SECONDS + offset));
        let state_dir = self.state_dir.path().to_str().unwrap();
        let command = ["otelctl", "--endpoint", &self.endpoint, "migrate", kind, &self.source];
        let options = ["--start", &start, "--end", &end, "--state-dir", state_dir];
        let CommandLine { global, command: Command::Migrate(options) } =
            CommandLine::parse_from([&command, further, &options].concat());
        let client = global.connection.client(None).unwrap();
        migrate(&client, &global, &options).await.map_err(|failure| match failure {
            Failure::Source(error) => error,
            Failure::Other(error) => error.into(),
        })
    }

    async fn assert_exact(&self, kind: &str, further: &[&str], summary: &str) {
        let report = self.migrate(kind, further).await.unwrap();
        assert!(report.is_exact() && report.to_string().starts_with(summary), "{report}");
    }

    async fn assert_fails(&self, kind: &str, further: &[&str], cause: &str) {
        let message = self.migrate(kind, further).await.err().unwrap().to_string();
        assert!(message.contains(cause), "{message}");
    }
}

#[tokio::test]
async fn invalid_selector_fails_before_any_request() {
    let mut fixture = Fixture::new(Router::new()).await;
    fixture.endpoint = "127.0.0.1:1".to_owned();
    fixture.assert_fails("prometheus", &["up{job="], "invalid selector: 1:8").await;
    fixture.assert_fails("victoria-metrics", &["rate(up[1m])"], "is not a series selector").await;
    fixture.assert_fails("loki", &[r#"{app="a"} | json"#], "without a pipeline").await;
    fixture.assert_fails("loki", &["{}"], "needs a stream selector").await;
    fixture.assert_fails("loki", &[], "needs a stream selector").await;
}

#[tokio::test]
async fn source_gets_its_own_credentials() {
    let echo = async |headers: HeaderMap| {
        let [login, tenant] = ["authorization", "x-scope-orgid"].map(|name| headers[name].to_str().unwrap());
        (StatusCode::UNAUTHORIZED, format!("{login} of {tenant}"))
    };
    let fixture = Fixture::new(Router::new().fallback(echo)).await;
    let basic = ["--token=own", "--source-tenant=a", "--source-user=me", "--source-password=pw"];
    fixture.assert_fails("prometheus", &basic, "401: Basic bWU6cHc= of a;").await;
    let bearer = ["--token=own", "--source-tenant=b", "--source-token=other"];
    fixture.assert_fails("victoria-metrics", &bearer, "401: Bearer other of b;").await;
}
