//! Runs the query conformance cases in `node/tests/answers/*.yaml` through the public ingest and query APIs.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

use oteld::config::parse_yaml;
use serde::Deserialize;
use serde_json::{Map, Value as Json, json};
use tempfile::TempDir;

use crate::dev::{Ports, terminate, until_ready};
use crate::process::{PATIENCE, Process};
use crate::send::{Front, now, post};
use crate::unexpected::Unexpected;

/// A test case: input data and queries over it. `node/tests/answers/README.md` documents the syntax.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Case {
    name: String,
    /// The reference for the expected behaviour: a specification, or a server and its version.
    source: String,
    #[serde(default)]
    logs: Vec<Map<String, Json>>,
    #[serde(default)]
    metrics: Vec<Map<String, Json>>,
    #[serde(default)]
    spans: Vec<Map<String, Json>>,
    ask: Vec<Question>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Question {
    promql: Option<String>,
    logql: Option<String>,
    traceql: Option<String>,
    get: Option<String>,
    /// Start and end of a range query in seconds before now, and its step in seconds.
    range: Option<(f64, f64, f64)>,
    /// Additional URL query parameters.
    #[serde(default)]
    with: BTreeMap<String, Json>,
    // The expected result: exactly one of the following fields is set.
    is: Option<Json>,
    lines: Option<Vec<String>>,
    labels: Option<Vec<BTreeMap<String, String>>>,
    traces: Option<Vec<String>>,
    json: Option<BTreeMap<String, Json>>,
    refused: Option<String>,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queries_return_the_expected_results() {
    let dir = TempDir::new().unwrap();
    let ports = Ports::free();
    let mut arguments = ports.arguments(&dir.path().join("data"));
    arguments.extend(["--nodes", "1"].map(str::to_owned));
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let process = until_ready(Process::start(&arguments, &dir.path().join("log"))).await;

    let only = std::env::var("ANSWERS").unwrap_or_default();
    let mut asked = 0;
    let mut wrong = String::new();
    for (file, cases) in files() {
        for (number, case) in cases.iter().enumerate().filter(|(_, case)| case.name.contains(&only)) {
            let world = World { front: ports.front(), tenant: format!("{file}-{number}"), now: now() };
            world.send_all(case).await;
            for question in &case.ask {
                asked += 1;
                if let Err(difference) = world.expect(question).await {
                    writeln!(wrong, "{file}, {}: {difference}\n    by {}", case.name, case.source).unwrap();
                }
            }
        }
    }
    terminate(process).await;
    assert!(asked > 0, "no case has {only:?} in its name");
    assert!(wrong.is_empty(), "wrong answers:\n{wrong}");
}

/// Loads all test cases, keyed by file stem.
fn files() -> BTreeMap<String, Vec<Case>> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/answers");
    let files = std::fs::read_dir(&directory).unwrap().map(|entry| entry.unwrap().path());
    let tables = files.filter(|path| path.extension().is_some_and(|extension| extension == "yaml"));
    let read = |path: std::path::PathBuf| {
        let text = std::fs::read_to_string(&path).unwrap();
        let tree = parse_yaml(text.as_bytes()).unwrap_or_else(|error| panic!("{path:?}: {error}"));
        let cases =
            serde_path_to_error::deserialize(tree).unwrap_or_else(|error| panic!("{path:?}: {error}"));
        (path.file_stem().unwrap().to_str().unwrap().to_owned(), cases)
    };
    tables.map(read).collect()
}

/// The context of one test case: its tenant, and the reference time for its `ago` fields.
struct World {
    front: Front,
    tenant: String,
    now: u64,
}

impl World {
    async fn send_all(&self, case: &Case) {
        let groups = [("logs", "Logs", "logRecords", &case.logs), ("traces", "Spans", "spans", &case.spans)];
        for (path, group, member, items) in groups {
            self.send(path, group, member, items, |item| self.item(item)).await;
        }
        self.send("metrics", "Metrics", "metrics", &case.metrics, |item| self.metric(item)).await;
    }

