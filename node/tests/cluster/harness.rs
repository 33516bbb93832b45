//! A test cluster of real processes: three storage nodes with the meta role and two fronts, each with its own
//! configuration, ports and directory.

use std::path::{Path, PathBuf};
use std::time::Duration;

use oteld_api::admin::{CLUSTER_STATUS_PATH, COMPARE_PATH, ClusterStatus, ShardComparison, Verdict};
use tempfile::TempDir;

use crate::ports::free_ports;
use crate::process::{PATIENCE, Process, oteld, until};
use crate::send::Front;

pub(crate) const STORAGE_NODES: usize = 3;
/// The ingest timeout of the fronts, in milliseconds.
pub(crate) const INGEST_TIMEOUT_MS: u64 = 10_000;
const FRONTS: usize = 2;

pub(crate) struct Cluster {
    pub(crate) storage: Vec<Node>,
    pub(crate) fronts: Vec<Node>,
    http: reqwest::Client,
    /// The `meta.members` setting shared by all nodes.
    members: Vec<String>,
    // Declared last, so that the processes are killed before the directory is removed.
    dir: TempDir,
}

/// A node of the test cluster, running or stopped.
pub(crate) struct Node {
    name: String,
    config: PathBuf,
    data: PathBuf,
    log: PathBuf,
    address: Front,
    binary: PathBuf,
    flags: &'static [&'static str],
    process: Option<Process>,
}

impl Node {
    fn new(dir: &Path, members: &[String], name: String, roles: &str, zone: &str, node_port: u16) -> Node {
        let [query, grpc, http] = free_ports();
        let data = dir.join(&name);
        let config = dir.join(format!("{name}.yaml"));
        let text = format!(
            "node: {{ name: {name}, roles: [{roles}], data_dir: {data:?}, zone: {zone:?} }}\n\
             listen:\n  node: 127.0.0.1:{node_port}\n  query: 127.0.0.1:{query}\n  \
             otlp_grpc: 127.0.0.1:{grpc}\n  otlp_http: 127.0.0.1:{http}\n\
             meta: {{ members: {members:?}, expected_storage_nodes: {STORAGE_NODES}, replication_factor: 3 }}\n\
             ingest: {{ timeout: {INGEST_TIMEOUT_MS}ms }}\n"
        );
        std::fs::write(&config, text).unwrap();
        let log = dir.join(format!("{name}.log"));
        let address = Front::at(query, grpc, http);
        Node { name, config, data, log, address, binary: oteld(), flags: &[], process: None }
    }

    pub(crate) fn start(&mut self) {
        assert!(self.process.is_none(), "{} runs already", self.name);
        let mut arguments = vec!["run", "--config", self.config.to_str().unwrap()];
        arguments.extend(self.flags);
        let faults = self.config.with_extension("faults");
        if faults.exists() {
            arguments.extend(["--faults", faults.to_str().unwrap()]);
        }
        // Most tests expect only the metrics that they send.
        if !std::fs::read_to_string(&self.config).unwrap().contains("statistics:") {
            arguments.push("--set=statistics.interval=0s");
        }
        self.process = Some(Process::start_binary(&self.binary, &arguments, &self.log));
    }

