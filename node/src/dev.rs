//! `oteld dev`: runs a whole cluster in one process, using the same code, sockets and RPCs as a real
//! deployment.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use oteld_cluster::state::{ClusterState, Roles};
use oteld_env::objects::{UrlError, check_url};
use oteld_env::{Env, machine};
use thiserror::Error;
use tokio::time::timeout;

use crate::config::{
    AddressError, Config, ConfigError, InvalidOrigin, ListenConfig, MetaConfig, NodeConfig,
    ObjectStoreConfig, RetentionConfig, Role, RulesConfig, StorageConfig, TelemetryConfig, check_address,
    check_origin,
};
use crate::demo::Demo;
use crate::output;
use crate::server::{Node, StartError};
use crate::signals::{Hangups, Signals};
use crate::telemetry::{self, TelemetryError};

/// In another tenant, self-telemetry would clutter the user's services, and reveal the slow queries of others.
const SELF_TELEMETRY_TENANT: &str = "oteld";

/// Timeout for all nodes to become ready at startup.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);
const NODES_MAX: u32 = 9;
const NODES_DEFAULT: u32 = 3;

const EXAMPLES: &str = "Examples:
  oteld dev
  oteld dev --demo
  oteld dev --nodes 5 --data-dir /tmp/five
  oteld dev --otlp-grpc 127.0.0.1:14317 --otlp-http 127.0.0.1:14318 --query 127.0.0.1:18081 --node-port 17070";

#[derive(Args, Clone, Debug)]
#[command(after_help = EXAMPLES)]
pub struct DevOptions {
    /// Generate the telemetry of a small shop with an incident; the default data directory becomes ./oteld-demo
    #[arg(long)]
    pub demo: bool,
    /// Run this many storage nodes, each also a meta member (default: as many as in the data directory, or 3)
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=i64::from(NODES_MAX)))]
    pub nodes: Option<u32>,
    /// Store all data in this directory; existing data is reused
    #[arg(long, default_value = "./oteld-data", default_value_if("demo", "true", "./oteld-demo"))]
    pub data_dir: PathBuf,
    /// Listen for OTLP/gRPC on this address
    #[arg(long, default_value = "127.0.0.1:4317", value_parser = address)]
    pub otlp_grpc: String,
    /// Listen for OTLP/HTTP on this address
    #[arg(long, default_value = "127.0.0.1:4318", value_parser = address)]
    pub otlp_http: String,
    /// Serve queries on this address
    #[arg(long, default_value = "127.0.0.1:8081", value_parser = address)]
    pub query: String,
    /// Allow addresses beyond loopback without --secrets: anyone who reaches them can read and delete all data
    #[arg(long, env = "OTELD_LISTEN_OPEN")]
    pub open: bool,
    /// Answer requests without credentials under this DNS name, besides localhost and IP addresses; repeatable
    #[arg(long, value_name = "NAME", env = "OTELD_LISTEN_HOSTS", value_delimiter = ',')]
    pub host: Vec<String>,
    /// Use consecutive ports on 127.0.0.1, starting at this one, for inter-node traffic
    #[arg(long, default_value_t = 7070)]
    pub node_port: u16,
    /// Delete data older than this, such as 36h, 30d or 2w; applies only to a new cluster
    #[arg(long, default_value = "forever")]
    pub retention: String,
    /// Allow browsers to send OTLP/HTTP from this origin, such as `http://localhost:3000`; repeatable
    #[arg(long, value_name = "ORIGIN", value_parser = origin)]
    pub cors_origin: Vec<String>,
    /// Tier data older than two days to this object store, such as `file:///mnt/history` or
    /// `s3://bucket/folder`
    #[arg(long, value_name = "URL", value_parser = object_store)]
    pub object_store: Option<String>,
    /// Enable TLS, mutual TLS, authentication and the audit log, with the directory that `otelctl cert init` created
    #[arg(long, value_name = "DIR")]
    pub secrets: Option<PathBuf>,
    /// Send the alerts of rules to the Alertmanager at this URL; repeatable
    #[arg(long, value_name = "URL")]
    pub alertmanager: Vec<String>,
    /// Do not ingest the cluster's own telemetry
    #[arg(long)]
    pub no_self_telemetry: bool,
    /// Do not store span metrics, the service graph and error log counts as metrics
    #[arg(long)]
    pub no_statistics: bool,
}

fn address(text: &str) -> Result<String, AddressError> {
    check_address(text).map(|()| text.to_owned())
}

fn object_store(url: &str) -> Result<String, UrlError> {
    check_url(url).map(|()| url.to_owned())
}

fn origin(text: &str) -> Result<String, InvalidOrigin> {
    check_origin(text).map(|()| text.to_owned())
}

