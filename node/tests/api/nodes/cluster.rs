//! An in-process test cluster: three nodes with the storage and meta roles, and one front.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use oteld::config::{
    Config, ListenConfig, MetaConfig, NodeConfig, RetentionConfig, Role, StatisticsConfig, StorageConfig,
};
use oteld::server::Node;
use oteld_api::admin::{
    CLUSTER_STATUS_PATH, ClusterStatus, NODES_PATH, NodeStatus, SHARDS_PATH, ShardStatus, Verdict,
};
use oteld_cluster::command::{Applied, Command, Rejected};
use oteld_cluster::handle::client::{MetaClient, MetaResponse};
use oteld_columnar::model::{LogRow, Shard, Tenant};
use oteld_columnar::scan::{Order, ScanBudget, ScanScope, read_logs};
use oteld_env::{Clock, Env};
use oteld_store::{Store, StoreOptions};
use oteld_types::{NodeId, ReplicaId};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use crate::ports::free_ports;

pub(crate) const SHARDS: u32 = 4;
const ROWS_PER_REQUEST: u64 = 10;
/// Event time of the first row: 2026-01-01T00:00:00Z.
const T0: u64 = 1_767_225_600_000_000_000;
const TIMEOUT: Duration = Duration::from_secs(40);

pub(crate) struct Cluster {
    dir: tempfile::TempDir,
    ports: [u16; 4],
    /// The settings that all nodes share.
    base: Config,
    /// The adjustable clocks of the storage nodes. A restart resets a clock to real time.
    pub(crate) clocks: [Clock; 3],
    pub(crate) front_clock: Clock,
    storage: Vec<Option<Node>>,
    front: Option<Node>,
    pub(crate) client: reqwest::Client,
    requests: u64,
    /// Minimum free disk space for each storage node, in bytes. Applied at its next start.
    pub(crate) min_free_bytes: [u64; 3],
    /// Rows that were acknowledged.
    pub(crate) written: u64,
}

impl Cluster {
    pub(crate) async fn start() -> Cluster {
        Cluster::with_replicas(3).await
    }

    /// Starts the cluster with the given replication factor. Its nodes flush and truncate their WALs early.
    pub(crate) async fn with_replicas(replicas: u32) -> Cluster {
        let meta = MetaConfig { replication_factor: replicas, ..MetaConfig::default() };
        let storage = StorageConfig {
            memtable_bytes_max: 64 << 10,
            wal_retention_bytes: 0,
            ..StorageConfig::default()
        };
        Cluster::with_config(Config { meta, storage, ..Config::default() }).await
    }

    /// Starts the cluster with the given retention period for all signals.
    pub(crate) async fn with_retention(period: &str) -> Cluster {
        Cluster::with_config(Config { retention: RetentionConfig::all(period), ..Config::default() }).await
    }

    async fn with_config(base: Config) -> Cluster {
        let mut cluster = Cluster {
            dir: tempfile::tempdir().unwrap(),
            ports: free_ports(),
            base,
            clocks: std::array::from_fn(|_| Clock::real()),
            front_clock: Clock::real(),
            storage: vec![None, None, None],
            front: None,
            client: reqwest::Client::new(),
            requests: 0,
            min_free_bytes: [0; 3],
            written: 0,
        };
        cluster.start_all().await;
        cluster
    }

    async fn start_all(&mut self) {
        for index in 0..3 {
            self.start_storage_unready(index).await;
        }
        let env = Env::real();
        self.front_clock = env.clock.clone();
        let front = Node::start(env, self.config(3)).await.unwrap();
        for node in self.storage.iter().flatten().chain([&front]) {
            timeout(TIMEOUT, node.ready()).await.unwrap();
        }
        self.front = Some(front);
    }