    /// Sends `items` in one OTLP request, grouping consecutive items with the same resource and scope.
    async fn send(
        &self,
        path: &str,
        group: &str,
        member: &str,
        items: &[Map<String, Json>],
        written: impl Fn(Map<String, Json>) -> Json,
    ) {
        let mut groups: Vec<(Json, Json, Vec<Json>)> = Vec::new();
        for item in items {
            let mut item = item.clone();
            let mut resource = item.remove("resource").unwrap_or_else(|| json!({}));
            resource.as_object_mut().unwrap().entry("service.name").or_insert_with(|| json!("s"));
            let scope = item.remove("scope").unwrap_or_else(|| json!({}));
            let item = written(item);
            match groups.last_mut() {
                Some(last) if (&last.0, &last.1) == (&resource, &scope) => last.2.push(item),
                _ => groups.push((resource, scope, vec![item])),
            }
        }
        if groups.is_empty() {
            return;
        }
        let groups: Vec<Json> = groups.into_iter().map(|(resource, scope, items)| {
            json!({"resource": {"attributes": attributes(&resource)}, format!("scope{group}"): [{"scope": scope, member: items}]})
        }).collect();
        let url = format!("{}/v1/{path}", self.front.otlp_http);
        let request = self.front.http.post(url).header("x-scope-orgid", &self.tenant).timeout(PATIENCE);
        let answer = post(request.json(&json!({format!("resource{group}"): groups}))).await;
        let status = answer.status();
        let said = answer.text().await.unwrap();
        assert!(status == 200 && said == "{}", "{}: {status} {said}", self.tenant);
    }

    fn ago(&self, seconds: &Json) -> Json {
        let nanos = (seconds.as_f64().expect("seconds") * 1e9) as i64;
        json!(self.now.saturating_add_signed(-nanos).to_string())
    }

    /// Converts a log record, span, point or event to OTLP/JSON: expands shorthand keys and copies all other
    /// keys.
    fn item(&self, item: Map<String, Json>) -> Json {
        let mut written = Map::new();
        let is_span = item.contains_key("trace");
        let seconds = item.get("seconds").and_then(Json::as_f64).unwrap_or(0.1);
        for (key, value) in item {
            let digits =
                |length: usize| json!(format!("{:0>length$}", value.as_str().expect("an id in quotes")));
            match key.as_str() {
                "ago" if is_span => {
                    written.insert("startTimeUnixNano".into(), self.ago(&value));
                    let end = value.as_f64().unwrap() - seconds;
                    written.insert("endTimeUnixNano".into(), self.ago(&json!(end)));
                }
                "ago" => drop(written.insert("timeUnixNano".into(), self.ago(&value))),
                "start_ago" => drop(written.insert("startTimeUnixNano".into(), self.ago(&value))),
                "seconds" => {}
                "trace" => drop(written.insert("traceId".into(), digits(32))),
                "id" => drop(written.insert("spanId".into(), digits(16))),
                "parent" => drop(written.insert("parentSpanId".into(), digits(16))),
                "attributes" => drop(written.insert(key, attributes(&value))),
                "body" => drop(written.insert(key, any(&value))),
                "value" if value.is_i64() => drop(written.insert("asInt".into(), value)),
                "value" => drop(written.insert("asDouble".into(), value)),
                "events" | "links" => {
                    let items = value.as_array().expect("a list").iter();
                    let items = items.map(|item| self.item(item.as_object().expect("a map").clone()));
                    written.insert(key, items.collect());
                }
                _ => drop(written.insert(key, value)),
            }
        }
        Json::Object(written)
    }

    fn metric(&self, mut metric: Map<String, Json>) -> Json {
        let points = metric.remove("points").expect("a metric has points");
        let points = points.as_array().expect("a list").iter();
        let points: Json = points.map(|point| self.item(point.as_object().expect("a map").clone())).collect();
        let kind = metric.remove("kind").expect("a metric has a kind");
        let data = match kind.as_str().expect("a word") {
            "gauge" => ("gauge", json!({"dataPoints": points})),
            "counter" => {
                ("sum", json!({"dataPoints": points, "isMonotonic": true, "aggregationTemporality": 2}))
            }
            "delta" => {
                ("sum", json!({"dataPoints": points, "isMonotonic": true, "aggregationTemporality": 1}))
            }
            "histogram" => ("histogram", json!({"dataPoints": points, "aggregationTemporality": 2})),
            "exponential" => {
                ("exponentialHistogram", json!({"dataPoints": points, "aggregationTemporality": 2}))
            }
            other => panic!("no kind of metric: {other}"),
        };
        metric.insert(data.0.into(), data.1);
        Json::Object(metric)
    }
}

