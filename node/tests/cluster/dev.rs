//! Tests `oteld dev`: self-telemetry, graceful shutdown and persistence across restarts.

use std::path::Path;

use tempfile::TempDir;
use tokio::time::Instant;

use crate::harness::{client, complaints};
use crate::ports::free_ports;
use crate::process::{Process, until};
use crate::send::{Front, Way, logs, now};

/// The listening ports of a development cluster.
pub(crate) struct Ports {
    pub(crate) query: u16,
    pub(crate) grpc: u16,
    pub(crate) http: u16,
    /// The first of five consecutive inter-node ports, for up to four storage nodes and the front.
    node: u16,
}

impl Ports {
    pub(crate) fn free() -> Ports {
        let [query, grpc, http] = free_ports();
        loop {
            let row: [u16; 5] = free_ports();
            if row.windows(2).all(|pair| pair[1] == pair[0] + 1) {
                return Ports { query, grpc, http, node: row[0] };
            }
        }
    }

    pub(crate) fn front(&self) -> Front {
        Front::at(self.query, self.grpc, self.http)
    }

    /// Spawns `oteld dev` with the data directory `data`, without waiting for readiness.
    fn begin(&self, data: &Path, log: &Path) -> Process {
        let arguments = self.arguments(data);
        Process::start(&arguments.iter().map(String::as_str).collect::<Vec<_>>(), log)
    }

    /// Returns the `oteld dev` command line for these ports and the data directory `data`.
    pub(crate) fn arguments(&self, data: &Path) -> Vec<String> {
        let local = |port: u16| format!("127.0.0.1:{port}");
        let query = local(self.query);
        let grpc = local(self.grpc);
        let http = local(self.http);
        let data = data.to_str().unwrap();
        let node = self.node.to_string();
        let listen = ["--otlp-grpc", &grpc, "--otlp-http", &http, "--query", &query, "--node-port", &node];
        [&["dev", "--data-dir", data], &listen[..]].concat().into_iter().map(str::to_owned).collect()
    }

    /// Starts `oteld dev` and waits until it reports readiness.
    async fn start(&self, data: &Path, log: &Path) -> Process {
        until_ready(self.begin(data, log)).await
    }
}

pub(crate) async fn until_ready(mut process: Process) -> Process {
    until("oteld dev is ready", async || {
        if let Some(status) = process.ended() {
            panic!("it ended with {status}: {}", process.output());
        }
        let output = process.output();
        if output.contains("oteld is ready") { Ok(()) } else { Err(output.into()) }
    })
    .await;
    process
}