#[derive(Debug, Error)]
pub enum DevError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("cannot listen on {address} for {what}: {error}; {flag} sets the address")]
    Listen { what: &'static str, address: String, error: std::io::Error, flag: &'static str },
    #[error(
        "anyone who reaches {address} could read and change all data. Listen on loopback, or pass --secrets \
         (docs/security.md). To allow it, pass --open or set OTELD_LISTEN_OPEN=true"
    )]
    Unprotected { address: String },
    #[error(
        "{data_dir} holds {found} storage nodes, more than --nodes {asked}: pass --nodes {found}, or use \
         an empty directory"
    )]
    TooFewNodes { data_dir: String, found: u32, asked: u32 },
    #[error("cannot use the data directory {data_dir}: {error}; --data-dir sets the directory")]
    DataDir { data_dir: String, error: std::io::Error },
    #[error("{name}: {error}")]
    Node { name: String, error: StartError },
    #[error("cannot set up logging: {0}")]
    Telemetry(TelemetryError),
    #[error("cannot generate the demo's history: {0}")]
    Demo(anyhow::Error),
    #[error(
        "the cluster did not form within {} s ({reasons}); {data_dir} may belong to another or a larger cluster; \
         use the same options as before (--nodes), or an empty directory",
        STARTUP_TIMEOUT.as_secs()
    )]
    NotFormed { data_dir: String, reasons: String },
}

/// Starts the development cluster, prints usage instructions, and runs until SIGINT or SIGTERM.
pub async fn run(
    env: Env,
    options: DevOptions,
    mut signals: Signals,
    mut hangups: Hangups,
) -> Result<(), DevError> {
    let mut configs = configs(&options, node_count(&env, &options)?);
    // The nodes share one process, so divide the memory among them.
    let memory = machine::memory_bytes() / configs.len().max(1) as u64;
    configs.iter_mut().for_each(|config| config.node.memory_bytes_max = config.share_memory(memory).0);
    configs.iter().try_for_each(Config::check).map_err(|error| match error {
        ConfigError::Unprotected { address, .. } => DevError::Unprotected { address },
        error => DevError::Config(error),
    })?;
    // The directories record the number of nodes, so a failed start must not leave only some of them.
    for dir in configs.iter().map(|config| &config.node.data_dir) {
        let created = env.disk.create_dir_all(dir);
        created.map_err(|error| DevError::DataDir { data_dir: dir.display().to_string(), error })?;
    }
    let front = configs.last().expect("there is always a front").clone();
    let telemetry = telemetry::start(&env, &front, "oteld-dev", "warn").map_err(DevError::Telemetry)?;
    let mut nodes = Vec::new();
    for config in configs {
        let name = config.node.name.clone();
        let node = Node::start(env.clone(), config).await;
        nodes.push(node.map_err(|error| not_started(name, error))?);
    }
    tokio::select! {
        formed = timeout(STARTUP_TIMEOUT, form(&mut nodes)) => formed.map_err(|_| not_formed(&options, &nodes))?,
        () = signals.next() => return Ok(()),
    }
    nodes.iter().for_each(|node| telemetry.observe(node.name(), &node.metrics(), node.stages()));
    let reload = || async {
        for node in &nodes {
            print_stdout(&format!("{} received SIGHUP: {}\n", node.name(), node.reload().await));
        }
    };
    let outcome = tokio::select! {
        never = hangups.serve(reload) => match never {},
        outcome = serve(&env, &options, front, &nodes) => outcome,
        () = signals.next() => Ok(()),
    };
    print_stdout("Stopping: finishing in-flight requests and closing the stores.\n");
    telemetry.stop();
    // Stop the front first, so that no writes arrive while stores close. Stop the rest concurrently, so that
    // no node waits for stopped peers.
    if let Some(front) = nodes.pop() {
        front.stop().await;
    }
    futures_util::future::join_all(nodes.into_iter().map(Node::stop)).await;
    outcome
}

/// Waits until all nodes are ready, and stops those that an operator removed during an earlier run.
async fn form(nodes: &mut Vec<Node>) {
    let mut index = 0;
    while let Some(node) = nodes.get(index) {
        tokio::select! {
            biased;
            () = node.removed() => nodes.remove(index).stop().await,
            () = node.ready() => index += 1,
        }
    }
}

