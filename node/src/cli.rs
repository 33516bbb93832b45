//! The command line of `oteld`: one node, or a whole cluster for development.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{anyhow, bail};
use clap::{Args, Parser, Subcommand};
use oteld_env::mutant::{self, Mutant};
use oteld_env::objects::OpenBlockCache;
use oteld_env::open_files::raise_open_files_max;
use oteld_env::tasks::THREAD_KEEP_ALIVE;
use oteld_env::{Backoff, Env, ObjectStores, machine};
use tokio::time::{Instant, sleep, timeout};
use tracing::{error, info};

use crate::config::{self, Config};
use crate::dev::{self, DevOptions};
use crate::faults::Faults;
use crate::inspect;
use crate::output::{print_error, print_stdout};
use crate::server::{Node, health};
use crate::signals::{Hangups, Signals};
use crate::telemetry;
use crate::tls::Tls;

const EXAMPLES: &str = "Examples:
  oteld dev                                  a whole cluster in this process, data in ./oteld-data
  oteld dev --demo                           the same, with the telemetry of a sample shop
  oteld dev --nodes 5 --data-dir /tmp/five   five storage nodes
  oteld run --config /etc/oteld/node-1.yaml  one node of a cluster
  OTELD_LISTEN_QUERY=127.0.0.1:9081 oteld run --config node-1.yaml --set node.zone=a

RUST_LOG sets the log levels, such as `warn` or `oteld=debug,openraft=warn`.";

/// Store OpenTelemetry metrics, logs and traces in a replicated cluster, and serve PromQL, LogQL, Jaeger and
/// Tempo queries.
#[derive(Parser)]
#[command(version, about, after_help = EXAMPLES)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run a development cluster in one process: storage and meta nodes, and a front
    Dev(DevOptions),
    /// Run one node
    Run(RunOptions),
    /// Check whether a node is ready, for container health checks
    Health(HealthOptions),
    /// Show the size of each column of a segment file, taken from a `segments` directory or the object store
    Segment {
        #[arg(required = true)]
        files: Vec<PathBuf>,
    },
}

#[derive(Args)]
struct RunOptions {
    /// Read the configuration from this YAML file; OTELD_* variables and --set override it
    #[arg(long)]
    config: Option<PathBuf>,
    /// Set a configuration key, overriding the file and the environment; repeatable
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = key_and_value)]
    set: Vec<(String, String)>,
    /// Validate the configuration and its certificates, and exit without starting the node
    #[arg(long)]
    check: bool,
    /// Inject the faults that FILE describes: for fault tests only, never in production
    #[arg(long, value_name = "FILE")]
    faults: Option<PathBuf>,
    /// Support the next feature level, for upgrade tests; has no effect in release builds
    #[arg(long, hide = true)]
    simulate_next_release: bool,
}

#[derive(Args)]
struct HealthOptions {
    /// Address of the node's query port
    #[arg(long, default_value = "127.0.0.1:8081", env = "OTELD_HEALTH_ENDPOINT")]
    endpoint: String,
    /// Wait up to this long for the node to become ready, such as 90s or 5m
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = humantime::parse_duration)]
    wait: Duration,
}

fn key_and_value(text: &str) -> anyhow::Result<(String, String)> {
    match text.split_once('=') {
        Some((key, value)) => Ok((key.trim().to_owned(), value.trim().to_owned())),
        None => bail!("`{text}` is not KEY=VALUE, as in node.zone=a"),
    }
}

/// Backoff before restarting a node whose store failed. Doubles on repeated failures.
const RESTART_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), RESTART_BACKOFF_MAX);
const RESTART_BACKOFF_MAX: Duration = Duration::from_secs(60);

const HEALTH_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Time allowed for blocking tasks to finish at process exit.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// Entry point of `oteld`. Not async, so that the server code is compiled in this crate and not again in the
/// binary.
pub fn main(open_cache: OpenBlockCache) -> ExitCode {
    let cli = Cli::parse();
    if let Err(error) = select_mutant() {
        return fail(&error);
    }
    raise_open_files_max();
    machine::without_huge_pages();
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = match builder.thread_keep_alive(THREAD_KEEP_ALIVE).enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return fail(&format!("cannot start the runtime: {error}")),
    };
    let outcome = runtime.block_on(async {
        let cannot_listen = |error: std::io::Error| anyhow!("cannot listen for signals: {error}");
        let signals = Signals::listen().map_err(cannot_listen)?;
        let hangups = || Hangups::listen().map_err(cannot_listen);
        match cli.command {
            Command::Dev(options) => {
                let objects = ObjectStores::Cached { open_cache, latency: Duration::ZERO };
                Ok(dev::run(Env { objects, ..Env::real() }, options, signals, hangups()?).await?)
            }
            Command::Run(options) if options.check => check_config(&Env::real(), options),
            Command::Run(options) => run(options, open_cache, signals, hangups()?).await,
            Command::Health(options) => check_health(&options, signals).await,
            Command::Segment { files } => files.iter().try_for_each(|file| {
                let text = inspect::describe(&Env::real(), file)?;
                Ok(print_stdout(&format!("{text}\n"))?)
            }),
        }
    });
    // Remaining tasks are blocked on a disk or object store, and their results are no longer needed.
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail(&error),
    }
}

