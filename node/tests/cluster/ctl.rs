//! Runs `otelctl` against test clusters, and starts single-node clusters for it.

use std::path::Path;
use std::process::Command;

use xxhash_rust::xxh3::xxh3_64;

use crate::ports::free_ports;
use crate::process::{Process, otelctl, oteld, until};
use crate::send::{Export, Front, post};

/// Starts a cluster of one node with all roles in `dir`, and waits until it is ready.
pub(crate) async fn single_node(dir: &Path, settings: &[&str]) -> (Process, Front) {
    single_node_by(&[], dir, settings).await
}

/// Same as [`single_node`], with further arguments for the program `env`, which starts the node.
pub(crate) async fn single_node_by(env: &[&str], dir: &Path, settings: &[&str]) -> (Process, Front) {
    let (process, front) = launch_node(env, dir, settings);
    until_ready(&process, &front).await;
    (process, front)
}

/// Same as [`single_node_by`], but does not wait.
pub(crate) fn launch_node(env: &[&str], dir: &Path, settings: &[&str]) -> (Process, Front) {
    let [query, grpc, http, node] = free_ports();
    let listeners = [("query", query), ("otlp_grpc", grpc), ("otlp_http", http), ("node", node)];
    let mut arguments =
        Vec::from(listeners.map(|(name, port)| format!("--set=listen.{name}=127.0.0.1:{port}")));
    arguments.push(format!("--set=node.data_dir={}", dir.display()));
    arguments.extend(
        ["meta.replication_factor=1"].iter().chain(settings).map(|setting| format!("--set={setting}")),
    );
    let binary = oteld();
    let program = env.iter().copied().chain([binary.to_str().unwrap(), "run"]);
    let arguments = Vec::from_iter(program.chain(arguments.iter().map(String::as_str)));
    let process = Process::start_binary(Path::new("env"), &arguments, &dir.with_extension("log"));
    (process, Front::at(query, grpc, http))
}

pub(crate) async fn until_ready(process: &Process, front: &Front) {
    until("the node is ready", async || {
        let response = front.http.get(format!("{}/readyz", front.query)).send().await;
        response
            .and_then(reqwest::Response::error_for_status)
            .map_err(|error| format!("{error}: {}", process.output()).into())
    })
    .await;
}

impl Front {
    /// Runs `otelctl` with a space-separated command line. Returns its exit status and its stdout and stderr.
    pub(crate) fn ctl(&self, line: &str) -> (i32, String) {
        self.ctl_of(&otelctl(), line)
    }

    fn ctl_of(&self, binary: &Path, line: &str) -> (i32, String) {
        let output =
            Command::new(binary).args(["--endpoint", &self.query]).args(line.split(' ')).output().unwrap();
        (
            output.status.code().unwrap(),
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
        )
    }

    /// Runs `otelctl`, and asserts its exit status and that it prints each of `expected`.
    #[track_caller]
    pub(crate) fn expect_ctl(&self, line: &str, status: i32, expected: &[&str]) -> String {
        self.expect_ctl_of(&otelctl(), line, status, expected)
    }

    /// Same as [`Front::expect_ctl`], with the `otelctl` at `binary`.
    #[track_caller]
    pub(crate) fn expect_ctl_of(&self, binary: &Path, line: &str, status: i32, expected: &[&str]) -> String {
        let (found, text) = self.ctl_of(binary, line);
        assert!(
            found == status && expected.iter().all(|part| text.contains(part)),
            "{line}: exit status {found}\n{text}"
        );
        text
    }

    /// Returns the node's `/metrics` page.
    pub(crate) async fn metrics(&self) -> String {
        self.http.get(format!("{}/metrics", self.query)).send().await.unwrap().text().await.unwrap()
    }

    /// Stores a logs request for `tenant`, with an idempotency key.
    pub(crate) async fn store_logs_of(&self, tenant: &str, logs: &Export) {
        let request = self.http.post(format!("{}/v1/logs", self.otlp_http)).header("x-scope-orgid", tenant);
        let request = request.header("idempotency-key", xxh3_64(&logs.to_bytes()));
        let response =
            post(request.header("content-type", "application/x-protobuf").body(logs.to_bytes())).await;
        assert_eq!(response.status(), 200);
    }

    /// Flushes all replicas. Returns the cluster's row count and a hash of its rows that is independent of shard
    /// placement.
    pub(crate) async fn digest(&self) -> (u64, u128) {
        self.digest_before(9_000_000_000_000_000_000).await
    }

    /// The same for the rows before a time. Replicas are read one after another, so they differ in the rows that a rule
    /// writes meanwhile.
    pub(crate) async fn digest_before(&self, time_unix_nano: u64) -> (u64, u128) {
        until("the replicas are equal", async || {
            let all = [("before_unix_nano", &*time_unix_nano.to_string())];
            let compared = self.ask("/api/v1/admin/shards/compare", &all).await?;
            let shards = compared.as_array().unwrap();
            if shards.iter().any(|shard| shard["equal"] != true) {
                return Err(compared.to_string().into());
            }
            Ok(shards.iter().map(|shard| &shard["replicas"][0]).fold((0, 0_u128), |(rows, sum), replica| {
                let hash = u128::from_str_radix(replica["hash"].as_str().unwrap(), 16).unwrap();
                (rows + replica["rows"].as_u64().unwrap(), sum.wrapping_add(hash))
            }))
        })
        .await
    }
}

/// Returns the paths of the segment files below `dir`, sorted.
pub(crate) fn segment_files(dir: &Path) -> Vec<std::path::PathBuf> {
    let entries = dir.read_dir().into_iter().flatten().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> =
        entries.flat_map(|path| if path.is_dir() { segment_files(&path) } else { vec![path] }).collect();
    files.retain(|path| path.extension().is_some_and(|extension| extension == "seg"));
    files.sort();
    files
}

/// Inverts one bit of the first page of a segment file. A second call undoes this.
pub(crate) fn flip_bit(file: &Path) {
    let mut bytes = std::fs::read(file).unwrap();
    bytes[100] ^= 1;
    std::fs::write(file, bytes).unwrap();
}