/// Prints the banner, and runs the demo if it is enabled. Returns only after an error.
async fn serve(env: &Env, options: &DevOptions, mut front: Config, nodes: &[Node]) -> Result<(), DevError> {
    let banner = &welcome(options, &nodes[0].cluster(), &nodes[0].retention());
    if options.demo {
        print_stdout("Generating the demo shop's history...\n");
        // With --secrets, the banner suggests a token for the tenant `shop`.
        front.telemetry = exporter(options, if options.secrets.is_some() { "shop" } else { "" });
        let mut demo = Demo::new(env, &front).map_err(DevError::Demo)?;
        demo.catch_up().await.map_err(DevError::Demo)?;
        let rules = nodes[0].admin().change_rules(Demo::rules(&front)).await;
        rules.map_err(|error| DevError::Demo(error.into()))?;
        Demo::create_board(&front, nodes[0].admin()).await;
        // The storage statistics count only flushed data.
        for store in nodes.iter().filter_map(Node::store) {
            store.flush().await.map_err(|error| DevError::Demo(error.into()))?;
        }
        print_stdout(banner);
        demo.run().await;
    } else {
        print_stdout(banner);
    }
    std::future::pending().await
}

/// Returns the number of storage nodes to start. Fails if `--nodes` is lower than the number in the data
/// directory.
fn node_count(env: &Env, options: &DevOptions) -> Result<u32, DevError> {
    let data_dir = || options.data_dir.display().to_string();
    let mut found = 0;
    for number in 1..=NODES_MAX {
        let dir = options.data_dir.join(format!("node-{number}"));
        let exists = env.disk.exists(&dir);
        if exists.map_err(|error| DevError::DataDir { data_dir: data_dir(), error })? {
            found = number;
        }
    }
    match options.nodes {
        Some(asked) if asked < found => Err(DevError::TooFewNodes { data_dir: data_dir(), found, asked }),
        Some(asked) => Ok(asked),
        None if found > 0 => Ok(found),
        None => Ok(NODES_DEFAULT),
    }
}

/// Converts a node's startup error, naming the `oteld dev` flag instead of the configuration key.
fn not_started(name: String, error: StartError) -> DevError {
    match error {
        StartError::Listen { what, key, address, error } => {
            let flag = match key {
                "listen.otlp_grpc" => "--otlp-grpc",
                "listen.otlp_http" => "--otlp-http",
                "listen.query" => "--query",
                _ => "--node-port",
            };
            DevError::Listen { what, address, error, flag }
        }
        error => DevError::Node { name, error },
    }
}

fn not_formed(options: &DevOptions, nodes: &[Node]) -> DevError {
    let reason = |node: &Node| node.readiness().err().map(|reason| format!("{}: {reason}", node.name()));
    let reasons: Vec<String> = nodes.iter().filter_map(reason).collect();
    DevError::NotFormed { data_dir: options.data_dir.display().to_string(), reasons: reasons.join("; ") }
}

/// The configurations of all nodes: storage nodes with the meta role first, the front last.
fn configs(options: &DevOptions, nodes: u32) -> Vec<Config> {
    let address = |index: u32| format!("127.0.0.1:{}", options.node_port + index as u16);
    let members = (0..nodes).map(|index| format!("node-{}={}", index + 1, address(index))).collect();
    let meta = MetaConfig {
        members,
        expected_storage_nodes: nodes,
        replication_factor: nodes.min(3),
        ..MetaConfig::default()
    };
    let node = |name: String, roles: Vec<Role>, index: u32| Config {
        node: NodeConfig {
            data_dir: options.data_dir.join(&name),
            name,
            roles,
            zone: String::new(),
            ..NodeConfig::default()
        },
        listen: ListenConfig {
            otlp_grpc: String::new(),
            otlp_http: String::new(),
            query: String::new(),
            node: address(index),
            ..ListenConfig::default()
        },
        meta: meta.clone(),
        storage: StorageConfig {
            // Tier backfilled data quickly, for users who are trying out an object store.
            full_compaction_after: Duration::from_mins(1),
            // Save memory and disk on laptops. Nodes that restart together need little WAL retention: one 64
            // MiB file and part of the next covers a replica that lags under load.
            wal_retention_bytes: 96 << 20,
            memtable_bytes_max: 64 << 20,
            ..StorageConfig::default()
        },
        retention: RetentionConfig::all(&options.retention),
        rules: RulesConfig { alertmanagers: options.alertmanager.clone(), ..RulesConfig::default() },
        object_store: ObjectStoreConfig {
            url: options.object_store.clone().unwrap_or_default(),
            cache_bytes_max: 256 << 20,
            cache_memory_bytes_max: 32 << 20,
            upload_takeover_after: Duration::from_mins(1),
            ..ObjectStoreConfig::default()
        },
        ..Config::default()
    };
    let mut configs: Vec<Config> = (0..nodes)
        .map(|index| node(format!("node-{}", index + 1), vec![Role::Storage, Role::Meta], index))
        .collect();
    let mut front = node("front-1".into(), vec![Role::Front], nodes);
    front.listen.otlp_grpc = options.otlp_grpc.clone();
    front.listen.otlp_http = options.otlp_http.clone();
    front.listen.query = options.query.clone();
    front.listen.open = options.open;
    front.listen.hosts = options.host.clone();
    // On another interface, the port may be published under any address.
    if options.query.parse().is_ok_and(|address: std::net::SocketAddr| address.ip().is_loopback()) {
        let scheme = if options.secrets.is_some() { "https" } else { "http" };
        front.rules.external_url = format!("{scheme}://{}", options.query);
    }
    if options.no_statistics {
        front.statistics.interval = Duration::ZERO;
    }
    front.ingest.cors_origins = options.cors_origin.clone();
    if !options.no_self_telemetry {
        front.telemetry = exporter(options, SELF_TELEMETRY_TENANT);
    }
    configs.push(front);
    if let Some(secrets) = &options.secrets {
        configs.iter_mut().for_each(|config| secure(config, secrets));
    }
    configs
}