/// Enables the deliberate bug named by `OTELD_MUTANT`, if set, for mutation testing.
fn select_mutant() -> anyhow::Result<()> {
    match std::env::var("OTELD_MUTANT") {
        Ok(name) => mutant::select(&name).map_err(|error| anyhow!("OTELD_MUTANT: {error}")),
        Err(_) => Ok(()),
    }
}

/// Prints only the outermost error, because each message includes its cause.
fn fail(error: &dyn Display) -> ExitCode {
    print_error(error);
    ExitCode::FAILURE
}

async fn check_health(
    HealthOptions { endpoint, wait }: &HealthOptions,
    mut signals: Signals,
) -> anyhow::Result<()> {
    let env = Env::real();
    let started = Instant::now();
    loop {
        let readiness = health::check_ready(&env, endpoint).await;
        if readiness.is_ok()
            || started.elapsed() >= *wait
            || timeout(HEALTH_POLL_INTERVAL, signals.next()).await.is_ok()
        {
            return Ok(readiness?);
        }
    }
}

fn load_config(env: &Env, options: RunOptions) -> anyhow::Result<Config> {
    let environment: BTreeMap<String, String> = std::env::vars().collect();
    let config = config::load(&*env.disk, options.config.as_deref(), environment, options.set)?;
    Ok(Config { simulates_next_release: options.simulate_next_release, ..config })
}

fn check_config(env: &Env, options: RunOptions) -> anyhow::Result<()> {
    let config = load_config(env, options)?;
    if config.tls.is_enabled() {
        Tls::load(env, &config.tls)?;
    }
    Ok(print_stdout(&format!("the configuration of {} is valid\n", config.node.name))?)
}

async fn run(
    options: RunOptions,
    open_cache: OpenBlockCache,
    mut signals: Signals,
    mut hangups: Hangups,
) -> anyhow::Result<()> {
    let faults = options.faults.as_deref().map(Faults::from_file).transpose()?;
    let latency = faults.as_ref().map_or(Duration::ZERO, Faults::object_store_latency);
    let objects = ObjectStores::Cached { open_cache, latency };
    let env = Env { objects, ..faults.as_ref().map_or_else(Env::real, Faults::env) };
    let mut config = load_config(&env, options)?;
    let telemetry = telemetry::start(&env, &config, &config.node.name, "info")?;
    let (bytes, lowered) = config.share_memory(machine::memory_bytes());
    config.node.memory_bytes_max = bytes;
    if !lowered.is_empty() {
        info!(bytes, lowered = lowered.join(", "), "lowered memory limits to fit the node's memory");
    }
    if bytes < config::BUDGET_BYTES_MIN {
        tracing::warn!(
            bytes,
            minimum = config::BUDGET_BYTES_MIN,
            "the memory budget is below the supported minimum, so the node may run out of memory; raise the \
             container's limit or `node.memory_bytes_max`"
        );
    }
    if let Some(Mutant { name, what, .. }) = mutant::selected() {
        error!(
            mutant = name,
            what, "THIS NODE HAS A PLANTED BUG AND VIOLATES ITS GUARANTEES: for fault tests only"
        );
    }
    if let Some(faults) = &faults {
        faults.listen().await?;
    }
    let mut backoff = RESTART_BACKOFF;
    let mut is_first = true;
    loop {
        let begun = Instant::now();
        let started = tokio::select! {
            started = Node::start(env.clone(), config.clone()) => started,
            () = signals.next() => return Ok(()),
        };
        let node = match started {
            Ok(node) => node,
            Err(error) if is_first => return Err(error.into()),
            Err(error) => {
                let delay = backoff.next_delay(&env.random);
                error!(%error, "cannot restart the node; retrying in {} s", delay.as_secs_f64().round());
                if timeout(delay, signals.next()).await.is_ok() {
                    return Ok(());
                }
                continue;
            }
        };
        is_first = false;
        telemetry.observe(node.name(), &node.metrics(), node.stages());
        node.announce();
        // If a lost store could not be replaced at startup, keep running for the node's other roles.
        let stays_lost = node.is_lost();
        let needs_restart = async {
            let reason = node.needs_restart().await;
            if begun.elapsed() > RESTART_BACKOFF_MAX {
                backoff.reset();
            }
            let delay = backoff.next_delay(&env.random);
            // The node keeps serving without writes during the backoff.
            error!(
                reason,
                "the store no longer accepts writes; restarting the node in {} s",
                delay.as_secs_f64().round()
            );
            sleep(delay).await;
        };
        let reload = || async {
            let outcome = node.reload().await;
            info!("received SIGHUP: {outcome}");
        };
        let is_shutdown = tokio::select! {
            never = hangups.serve(reload) => match never {},
            () = signals.next() => true,
            () = needs_restart, if !stays_lost => false,
        };
        if is_shutdown {
            info!("stopping: finishing in-flight requests and closing the store");
        }
        node.stop().await;
        if is_shutdown {
            telemetry.stop();
            return Ok(());
        }
    }
}