    fn config(&self, index: usize) -> Config {
        let address = |index: usize| format!("127.0.0.1:{}", self.ports[index]);
        let is_front = index == 3;
        let name = if is_front { "front-1".to_owned() } else { format!("node-{}", index + 1) };
        let any = || "127.0.0.1:0".to_owned();
        Config {
            node: NodeConfig {
                data_dir: self.dir.path().join(&name),
                name,
                roles: if is_front { vec![Role::Front] } else { vec![Role::Storage, Role::Meta] },
                zone: String::new(),
                ..NodeConfig::default()
            },
            listen: ListenConfig {
                otlp_grpc: String::new(),
                otlp_http: if is_front { any() } else { String::new() },
                query: any(),
                node: address(index),
                ..ListenConfig::default()
            },
            meta: MetaConfig {
                members: (0..3).map(|index| format!("node-{}={}", index + 1, address(index))).collect(),
                expected_storage_nodes: 3,
                shards: SHARDS,
                ..self.base.meta.clone()
            },
            storage: StorageConfig {
                min_free_bytes: self.min_free_bytes.get(index).copied().unwrap_or_default(),
                ..self.base.storage.clone()
            },
            statistics: StatisticsConfig { interval: Duration::ZERO },
            ..self.base.clone()
        }
    }

    /// Stops a storage node and returns its store directory.
    pub(crate) async fn stop_storage(&mut self, index: usize) -> PathBuf {
        self.storage[index].take().unwrap().stop().await;
        self.config(index).node.data_dir.join("store")
    }

    pub(crate) async fn start_storage(&mut self, index: usize) {
        self.start_storage_unready(index).await;
        timeout(TIMEOUT, self.storage[index].as_ref().unwrap().ready()).await.unwrap();
    }

    pub(crate) async fn start_storage_unready(&mut self, index: usize) {
        let env = Env::real();
        self.clocks[index] = env.clock.clone();
        let node = Node::start(env, self.config(index)).await.unwrap();
        self.storage[index] = Some(node);
    }

    pub(crate) async fn stop_front(&mut self) {
        self.front.take().unwrap().stop().await;
    }

    pub(crate) async fn stop(mut self) {
        self.stop_all().await;
    }

    pub(crate) async fn restart(&mut self) {
        self.stop_all().await;
        self.start_all().await;
    }

    async fn stop_all(&mut self) {
        self.stop_front().await;
        for node in self.storage.iter_mut().filter_map(Option::take) {
            node.stop().await;
        }
    }

    pub(crate) fn front(&self) -> &Node {
        self.front.as_ref().expect("the front is running")
    }

    /// Returns the running storage nodes.
    pub(crate) fn storage_nodes(&self) -> impl Iterator<Item = &Node> {
        self.storage.iter().flatten()
    }

    /// Sends `requests` log requests, retrying each until it is acknowledged.
    pub(crate) async fn write(&mut self, requests: u64) {
        let address = self.front().addresses().otlp_http.unwrap();
        for _ in 0..requests {
            let record = |row: u64| {
                let time = T0 + (self.requests * ROWS_PER_REQUEST + row) * 1_000_000;
                let body = format!("request {} row {row} {}", self.requests, "x".repeat(400));
                json!({ "timeUnixNano": time.to_string(), "body": { "stringValue": body } })
            };
            let records: Vec<_> = (0..ROWS_PER_REQUEST).map(record).collect();
            let host = format!("host-{}", self.requests % 7);
            let attribute = |key: &str, value: &str| json!({ "key": key, "value": { "stringValue": value } });
            let request = json!({ "resourceLogs": [{
                "resource": { "attributes": [attribute("service.name", "shop"), attribute("host.name", &host)] },
                "scopeLogs": [{ "logRecords": records }],
            }] });
            let deadline = Instant::now() + TIMEOUT;
            loop {
                let sent = self.client.post(format!("http://{address}/v1/logs")).json(&request).send().await;
                let said = match sent {
                    Ok(answer) if answer.status().is_success() => break,
                    Ok(answer) => answer.text().await.unwrap_or_default(),
                    Err(error) => error.to_string(),
                };
                assert!(Instant::now() < deadline, "a request was not acknowledged: {said}");
                sleep(Duration::from_millis(50)).await;
            }
            self.requests += 1;
            self.written += ROWS_PER_REQUEST;
        }
    }

    /// Lets the front send writes without a majority, as it does for a moment after it has lost one.
    pub(crate) fn renew_lease_of_front(&self) {
        let confirmation =
            oteld::lease::Confirmation { started: tokio::time::Instant::now(), is_registered: true };
        self.front.as_ref().unwrap().lease().renew(confirmation);
    }

