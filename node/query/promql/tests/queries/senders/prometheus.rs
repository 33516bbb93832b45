//! Compares the errors of oteld with those of a real Prometheus on the same generated points.
//!
//! The version in Debian has no OTLP receiver, so this test backfills what that would store by default: `job` and
//! `instance` name a series, start times and deltas are dropped, and each timestamp has one sample.

// Prometheus is a real process, with real files and sockets.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use oteld_columnar::model::{Point, PointValue};
use tempfile::TempDir;

use super::generate::{END, Gateways, Scenario, Style};
use super::{GAUGE, INCREASE, MEDIAN, RANGE, TRUE_MEDIAN, ask, describe, truth};
use crate::world::START;

const SCENARIOS: u64 = 400;
const STEP_SECONDS: usize = 97;
const START_TIMEOUT: Duration = Duration::from_secs(300);

/// Appends the samples of a scenario in the OpenMetrics format, with its seed as their job.
fn write_samples(text: &mut String, seed: u64) {
    let mut samples = BTreeMap::<(String, u64), f64>::new();
    for (source, [requests, latency, memory, _]) in Scenario::generate(seed).streams(END) {
        let id =
            source.resource.iter().find(|(key, _)| *key == "service.instance.id").map_or("", |(_, id)| id);
        let labels = format!("job=\"{seed}\",instance=\"{id}\"");
        for Point { time_unix_nano, value, .. } in [requests, latency, memory].into_iter().flatten() {
            let mut add =
                |series: String, value: f64| samples.insert((series, time_unix_nano / 1_000_000), value);
            match value {
                PointValue::Double(value) => _ = add(format!("memory{{{labels}}}"), value),
                PointValue::Int(count) if !source.is_delta => {
                    _ = add(format!("requests_total{{{labels}}}"), count as f64)
                }
                PointValue::Histogram(histogram) if !source.is_delta => {
                    for (le, count) in
                        [("1", histogram.bucket_counts[0]), ("2", histogram.count), ("+Inf", histogram.count)]
                    {
                        add(format!("latency_bucket{{{labels},le=\"{le}\"}}"), count as f64);
                    }
                }
                _ => {}
            }
        }
    }
    for ((series, time_ms), value) in samples {
        writeln!(text, "{series} {value} {}.{:03}", time_ms / 1000, time_ms % 1000)
            .expect("a string accepts all text");
    }
}

fn promtool(arguments: &[&str]) -> Option<Vec<u8>> {
    let output = Command::new("promtool").args(arguments).output().expect("promtool is on the path");
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    output.status.success().then_some(output.stdout)
}

/// A server that has the samples of all scenarios.
struct Prometheus {
    process: Child,
    url: String,
    _directory: TempDir,
}

impl Prometheus {
    fn start() -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = |name: &str| directory.path().join(name).display().to_string();
        let mut text = String::new();
        (0..SCENARIOS).for_each(|seed| write_samples(&mut text, seed));
        std::fs::write(path("samples"), text + "# EOF\n").expect("the directory is writable");
        promtool(&["tsdb", "create-blocks-from", "openmetrics", &path("samples"), &path("data")])
            .expect("the samples are valid");

        let address = TcpListener::bind("127.0.0.1:0")
            .and_then(|port| port.local_addr())
            .expect("a free port")
            .to_string();
        let process = Command::new("prometheus")
            .args(["--config.file=/dev/null", "--log.level=warn", "--storage.tsdb.retention.time=100y"])
            .args(["--storage.tsdb.path", &path("data"), "--web.listen-address", &address])
            .stdin(Stdio::null())
            .spawn()
            .expect("prometheus is on the path");
        let server = Prometheus { process, url: format!("http://{address}"), _directory: directory };
        let begun = Instant::now();
        while promtool(&["query", "instant", &server.url, "1"]).is_none() {
            assert!(begun.elapsed() < START_TIMEOUT, "Prometheus has not started");
            std::thread::sleep(Duration::from_millis(500));
        }
        server
    }

    /// Returns the value of a query for each seed that has one.
    fn ask(&self, query: &str, seconds: i64) -> BTreeMap<u64, f64> {
        let by_job = query.replace("sum(", "sum by (job) (").replace("by (le)", "by (job, le)");
        let time = format!("--time={}", START + seconds);
        let json = promtool(&["query", "instant", "-o", "json", &time, &self.url, &by_job]).expect(query);
        let parse = |sample: &serde_json::Value| {
            Some((
                sample["metric"]["job"].as_str()?.parse().ok()?,
                sample["value"][1].as_str()?.parse().ok()?,
            ))
        };
        let samples: Vec<serde_json::Value> = serde_json::from_slice(&json).expect("promtool prints a list");
        samples.iter().map(|sample| parse(sample).expect("a sample with a job")).collect()
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        self.process.kill().and_then(|()| self.process.wait()).expect("the process is a child");
    }
}