impl World {
    /// Runs a query and checks its result.
    ///
    /// # Errors
    /// Describes the actual and expected results if they differ.
    async fn expect(&self, question: &Question) -> Result<(), Unexpected> {
        let (path, asked, parameters) = self.url(question);
        let url = format!("{}{path}", self.front.query);
        let request = self.front.http.get(url).query(&parameters).header("x-scope-orgid", &self.tenant);
        let answer = request.send().await?;
        let status = answer.status();
        let body = answer.text().await?;
        if let Some(wanted) = &question.refused {
            let is_refused = status.is_client_error() && body.contains(wanted);
            return if is_refused {
                Ok(())
            } else {
                Err(format!("{asked}\n    got {status} {body}\n    wanted a refusal: {wanted}").into())
            };
        }
        if !status.is_success() {
            return Err(format!("{asked}\n    got {status} {body}").into());
        }
        let body: Json = serde_json::from_str(&body).unwrap_or(Json::String(body));
        let (got, wanted) = if let Some(wanted) = &question.is {
            (values(&body["data"]), wanted.clone())
        } else if let Some(wanted) = &question.lines {
            (entries(&body).iter().map(|(line, _)| json!(line)).collect(), json!(wanted))
        } else if let Some(wanted) = &question.labels {
            // Compare only the expected labels; a missing label counts as empty.
            let found = entries(&body);
            let of = |(at, (_, labels)): (usize, &(String, Json))| -> Json {
                let names = wanted.get(at).into_iter().flat_map(BTreeMap::keys);
                names.map(|name| (name.clone(), json!(labels[name].as_str().unwrap_or("")))).collect()
            };
            (found.iter().enumerate().map(of).collect(), json!(wanted))
        } else if let Some(wanted) = &question.traces {
            let traces = body["traces"].as_array().cloned().unwrap_or_default();
            let id =
                |trace: &Json| trace["traceID"].as_str().unwrap_or("").trim_start_matches('0').to_owned();
            let mut ids: Vec<String> = traces.iter().map(id).collect();
            ids.sort();
            (json!(ids), json!(wanted))
        } else {
            let wanted = question.json.as_ref().expect("a question says what is wanted");
            let found = wanted.keys().map(|at| (at.clone(), body.pointer(at).cloned().unwrap_or(Json::Null)));
            (found.collect(), json!(wanted))
        };
        if is_same(&got, &wanted) {
            Ok(())
        } else {
            Err(format!("{asked}\n    got    {got}\n    wanted {wanted}").into())
        }
    }

    /// Returns the URL path, query text and URL parameters of a query.
    fn url<'a>(&self, question: &'a Question) -> (String, &'a str, Vec<(String, String)>) {
        let at = |ago: f64| format!("{:.3}", self.now as f64 / 1e9 - ago);
        let mut parameters = BTreeMap::new();
        if let Some((from, to, step)) = question.range {
            parameters.extend([("start", at(from)), ("end", at(to)), ("step", step.to_string())]);
        }
        let kind = if question.range.is_some() { "query_range" } else { "query" };
        let (path, asked) = if let Some(query) = &question.promql {
            parameters.entry("time").or_insert_with(|| at(0.0));
            (format!("/prometheus/api/v1/{kind}"), query)
        } else if let Some(query) = &question.logql {
            // Log queries need a range; a metric query without a range is an instant query.
            if question.lines.is_some() || question.labels.is_some() {
                parameters.entry("start").or_insert_with(|| at(3600.0));
                parameters.entry("end").or_insert_with(|| at(-60.0));
                parameters.insert("direction", "forward".to_owned());
                ("/loki/api/v1/query_range".to_owned(), query)
            } else {
                parameters.entry("time").or_insert_with(|| at(0.0));
                (format!("/loki/api/v1/{kind}"), query)
            }
        } else if let Some(query) = &question.traceql {
            parameters.entry("start").or_insert_with(|| at(3600.0));
            parameters.entry("end").or_insert_with(|| at(-60.0));
            for name in ["start", "end"] {
                let whole = parameters[name].split('.').next().unwrap().to_owned();
                parameters.insert(name, whole);
            }
            ("/tempo/api/search".to_owned(), query)
        } else {
            let path = question.get.as_ref().expect("a question has promql, logql, traceql or get");
            (path.clone(), path)
        };
        let name = if question.traceql.is_some() { "q" } else { "query" };
        let mut parameters: BTreeMap<String, String> =
            parameters.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        if question.get.is_none() {
            parameters.insert(name.to_owned(), asked.clone());
        }
        let text = |value: &Json| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        parameters.extend(question.with.iter().map(|(name, value)| (name.clone(), text(value))));
        (path, asked, parameters.into_iter().collect())
    }
}