    /// Enables fault injection for the node's next start. Returns the path of its control socket.
    pub(crate) fn enable_faults(&self) -> PathBuf {
        let control = self.config.with_extension("sock");
        std::fs::write(self.config.with_extension("faults"), format!(r#"{{"control":{control:?}}}"#))
            .unwrap();
        control
    }

    /// Appends a top-level YAML section to the configuration for the node's next start.
    pub(crate) fn configure(&self, section: &str) {
        let text = std::fs::read_to_string(&self.config).unwrap();
        std::fs::write(&self.config, format!("{text}{section}\n")).unwrap();
    }

    /// Adds a key to the `ingest` section of the configuration for the node's next start.
    pub(crate) fn configure_ingest(&self, setting: &str) {
        let text = std::fs::read_to_string(&self.config).unwrap();
        std::fs::write(&self.config, text.replace("ingest: { ", &format!("ingest: {{ {setting}, "))).unwrap();
    }

    /// Replaces text in the configuration for the node's next start.
    pub(crate) fn reconfigure(&self, old: &str, new: &str) {
        std::fs::write(&self.config, std::fs::read_to_string(&self.config).unwrap().replace(old, new))
            .unwrap();
    }

    /// Suspends the running node with SIGSTOP.
    pub(crate) fn freeze(&self) {
        self.process.as_ref().unwrap().freeze();
    }

    /// Sets the binary and the additional flags of `oteld run` for the node's next start.
    pub(crate) fn set_binary(&mut self, binary: &Path, flags: &'static [&'static str]) {
        self.binary = binary.to_owned();
        self.flags = flags;
    }

    /// Starts the node, waits for it to exit with an error, and returns its output.
    pub(crate) async fn fails_to_start(&mut self) -> String {
        self.start();
        let mut process = self.process.take().unwrap();
        let status =
            until(&format!("{} exits", self.name), async || process.ended().ok_or("it runs".into())).await;
        assert_eq!(status.code(), Some(1), "{}", process.output());
        process.output()
    }

    pub(crate) fn data_dir(&self) -> &Path {
        &self.data
    }

    /// Sends SIGTERM and waits for the node to exit successfully.
    pub(crate) async fn stop(&mut self) {
        let mut process = self.process.take().unwrap_or_else(|| panic!("{} does not run", self.name));
        process.terminate();
        until(&format!("{} ends", self.name), async || match process.ended() {
            Some(status) if status.success() => Ok(()),
            Some(status) => panic!("{} ended with {status}", self.name),
            None => Err("it runs".into()),
        })
        .await;
    }

    /// Kills the node with SIGKILL and keeps its data directory.
    pub(crate) fn kill(&mut self) {
        self.process.take().unwrap_or_else(|| panic!("{} does not run", self.name)).kill();
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Deletes the stopped node's data directory.
    pub(crate) fn wipe(&self) {
        assert!(self.process.is_none(), "{} runs", self.name);
        std::fs::remove_dir_all(&self.data).unwrap();
    }

    /// Deletes the stopped node's store but keeps its cluster metadata.
    pub(crate) fn wipe_store(&self) {
        assert!(self.process.is_none(), "{} runs", self.name);
        std::fs::remove_dir_all(self.data.join("store")).unwrap();
    }

    /// Returns the node's output since its latest start.
    pub(crate) fn output(&self) -> String {
        self.process.as_ref().map(Process::output).unwrap_or_default()
    }

    /// Returns the path of the node's log file, which spans restarts.
    pub(crate) fn log(&self) -> PathBuf {
        self.log.clone()
    }

    /// Waits until the node's `/metrics` has all of `lines`.
    pub(crate) async fn exports(&self, lines: &[&str]) {
        let http = client();
        let url = format!("{}/metrics", self.address.query);
        until(&format!("{} exports its metrics", self.name), async || {
            let answer = http.get(&url).send().await?;
            let text = answer.text().await?;
            let missing = lines.iter().find(|line| !text.lines().any(|found| found == **line));
            missing.map_or(Ok(()), |line| Err(format!("no line `{line}`").into()))
        })
        .await;
    }

    /// Waits until the node's `/readyz` returns 503 with a reason that contains `text`.
    pub(crate) async fn unready(&self, text: &str) {
        let http = client();
        let url = format!("{}/readyz", self.address.query);
        until(&format!("{} says why it is not ready", self.name), async || {
            let answer = http.get(&url).send().await?;
            let status = answer.status().as_u16();
            let said = answer.text().await?;
            if status == 503 && said.contains(text) { Ok(()) } else { Err(said.into()) }
        })
        .await;
    }

    /// Waits until the node's `/readyz` returns 200.
    pub(crate) async fn ready(&mut self, http: &reqwest::Client) {
        let url = format!("{}/readyz", self.address.query);
        let process = self.process.as_mut().unwrap();
        until(&format!("{} is ready", self.name), async || {
            if let Some(status) = process.ended() {
                panic!("{} ended with {status}:\n{}", self.name, process.output());
            }
            let response = http.get(&url).send().await?;
            match response.status().as_u16() {
                200 => Ok(()),
                _ => Err(response.text().await.unwrap_or_default().into()),
            }
        })
        .await;
    }
}

impl Cluster {
    /// Starts all nodes and waits until all are ready.
    pub(crate) async fn start() -> Cluster {
        let mut cluster = Cluster::prepare();
        cluster.storage.iter_mut().chain(&mut cluster.fronts).for_each(Node::start);
        cluster.all_ready().await;
        cluster
    }

    /// Configures all nodes without starting them.
    pub(crate) fn prepare() -> Cluster {
        let dir = TempDir::new().unwrap();
        let node_ports: [u16; STORAGE_NODES + FRONTS] = free_ports();
        let members: Vec<String> =
            (0..STORAGE_NODES).map(|i| format!("storage-{}=127.0.0.1:{}", i + 1, node_ports[i])).collect();
        let node = |name: String, roles: &str, zone: &str, node_port: u16| {
            Node::new(dir.path(), &members, name, roles, zone, node_port)
        };
        let storage = ["a", "b", "c"].iter().enumerate();
        let storage =
            storage.map(|(i, zone)| node(format!("storage-{}", i + 1), "storage, meta", zone, node_ports[i]));
        let fronts =
            (0..FRONTS).map(|i| node(format!("front-{}", i + 1), "front", "", node_ports[STORAGE_NODES + i]));
        let storage = storage.collect();
        let fronts = fronts.collect();
        Cluster { storage, fronts, http: client(), members, dir }
    }

    /// Starts another storage node, without the meta role.
    pub(crate) fn join(&mut self, zone: &str) {
        let name = format!("storage-{}", self.storage.len() + 1);
        let [port] = free_ports();
        let mut node = Node::new(self.dir.path(), &self.members, name, "storage", zone, port);
        node.start();
        self.storage.push(node);
    }

    /// Waits until all replicas of each shard hold the same rows.
    pub(crate) async fn equal_replicas(&self) {
        let url = format!("{}{COMPARE_PATH}?before_unix_nano={}", self.front(1).query, u64::MAX);
        until("the replicas hold the same rows", async || {
            let answer = self.http.get(&url).send().await?;
            let compared: Vec<ShardComparison> = answer.json().await?;
            match compared.iter().find(|shard| !shard.equal) {
                None => Ok(()),
                Some(differs) => Err(format!("{differs:?}").into()),
            }
        })
        .await;
    }

    /// Posts `body` to front 1's admin API and returns the HTTP status and response body.
    pub(crate) async fn change(&self, path: &str, body: serde_json::Value) -> (u16, String) {
        let url = format!("{}/api/v1/admin/{path}", self.front(1).query);
        // Some changes commit one command per shard.
        let answer = self.http.post(url).timeout(5 * PATIENCE).json(&body).send().await.unwrap();
        (answer.status().as_u16(), answer.text().await.unwrap())
    }

    /// Returns the inter-node addresses of the meta members.
    pub(crate) fn meta_addresses(&self) -> impl Iterator<Item = &str> {
        self.members.iter().map(|member| member.split_once('=').unwrap().1)
    }

    /// Returns a client for the front with the 1-based index `number`.
    pub(crate) fn front(&self, number: usize) -> &Front {
        &self.fronts[number - 1].address
    }

    /// Returns the files of all nodes, including their logs, that contain `text`.
    pub(crate) fn files_with(&self, text: &str) -> String {
        let found =
            std::process::Command::new("grep").args(["-rlF", text]).arg(self.dir.path()).output().unwrap();
        String::from_utf8(found.stdout).unwrap()
    }

    /// All nodes: storage nodes, then fronts.
    pub(crate) fn nodes_mut(&mut self) -> impl DoubleEndedIterator<Item = &mut Node> {
        self.storage.iter_mut().chain(&mut self.fronts)
    }

    pub(crate) fn start_fronts(&mut self) {
        self.fronts.iter_mut().for_each(Node::start);
    }

    pub(crate) fn kill_fronts(&mut self) {
        self.fronts.iter_mut().for_each(Node::kill);
    }

    /// Waits until every front responds to `/healthz`, even if it is not ready.
    pub(crate) async fn fronts_answer(&self) {
        for front in &self.fronts {
            let url = format!("{}/healthz", front.address.query);
            until("the front answers", async || {
                let answer = self.http.get(&url).send().await?;
                if answer.status().is_success() { Ok(()) } else { Err(answer.status().to_string().into()) }
            })
            .await;
        }
    }

    /// Waits until `/readyz` of front `number` (1-based) returns 503 with a reason that contains `text`.
    pub(crate) async fn front_says(&self, number: usize, text: &str) {
        self.fronts[number - 1].unready(text).await;
    }

    pub(crate) async fn all_ready(&mut self) {
        for node in self.storage.iter_mut().chain(&mut self.fronts) {
            node.ready(&self.http).await;
        }
    }

    pub(crate) async fn storage_ready(&mut self, index: usize) {
        self.storage[index].ready(&self.http).await;
    }

    /// Waits until front 1 reports the cluster health `wanted`.
    pub(crate) async fn verdict(&self, wanted: Verdict) -> ClusterStatus {
        self.status_until(&format!("the cluster is {wanted:?}"), |status| status.verdict == wanted).await
    }

    /// Waits until the cluster status reported by front 1 satisfies the predicate.
    pub(crate) async fn status_until(
        &self,
        what: &str,
        is_so: impl Fn(&ClusterStatus) -> bool,
    ) -> ClusterStatus {
        let url = format!("{}{CLUSTER_STATUS_PATH}", self.front(1).query);
        until(what, async || {
            let response = self.http.get(&url).send().await?;
            let status: ClusterStatus = response.json().await?;
            if is_so(&status) {
                Ok(status)
            } else {
                Err(format!("{:?} {:?} {:?}", status.verdict, status.reasons, status.shards).into())
            }
        })
        .await
    }

    /// Returns the warnings, errors and panics logged by all running nodes.
    pub(crate) fn complaints(&self) -> Vec<String> {
        let nodes = self.storage.iter().chain(&self.fronts);
        nodes
            .flat_map(|node| {
                complaints(&node.output()).into_iter().map(|line| format!("{}: {line}", node.name))
            })
            .collect()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for node in self.storage.iter().chain(&self.fronts) {
                let log = std::fs::read_to_string(&node.log).unwrap_or_default();
                let lines: Vec<&str> = log.lines().collect();
                eprintln!(
                    "--- end of the log of {}\n{}",
                    node.name,
                    lines[lines.len().saturating_sub(25)..].join("\n")
                );
            }
        }
    }
}

/// Returns the lines of `log` that report a warning, an error or a panic.
pub(crate) fn complaints(log: &str) -> Vec<String> {
    let complains = |line: &&str| ["ERROR", "WARN", "panicked"].iter().any(|word| line.contains(word));
    log.lines().filter(complains).map(str::to_owned).collect()
}

pub(crate) fn client() -> reqwest::Client {
    client_builder().build().unwrap()
}

pub(crate) fn client_builder() -> reqwest::ClientBuilder {
    reqwest::Client::builder().timeout(Duration::from_secs(30)).no_proxy()
}