fn secure(config: &mut Config, secrets: &Path) {
    let file = |name| secrets.join(name).display().to_string();
    let Config { node, tls, auth, audit, .. } = config;
    [tls.cert_file, tls.key_file, tls.ca_file] =
        ["localhost/tls.crt", "localhost/tls.key", "localhost/ca.crt"].map(file);
    auth.admin_token_file = file("admin.token");
    audit.file = node.data_dir.join("audit.log").display().to_string();
}

/// Returns the settings with which an exporter writes to the front. An empty `tenant` is the default tenant.
fn exporter(options: &DevOptions, tenant: &str) -> TelemetryConfig {
    let (endpoint, token_file) = match &options.secrets {
        None => (options.otlp_grpc.clone(), String::new()),
        Some(secrets) => (
            format!("https://{}", options.otlp_grpc.replace("0.0.0.0:", "127.0.0.1:")),
            secrets.join("admin.token").display().to_string(),
        ),
    };
    TelemetryConfig { endpoint, token_file, tenant: tenant.to_owned(), ..TelemetryConfig::default() }
}

/// Builds the startup banner with usage instructions. Node counts come from the metadata, which may date from
/// an earlier run.
fn welcome(options: &DevOptions, cluster: &ClusterState, retention: &str) -> String {
    let DevOptions { data_dir, otlp_grpc, otlp_http, query, .. } = options;
    let replicas = cluster.replication_factor();
    let count =
        |has: fn(&Roles) -> bool| cluster.current_nodes().filter(|(_, node)| has(&node.roles)).count();
    let nodes = count(|roles| roles.storage);
    let members = count(|roles| roles.meta);
    let (scheme, curl, setup) = match options.secrets.as_deref().map(Path::display) {
        None => ("http", "curl -sS".to_owned(), String::new()),
        Some(dir) => (
            "https",
            format!(r#"curl -sS --cacert {dir}/ca.crt -H "Authorization: Bearer $TOKEN""#),
            format!(
                "Create a token:\n  TOKEN=$(otelctl --endpoint {query} --secrets {dir} token create --tenant shop --scope write,read)\n\n"
            ),
        ),
    };
    let hint = if options.demo { "   the demo shop's checkouts are failing: find out why" } else { "" };
    let self_telemetry = if options.no_self_telemetry {
        String::new()
    } else {
        format!(
            "The cluster stores its own telemetry in the tenant `{SELF_TELEMETRY_TENANT}` (disable with --no-self-telemetry).\n"
        )
    };
    format!(
        r#"oteld is ready: {nodes} storage nodes ({replicas} replicas per shard), a meta group of {members} and a front; data in {}, retention: {retention}

  console      {scheme}://{query}/ui/{hint}
  send OTLP    gRPC {scheme}://{otlp_grpc}   HTTP {scheme}://{otlp_http}
  query        {scheme}://{query}/prometheus  /loki  /jaeger  /tempo

{setup}Send a log record:
  {curl} {scheme}://{otlp_http}/v1/logs -H 'Content-Type: application/json' -d '{{"resourceLogs":[{{"resource":{{"attributes":[{{"key":"service.name","value":{{"stringValue":"shop"}}}}]}},"scopeLogs":[{{"logRecords":[{{"timeUnixNano":"'$(date +%s%N)'","severityText":"INFO","body":{{"stringValue":"hello from curl"}}}}]}}]}}]}}'

Read it back:
  {curl} -G {scheme}://{query}/loki/api/v1/query_range --data-urlencode 'query={{service_name="shop"}}'

{self_telemetry}Press Ctrl-C to stop; the data stays in the directory for the next run.
"#,
        data_dir.display()
    )
}

/// Prints to standard output, ignoring errors: the cluster works without its banner.
fn print_stdout(text: &str) {
    let _ = output::print_stdout(text);
}