/// Converts a JSON object to an OTLP/JSON attribute list.
fn attributes(of: &Json) -> Json {
    let attributes = of.as_object().expect("attributes are a map").iter();
    attributes.map(|(key, value)| json!({"key": key, "value": any(value)})).collect()
}

/// Converts a JSON value to an OTLP `AnyValue`.
fn any(value: &Json) -> Json {
    match value {
        Json::Null => json!({}),
        Json::Bool(value) => json!({"boolValue": value}),
        Json::Number(number) if number.is_f64() => json!({"doubleValue": number}),
        Json::Number(number) => json!({"intValue": number.to_string()}),
        Json::String(text) => json!({"stringValue": text}),
        Json::Array(values) => json!({"arrayValue": {"values": values.iter().map(any).collect::<Json>()}}),
        Json::Object(_) => json!({"kvlistValue": {"values": attributes(value)}}),
    }
}

/// Extracts the log lines and their stream labels from a Loki response, in response order.
fn entries(answer: &Json) -> Vec<(String, Json)> {
    let streams = answer["data"]["result"].as_array().expect("streams").iter();
    let entries = streams.flat_map(|stream| {
        let entries = stream["values"].as_array().expect("entries").iter();
        entries.map(|entry| (entry[1].as_str().unwrap().to_owned(), stream["stream"].clone()))
    });
    entries.collect()
}

/// Reduces a metric query result to a scalar, or to a map from labels (`a=b,c=d`, without `__name__`) to
/// sample values.
fn values(data: &Json) -> Json {
    let number = |pair: &Json| {
        let text = pair[1].as_str().unwrap_or("a histogram");
        text.parse::<f64>()
            .ok()
            .filter(|value| value.is_finite())
            .map_or_else(|| json!(text), |value| json!(value))
    };
    if data["resultType"] == "scalar" {
        return number(&data["result"]);
    }
    let series = data["result"].as_array().expect("series").iter();
    let series = series.map(|one| {
        let labels = one["metric"].as_object().expect("labels").iter();
        let labels = labels.filter(|(name, _)| *name != "__name__");
        let labels: BTreeMap<&String, &str> =
            labels.map(|(name, value)| (name, value.as_str().unwrap())).collect();
        let labels: Vec<String> = labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let value = match one.get("values") {
            Some(values) => values.as_array().unwrap().iter().map(number).collect(),
            None => number(&one["value"]),
        };
        (labels.join(","), value)
    });
    series.collect()
}

/// Compares JSON values, with a relative tolerance of 1e-9 for numbers.
fn is_same(a: &Json, b: &Json) -> bool {
    match (a, b) {
        (Json::Number(a), Json::Number(b)) => {
            let a = a.as_f64().unwrap();
            let b = b.as_f64().unwrap();
            (a - b).abs() <= 1e-9 * a.abs().max(b.abs())
        }
        (Json::Array(a), Json::Array(b)) => a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_same(a, b)),
        (Json::Object(a), Json::Object(b)) => {
            a.len() == b.len() && a.iter().all(|(key, a)| b.get(key).is_some_and(|b| is_same(a, b)))
        }
        _ => a == b,
    }
}