/// Sends SIGTERM, asserts a successful exit within 15 s, and returns the process output.
pub(crate) async fn terminate(mut process: Process) -> String {
    let started = Instant::now();
    process.terminate();
    let status =
        until("oteld dev ends", async || process.ended().ok_or_else(|| process.output().into())).await;
    assert!(status.success(), "{status}: {}", process.output());
    assert!(started.elapsed().as_secs() < 15, "it took {:?} to stop", started.elapsed());
    process.output()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dev_cluster_starts_stops_and_keeps_its_data() {
    let dir = TempDir::new().unwrap();
    let data = dir.path().join("data");
    let log = dir.path().join("log");
    let ports = Ports::free();
    let process = ports.start(&data, &log).await;
    let front = ports.front();
    let time = now();
    front.store(&logs("shop", [(time, "hello".to_owned())]), Way::Grpc).await;
    assert_eq!(front.lines("shop", time..time + 1).await.unwrap().len(), 1);

    // A gRPC port must not return 200 to a plain HTTP client, which would treat it as an acknowledgement.
    for (port, path) in [(ports.grpc, "v1/logs"), (ports.node, "api/v1/write")] {
        let sent = client().post(format!("http://127.0.0.1:{port}/{path}")).body("{}").send().await.unwrap();
        assert_eq!(sent.status(), 415, "{path}");
        assert!(sent.text().await.unwrap().contains("accepts only gRPC"));
    }

    // A second process refuses to use the locked data directory and reports why.
    let mut second = Ports::free().begin(&data, &dir.path().join("second.log"));
    let status =
        until("the second process ends", async || second.ended().ok_or_else(|| second.output().into())).await;
    assert!(!status.success());
    assert!(second.output().contains("is in use by another process"), "{}", second.output());

    let headers = [("x-scope-orgid".parse().unwrap(), "oteld".parse().unwrap())].into_iter().collect();
    let own = Front {
        http: reqwest::Client::builder().no_proxy().default_headers(headers).build().unwrap(),
        ..ports.front()
    };
    until("its own metrics, logs and traces are there", async || {
        let nodes = own.prometheus_value("count(oteld_store_rows{signal=\"logs\"} > 0)").await?;
        let logs = own.log_count("sum(count_over_time({service_name=\"oteld\"}[1h]))").await?;
        let services = own.ask("/jaeger/api/services", &[]).await?;
        let traced = services["data"].as_array().unwrap().contains(&"oteld".into());
        if nodes == 3.0 && logs > 0.0 && traced {
            Ok(())
        } else {
            Err(format!("{nodes} nodes, {logs} logs, {services}").into())
        }
    })
    .await;

    let found =
        own.ask("/tempo/api/search", &[("q", "{ span.http.response.status_code = 200 }")]).await.unwrap();
    assert_eq!(found["traces"][0]["rootServiceName"], "oteld", "{found}");

    let output = terminate(process).await;
    assert_eq!(complaints(&output), Vec::<String>::new(), "nothing to complain of");

    let mut fewer = Process::start(&["dev", "--nodes", "2", "--data-dir", data.to_str().unwrap()], &log);
    until("fewer nodes are refused", async || fewer.ended().ok_or_else(|| fewer.output().into())).await;
    assert!(fewer.output().contains("holds 3 storage nodes"), "{}", fewer.output());
    let mut wrong = Process::start(&["dev", "--otlp-grpc", "nonsense"], &log);
    until("a wrong address is refused", async || wrong.ended().ok_or_else(|| wrong.output().into())).await;
    assert!(wrong.output().contains("--otlp-grpc"), "{}", wrong.output());

    let process = ports.start(&data, &log).await;
    assert_eq!(front.lines("shop", time..time + 1).await.unwrap().len(), 1);
    let rows =
        own.prometheus_value("count(max_over_time(oteld_store_rows{signal=\"logs\"}[1h]))").await.unwrap();
    assert_eq!(rows, 3.0, "its own metrics of before");
    let output = terminate(process).await;
    assert_eq!(complaints(&output), Vec::<String>::new(), "nothing to complain of");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_first_start_does_not_shrink_the_dev_cluster() {
    let dir = TempDir::new().unwrap();
    let data = dir.path().join("data");
    let ports = Ports::free();
    let taken = std::net::TcpListener::bind(("127.0.0.1", ports.node)).unwrap();
    let mut process = ports.begin(&data, &dir.path().join("first.log"));
    let status =
        until("oteld dev ends", async || process.ended().ok_or_else(|| process.output().into())).await;
    assert!(!status.success() && process.output().contains("--node-port"), "{}", process.output());
    drop(taken);

    let output = terminate(ports.start(&data, &dir.path().join("second.log")).await).await;
    assert!(output.contains("oteld is ready: 3 storage nodes (3 replicas per shard)"), "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_option_leaves_no_dev_directories() {
    let dir = TempDir::new().unwrap();
    let data = dir.path().join("data");
    let arguments = Ports::free().arguments(&data);
    let arguments = Vec::from_iter(arguments.iter().map(String::as_str).chain(["--retention=soon"]));
    let mut process = Process::start(&arguments, &dir.path().join("log"));
    let status =
        until("oteld dev ends", async || process.ended().ok_or_else(|| process.output().into())).await;
    assert!(!status.success() && process.output().contains("retention"), "{}", process.output());
    assert!(!data.exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dev_cluster_restarts_without_a_removed_node() {
    let dir = TempDir::new().unwrap();
    let data = dir.path().join("data");
    let ports = Ports::free();
    let front = ports.front();
    let arguments = ports.arguments(&data);
    let arguments = Vec::from_iter(arguments.iter().map(String::as_str).chain(["--nodes=4"]));
    let process = until_ready(Process::start(&arguments, &dir.path().join("first.log"))).await;
    let time = now();
    front.store(&logs("shop", [(time, "hello".to_owned())]), Way::Grpc).await;
    front.expect_ctl("node list", 0, &["VERSION", env!("CARGO_PKG_VERSION")]);
    front.expect_ctl("node drain node-1", 0, &["can be shut down"]);
    front.expect_ctl("node remove node-1", 0, &[]);
    terminate(process).await;

    let process = ports.start(&data, &dir.path().join("second.log")).await;
    assert_eq!(front.lines("shop", time..time + 1).await.unwrap().len(), 1);
    assert!(terminate(process).await.contains("oteld is ready: 3 storage nodes"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shrinking_the_meta_group_to_two_needs_a_confirmation() {
    let dir = TempDir::new().unwrap();
    let ports = Ports::free();
    let front = ports.front();
    let _process = ports.start(&dir.path().join("data"), &dir.path().join("log")).await;
    front.expect_ctl("shards replicas 2 --yes", 0, &[]);
    let warning = "without node-3, the meta group has 2 members";
    front.expect_ctl("node drain node-3", 0, &[&format!("warning: {warning}"), "keep it running"]);
    front.expect_ctl("node remove node-3", 1, &[warning, "--yes"]);
    front.expect_ctl("node list", 0, &["node-3"]);
    front.expect_ctl("node remove node-3 --yes", 0, &["node-3 is removed"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn demo_blames_payment_and_backfills_only_once() {
    let dir = TempDir::new().unwrap();
    let ports = Ports::free();
    let arguments = ports.arguments(&dir.path().join("data"));
    let front = ports.front();
    let arguments = Vec::from_iter(arguments.iter().map(String::as_str).chain(["--demo", "--nodes=1"]));
    let history = now() - 20 * 60_000_000_000..now() - 19 * 60_000_000_000;
    let mut counts = Vec::new();
    for log in ["first.log", "second.log"] {
        let process = until_ready(Process::start(&arguments, &dir.path().join(log))).await;
        let anomalies = front.ask("/api/v1/anomalies", &[]).await.unwrap();
        assert_eq!(anomalies["services"][0]["service"], "payment", "{anomalies}");
        let report = front.ask("/api/v1/doctor", &[]).await.unwrap();
        assert!(report["findings"].as_array().unwrap().is_empty(), "{report}");
        counts.push(front.lines("frontend", history.clone()).await.unwrap().len());
        let saved = front.ask("/api/v1/saved", &[]).await.unwrap();
        assert_eq!(saved["items"][0]["name"], "Shop", "{saved}");
        terminate(process).await;
    }
    assert!(counts[0] > 0 && counts[0] == counts[1], "{counts:?}");
}