    /// Sends one log record with an idempotency key, retrying on 503. Returns the HTTP status.
    pub(crate) async fn write_under(&self, key: &str, body: &str) -> u16 {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let status = self.write_once_under(key, body).await;
            if status != 503 || Instant::now() > deadline {
                return status;
            }
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// Sends one log record with an idempotency key, without retrying. Returns the HTTP status.
    pub(crate) async fn write_once_under(&self, key: &str, body: &str) -> u16 {
        self.log_request(T0, body).header("idempotency-key", key).send().await.unwrap().status().as_u16()
    }

    /// Builds a request with one log record.
    pub(crate) fn log_request(&self, time_unix_nano: u64, body: &str) -> reqwest::RequestBuilder {
        let address = self.front().addresses().otlp_http.unwrap();
        let record = json!({ "timeUnixNano": time_unix_nano.to_string(), "body": { "stringValue": body } });
        let service = json!({ "key": "service.name", "value": { "stringValue": "shop" } });
        let request = json!({ "resourceLogs": [{
            "resource": { "attributes": [service] },
            "scopeLogs": [{ "logRecords": [record] }],
        }] });
        self.client.post(format!("http://{address}/v1/logs")).json(&request)
    }

    /// Counts the rows with a LogQL query; `None` if it fails or is partial. A line filter forces pages to be
    /// read, since a plain count needs only segment metadata.
    pub(crate) async fn count_rows(&self) -> Option<u64> {
        let address = self.front().addresses().query.unwrap();
        let time = (T0 / 1_000_000_000 + 3600).to_string();
        let query = r#"sum(count_over_time({service_name="shop"} != "not there" [2h]))"#;
        let query = [("query", query), ("time", &time)];
        let answer =
            self.client.get(format!("http://{address}/loki/api/v1/query")).query(&query).send().await;
        let text = answer.inspect_err(|error| println!("no count: {error:?}")).ok()?.text().await.ok()?;
        // The output is shown if the test fails.
        println!("count: {text:.600}");
        let answer: serde_json::Value = serde_json::from_str(&text).ok()?;
        if answer["warnings"].as_array().is_some_and(|warnings| !warnings.is_empty()) {
            return None;
        }
        answer["data"]["result"][0]["value"][1].as_str()?.parse().ok()
    }

    /// Every shard, as the admin API shows it.
    pub(crate) async fn shards(&self) -> Vec<ShardStatus> {
        self.get_json(self.front(), SHARDS_PATH).await
    }

    /// Whether the admin API calls the cluster healthy.
    pub(crate) async fn is_healthy(&self) -> bool {
        self.status().await.verdict == Verdict::Healthy
    }

    /// Returns each storage node's id and current replica id, by node name.
    pub(crate) async fn stores(&self) -> BTreeMap<String, (NodeId, ReplicaId)> {
        let nodes: Vec<NodeStatus> = self.get_json(self.front(), NODES_PATH).await;
        let store = |node: NodeStatus| {
            let replica = u128::from_str_radix(&node.replica?, 16).unwrap();
            Some((node.name, (NodeId(node.id), ReplicaId(replica))))
        };
        nodes.into_iter().filter_map(store).collect()
    }

    /// Commits a command, through whichever storage node leads the meta group.
    pub(crate) async fn propose(&self, command: Command) -> Result<Applied, Rejected> {
        let client = MetaClient::new(oteld_env::Net::Tcp);
        let deadline = Instant::now() + TIMEOUT;
        loop {
            for port in &self.ports[..3] {
                if let MetaResponse::Done(committed) =
                    client.propose(&format!("127.0.0.1:{port}"), &command).await
                {
                    return committed.answer;
                }
            }
            assert!(Instant::now() < deadline, "no node accepted the command");
            sleep(Duration::from_millis(100)).await;
        }
    }

    async fn get_json<T: serde::de::DeserializeOwned>(&self, node: &Node, path: &str) -> T {
        let address = node.addresses().query.unwrap();
        self.client.get(format!("http://{address}{path}")).send().await.unwrap().json().await.unwrap()
    }

    /// Fetches the cluster status from the front.
    pub(crate) async fn status(&self) -> ClusterStatus {
        self.get_json(self.front(), CLUSTER_STATUS_PATH).await
    }

    /// Fetches the cluster status from storage node `index`.
    pub(crate) async fn status_at(&self, index: usize) -> ClusterStatus {
        self.get_json(self.storage[index].as_ref().unwrap(), CLUSTER_STATUS_PATH).await
    }

    /// Returns the index of the node that a front queries first for shard 0.
    pub(crate) async fn first_queried(&self) -> usize {
        let shards: Vec<ShardStatus> = self.get_json(self.front(), SHARDS_PATH).await;
        let name = &shards[0].replicas[0].node;
        (0..3).find(|index| self.config(*index).node.name == *name).unwrap()
    }

    /// Returns the body of a storage node's `/readyz` response.
    pub(crate) async fn readiness(&self, index: usize) -> String {
        let address = self.storage[index].as_ref().unwrap().addresses().query.unwrap();
        let answer = self.client.get(format!("http://{address}/readyz")).send().await;
        match answer {
            Ok(answer) => answer.text().await.unwrap_or_default(),
            Err(_) => String::new(),
        }
    }

    /// Returns a storage node's metric `name`, summed over all labels.
    pub(crate) fn metric(&self, index: usize, name: &str) -> u64 {
        let readings = self.storage[index].as_ref().unwrap().metrics().read();
        readings.iter().filter(|reading| reading.name == name).map(|reading| reading.value as u64).sum()
    }
}

/// Counts the distinct rows in a stopped node's store.
pub(crate) async fn stored_rows(dir: &Path) -> u64 {
    stored_rows_of(dir, 0..SHARDS).await
}

/// Counts the distinct rows of `shards` in a stopped node's store.
pub(crate) async fn stored_rows_of(dir: &Path, shards: std::ops::Range<u32>) -> u64 {
    stored_logs(dir, shards).await.len() as u64
}

/// Reads the distinct rows of `shards` in a stopped node's store.
pub(crate) async fn stored_logs(dir: &Path, shards: std::ops::Range<u32>) -> Vec<LogRow> {
    let options =
        StoreOptions { dir: dir.to_owned(), background: false, min_free_bytes: 0, ..StoreOptions::default() };
    let store = Store::open(Env::real(), options).await.unwrap();
    let scope = ScanScope {
        tenant: Tenant::default(),
        shards: Arc::new(shards.map(Shard).collect::<BTreeSet<_>>()),
        time_unix_nano: 0..u64::MAX,
    };
    let rows =
        read_logs(&store.pin(), &scope, &ScanBudget::unlimited(), Order::OldestFirst, usize::MAX).unwrap();
    store.close().await;
    rows
}

/// Corrupts the first columns of the largest segment in a stopped node's store. A query verifies only those that it reads.
pub(crate) fn corrupt_page(store: &Path) {
    let segments = std::fs::read_dir(store.join("segments")).unwrap().map(|entry| entry.unwrap().path());
    let size = |path: &PathBuf| std::fs::metadata(path).unwrap().len();
    let largest = segments.max_by_key(size).unwrap();
    let mut bytes = std::fs::read(&largest).unwrap();
    bytes[100..500].iter_mut().for_each(|byte| *byte ^= 0xff);
    std::fs::write(largest, bytes).unwrap();
}

/// Copies a directory recursively.
pub(crate) fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_dir(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// Polls until the condition is true. Panics on timeout, mentioning `what`.
pub(crate) async fn wait_until(what: &str, is_so: impl AsyncFn() -> bool) {
    wait(what, Duration::from_millis(100), async || is_so().await.then_some(())).await;
}

/// Like [`wait_until`], but polls every millisecond to catch short-lived states.
pub(crate) async fn wait_until_at_once(what: &str, is_so: impl AsyncFn() -> bool) {
    wait(what, Duration::from_millis(1), async || is_so().await.then_some(())).await;
}

/// Polls until the closure returns a value. Panics on timeout, mentioning `what`.
pub(crate) async fn until<T>(what: &str, poll: impl AsyncFn() -> Option<T>) -> T {
    wait(what, Duration::from_millis(50), poll).await
}

async fn wait<T>(what: &str, delay: Duration, poll: impl AsyncFn() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(value) = poll().await {
            return value;
        }
        assert!(Instant::now() < deadline, "waited too long until {what}");
        sleep(delay).await;
    }
}