/// The true value of a query, and the precision with which points can show it.
struct Truth {
    value: f64,
    precision: f64,
}

impl Truth {
    fn of(scenario: &Scenario, query: &str, now: f64) -> Self {
        let started = scenario.processes.iter().filter(|process| process.start < now);
        match query {
            MEDIAN => Truth { value: TRUE_MEDIAN, precision: 0.05 },
            GAUGE => {
                // A process appears with its first point, and has stopped at some time before its next one was due.
                let running = started.filter(|process| {
                    process.exports[0].0 <= now && process.last() + scenario.interval > now
                });
                let stopping = running.clone().filter(|process| process.last() < now);
                Truth {
                    value: running.map(|process| process.memory).sum(),
                    precision: stopping.map(|process| process.memory).sum(),
                }
            }
            _ => {
                let active = started.filter(|process| process.last() + scenario.interval > now - RANGE);
                Truth {
                    value: active.clone().map(|process| process.events(now - RANGE, now)).sum(),
                    precision: scenario.events_max * active.count() as f64,
                }
            }
        }
    }

    fn error(&self, answer: Option<f64>) -> f64 {
        (answer.filter(|value| !value.is_nan()).unwrap_or(0.0) - self.value).abs()
    }
}

/// Returns whether `docs/metrics-model.md` lists a case as one in which Prometheus can be nearer.
fn is_documented_exception(scenario: &Scenario, query: &str, now: f64, warns: bool) -> bool {
    if query == GAUGE {
        // Prometheus makes one series of all processes without an id, which is right if there is one at that time.
        return !scenario.has_id() && (scenario.gateways != Gateways::Transparent || scenario.replicas > 1);
    }
    truth(scenario, query, now, END).is_none() || warns && scenario.style == Style::IntervalsAsCumulative
}

#[test]
#[ignore = "slow, and needs prometheus and promtool on the path"]
fn answers_are_no_further_from_the_truth_than_those_of_prometheus() {
    let prometheus = Prometheus::start();
    let scenarios = Vec::from_iter((0..SCENARIOS).map(Scenario::generate));
    let worlds = Vec::from_iter(scenarios.iter().map(|scenario| scenario.world(END)));
    let mut compared = 0;
    let mut further = Vec::new();
    for query in [INCREASE, MEDIAN, GAUGE] {
        for seconds in (100..END as i64).step_by(STEP_SECONDS) {
            let now = seconds as f64;
            for (seed, theirs) in prometheus.ask(query, seconds) {
                let scenario = &scenarios[seed as usize];
                let ours = ask(&worlds[seed as usize], query, now);
                let exact = Truth::of(scenario, query, now);
                let excess = exact.error(ours.value) - exact.error(Some(theirs));
                if excess > exact.precision && !is_documented_exception(scenario, query, now, ours.warns) {
                    further.push(format!(
                        "seed {seed}, {}: {query} at {now} is {:?}, in Prometheus {theirs}, and in truth {}",
                        describe(scenario),
                        ours.value,
                        exact.value
                    ));
                }
                compared += 1;
            }
        }
    }
    assert!(compared > 10 * SCENARIOS, "Prometheus has only {compared} answers");
    assert!(further.is_empty(), "{}", further.join("\n"));
}
