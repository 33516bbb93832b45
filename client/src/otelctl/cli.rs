//! Command-line arguments and help text of `otelctl`.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use clap::{Args, Parser, Subcommand, ValueEnum};

use oteld_types::Signal;

use crate::analysis::{ErrorsArguments, PatternsArguments, SimilarArguments};
use crate::cardinality::CardinalityArguments;
use crate::cert::CertCommand;
use crate::connection::Connection;
use crate::delete::{DeleteCommand, RuleCommand};
use crate::diagnose::DiagnoseArguments;
use crate::doctor::DoctorArguments;
use crate::export::ExportOptions;
use crate::import::ImportOptions;
use crate::logs::LogsArguments;
use crate::migrate::MigrateOptions;
use crate::query::QueryCommand;
use crate::rules::RulesCommand;
use crate::sampling::SamplingCommand;
use crate::services::ServicesArguments;
use crate::storage_arguments::{BackupArguments, RestoreArguments, StorageCommand};
use crate::tenant::{RedactCommand, TenantCommand};
use crate::time;
use crate::token::TokenCommand;
use crate::trace::TraceArguments;
use crate::usage::{SizeArguments, UsageArguments};

/// Inspect, administer and query an oteld cluster.
#[derive(Parser)]
#[command(
    version,
    after_help = "\
Examples:
  otelctl cluster status
  otelctl --endpoint http://front-1:8081 node list -o json
  otelctl node drain storage-3
  otelctl query promql 'sum by (service_name) (rate(http_server_requests_total[5m]))'
  otelctl query logql '{service_name=\"checkout\"} |= \"error\"' --start 1h

Exit status: 0 success, 1 the server rejected the request, 2 no response or invalid usage,
3 the result is partial, because shards were unavailable.
Some commands differ; see their --help."
)]
pub(crate) struct Arguments {
    /// Select the output format.
    #[arg(short, long, global = true, value_enum, default_value = "table")]
    pub(crate) output: Output,
    /// Act on this tenant (sent as X-Scope-OrgID).
    #[arg(long, global = true)]
    pub(crate) tenant: Option<String>,
    /// Wait this long for a response, such as 90s or 5m; a bare number is in seconds.
    #[arg(long, global = true, default_value = "30s", value_name = "DURATION", value_parser = time::parse_timeout)]
    pub(crate) timeout: Duration,
    #[command(subcommand)]
    pub(crate) command: Command,
    #[command(flatten)]
    pub(crate) connection: Connection,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    Table,
    Json,
}

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Show cluster health, or recover the meta group.
    Cluster {
        #[command(subcommand)]
        command: ClusterCommand,
    },
    /// List, drain, activate or remove nodes.
    Node {
        #[command(subcommand)]
        command: NodeCommand,
    },
    /// List, move, rebalance, compare or recover shards.
    Shards {
        #[command(subcommand)]
        command: ShardsCommand,
    },
    /// Show storage usage, or verify, forget and import tiered objects.
    #[command(after_help = "\
Without a command, shows usage by signal, tenant and age, summed over all replicas. Data from the last few
minutes may not be flushed yet and is then not counted.

Examples:
  otelctl storage
  otelctl storage verify --quick")]
    Storage {
        #[command(subcommand)]
        command: Option<StorageCommand>,
    },
    /// Show the tenants, services, metrics and log patterns that store the most, and the metrics that nobody reads.
    Usage(UsageArguments),
    /// Show the metrics and labels with the most series.
    Cardinality(CardinalityArguments),
    /// Permanently delete the logs, spans or series that a query selects.
    #[command(
        subcommand,
        after_help = "\
Without --yes, shows the number of rows and some examples, and exits with 1. Rows that arrive later are deleted too if
their event time is in the range.

Examples:
  otelctl delete logs '{service_name=\"shop\"} |= \"password=\"' --from 3d
  otelctl delete traces '{ span.user.id = \"42\" }' --yes --wait
  otelctl --tenant shop delete metrics 'http_requests_total{path=~\"/users/.+\"}' --yes
  otelctl delete status"
    )]
    Delete(DeleteCommand),
    /// Show or change how long data is retained.
    Retention {
        #[command(subcommand)]
        command: RetentionCommand,
    },
    /// Show which days of metrics have rollups. `retention set` enables them.
    #[command(after_help = "Examples:\n  otelctl retention set rollups-1h 1y\n  otelctl rollups")]
    Rollups,
    /// Check, load, list or delete alerting and recording rules.
    #[command(subcommand)]
    Rules(RulesCommand),
    /// Show or change how traces are sampled.
    #[command(after_help = "\
Without a command, shows the policies and the numbers of dropped spans. Each tenant has its own policy.

Examples:
  otelctl sampling tail 0.05 --after 1d --slower-than 2s --yes
  otelctl sampling remote 0.01 --service shop --operation 'GET /health'
  otelctl sampling head 0.25
  otelctl sampling adaptive 500
  otelctl sampling adaptive 50 --each-service --remote
  otelctl sampling off adaptive")]
    Sampling {
        #[command(subcommand)]
        command: Option<SamplingCommand>,
    },
    /// Create a certificate authority, node certificates and client certificates. Does not contact the cluster.
    #[command(subcommand)]
    Cert(CertCommand),
    /// Create, list or revoke access tokens.
    #[command(subcommand)]
    Token(TokenCommand),
    /// Show the usage of tenants, or change their limits.
    Tenant {
        #[command(subcommand)]
        command: Option<TenantCommand>,
    },
    /// Show or change the rules that remove sensitive data before it is stored.
    #[command(after_help = "\
Examples:
  otelctl redact drop --all-tenants '*password' http.request.header.authorization
  otelctl redact hash --tenant shop user.email
  otelctl redact mask --tenant shop '[0-9]{4}([ -]?[0-9]{4}){3}'")]
    Redact {
        #[command(subcommand)]
        command: Option<RedactCommand>,
    },
    /// Back up all data incrementally to a directory or bucket.
    Backup(BackupArguments),
    /// Restore a backup into a cluster of any size, keeping its existing data.
    Restore(RestoreArguments),
    /// Import OTLP JSON lines or plain log files. Running it again stores nothing twice.
    Import(ImportOptions),
    /// Export rows as OTLP JSON lines or Parquet. Running it again resumes an interrupted export.
    #[command(after_help = "\
Examples:
  otelctl export logs ./out '{service_name=\"shop\"} |= \"error\"' --from 7d
  otelctl export traces ./out --format parquet
  otelctl export metrics - 'up{job=\"shop\"}' --from 1h | jq .")]
    Export(ExportOptions),
    /// Copy history from Prometheus, Mimir, VictoriaMetrics or Loki. Running it again stores nothing twice.
    Migrate(MigrateOptions),
    /// Print or follow log lines, without a query language.
    Logs(LogsArguments),
    /// Print the spans of a trace as a tree.
    Trace(TraceArguments),
    /// Query metrics, logs or traces.
    Query {
        #[command(subcommand)]
        command: QueryCommand,
        /// Run the query and print its plan, pages pruned and read, and time per stage instead of its result.
        #[arg(long, global = true)]
        explain: bool,
    },
    /// Find traces with the same calls, latency profile and failures as a given trace.
    Similar(SimilarArguments),
    /// Show the request rate, errors and latency of each service, or of the operations of one.
    Services(ServicesArguments),
    /// Search error logs and failed spans, and group them by message and root cause.
    Errors(ErrorsArguments),
    /// Summarize log lines as patterns.
    Patterns(PatternsArguments),
    /// Rank the services that changed from a baseline, or explain the latency of one trace.
    Diagnose(DiagnoseArguments),
    /// Find problems in what each service sends, and show the setting that fixes each.
    Doctor(DoctorArguments),
    /// Print a script that completes commands and flags in a shell. Does not contact the cluster.
    #[command(after_help = "Example:\n  source <(otelctl completions bash)")]
    Completions { shell: clap_complete::Shell },
}

#[derive(Subcommand)]
pub(crate) enum ClusterCommand {
    /// Show the health of the cluster, its meta group, nodes and shards.
    #[command(after_help = "\
Exit status:
  0  healthy: every shard has all its replicas; shards may be moving
  1  degraded: all data can be read and written, but a replica, node or meta member is missing
  2  unavailable: some data cannot be read or written, or the endpoint did not respond

Examples:
  otelctl cluster status
  otelctl cluster status -o json
  until otelctl cluster status >/dev/null; do sleep 1; done")]
    Status,
    /// Force a new meta Raft group after the old one permanently lost its majority.
    ///
    /// Writes and queries work without the meta group; shard moves, node joins and settings changes do not.
    #[command(after_help = "\
Without --yes, prints the plan and changes nothing. The endpoint must be an existing node of the cluster.
If the lost members still have their data directories, restart them instead.

Exit status: 0 the new group has a leader; 1 --yes is required, or the request was rejected.

Examples:
  otelctl cluster recover
  otelctl cluster recover --yes
  otelctl cluster recover new-meta:7070 --yes    # no member survived; new-meta is a new meta node")]
    Recover {
        /// Start the new group on this node: a name or inter-node HOST:PORT (default: any reachable meta
        /// node).
        node: Option<String>,
        /// Declare this storage node's data permanently lost. Repeatable; the command tells you when it is
        /// required.
        #[arg(long, value_name = "NODE")]
        lost: Vec<String>,
        /// Perform the recovery instead of printing the plan.
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Subcommand)]
pub(crate) enum NodeCommand {
    /// List nodes with their address, roles, zone, state, shards, disk usage, ingest rate and last heartbeat.
    #[command(after_help = "Example:\n  otelctl node list -o json")]
    List,
    /// Move all shards off a node so that it can be shut down.
    #[command(after_help = "\
Writes and queries continue. The operation keeps running if you interrupt this command; run the command
again to follow its progress. Fails if too few nodes would remain for the replication factor.

Example:
  otelctl node drain storage-3 && otelctl node remove storage-3")]
    Drain {
        name: String,
        /// Start the drain without waiting for it to finish.
        #[arg(long)]
        no_wait: bool,
    },
    /// End a drain and let the node hold shards again.
    Activate { name: String },
    /// Remove a drained or permanently lost node from the cluster.
    ///
    /// A running node must be drained first. The shards of an unreachable node are first re-replicated from
    /// their other replicas. The node cannot rejoin with its data directory, but a node with an empty one
    /// may reuse the name.
    #[command(after_help = "Example:\n  otelctl node remove storage-3")]
    Remove {
        name: String,
        /// Declare the node dead even if shards lose their quorum. This deletes nothing; see
        /// `shards accept-loss`.
        #[arg(long)]
        lost: bool,
        /// Do not wait for re-replication. Run the command again afterwards to finish the removal.
        #[arg(long)]
        no_wait: bool,
    },
}

#[derive(Subcommand)]
pub(crate) enum RetentionCommand {
    /// List the default retention of each signal and all tenant overrides.
    List,
    /// Set the retention period of metrics, logs, traces or rollups. Older data is deleted in two-hour windows.
    #[command(after_help = "\
With --tenant, sets an override for that tenant; pass `everyone` as the period to remove the override.
Shortening a retention period (the default is `forever`) requires --yes.
Setting a period for rollups enables them; `off` disables them, and they expire with the default of metrics.

Examples:
  otelctl retention set rollups-1h 1y
  otelctl retention set logs 30d --yes
  otelctl retention set traces forever
  otelctl --tenant shop retention set logs 1w --yes")]
    Set {
        #[arg(value_parser = ["metrics", "logs", "traces", "rollups-1h", "rollups-5m"])]
        signal: String,
        /// Retention period such as 36h, 30d, 2w or `forever`; `everyone` removes a tenant's override.
        keep: String,
        /// Confirm a shorter retention period, which permanently deletes older data.
        #[arg(long)]
        yes: bool,
    },
    /// Limit the stored size of a tenant. Its oldest data is deleted first.
    Size(SizeArguments),
    /// Add, list or remove rules that retain some rows for a shorter time.
    #[command(
        subcommand,
        after_help = "\
Examples:
  otelctl retention rule add logs '{service_name=~\".+\"} | detected_level=\"debug\"' 3d --dry-run
  otelctl retention rule add traces '{ name = \"GET /health\" }' 6h --yes
  otelctl retention rule list"
    )]
    Rule(RuleCommand),
    /// Resume retention after a long downtime by confirming this machine's time. Expired data is deleted.
    #[command(after_help = "\
If the nodes' clocks jump ahead by more than 6 hours, as after a long downtime, retention pauses for
24 hours in case the clocks are wrong. This command ends the pause if they agree with this machine's clock.

Example:
  otelctl retention confirm-time --yes")]
    ConfirmTime {
        /// Confirm the time, which permanently deletes the data that has expired by then.
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Subcommand)]
pub(crate) enum ShardsCommand {
    /// List shards with their epoch, replica states and running moves.
    #[command(after_help = "Example:\n  otelctl shards list")]
    List,
    /// Move shards until data is spread evenly across the storage nodes.
    #[command(after_help = "\
Rebalancing starts automatically when a storage node joins, and moves a few shards at a time.
Writes and queries continue. The operation keeps running if you interrupt this command; run the command
again to follow its progress.

Examples:
  otelctl shards rebalance --dry-run
  otelctl shards rebalance
  otelctl shards rebalance --pause")]
    Rebalance(RebalanceArguments),
    /// Change the replication factor (the number of replicas per shard).
    #[command(after_help = "\
Lowering the replication factor deletes the surplus replicas and requires --yes.
Writes and queries continue. The operation keeps running if you interrupt this command; run the command
again to follow its progress.

Example:
  otelctl shards replicas 3")]
    Replicas {
        /// Replicas per shard, 1 to 7. Requires at least that many storage nodes.
        replicas: u32,
        /// Confirm a lower replication factor, which deletes replicas, or a higher one under size limits.
        #[arg(long)]
        yes: bool,
        /// Start the change without waiting for it to finish.
        #[arg(long)]
        no_wait: bool,
    },
    /// Show or change the shard count. More shards spread the load over more nodes.
    #[command(after_help = "\
The new count takes effect for timestamps beyond `ingest.clock_skew_max`, by default about a day from now.
Older data stays in its current shards until it expires. No data is copied.

Example:
  otelctl shards count 128")]
    Count {
        /// New shard count; about ten per storage node is enough. Omit to show the current count.
        shards: Option<u32>,
    },
    /// Move one replica of a shard to another node. A later rebalance may move it back.
    #[command(after_help = "Example:\n  otelctl shards move 17 --from storage-1 --to storage-4")]
    Move {
        shard: u32,
        #[arg(long)]
        from: String,
        #[arg(long)]
        to: String,
        /// Start the move without waiting for it to finish.
        #[arg(long)]
        no_wait: bool,
    },
    /// Recover shards that permanently lost their quorum. Acknowledged data may be lost.
    #[command(after_help = "\
Without --yes, lists the affected shards and changes nothing. If the data directory of a lost replica
still exists, start its node with that directory instead.

Exit status: 0 nothing is lost, or the loss was accepted; 1 --yes is required.

Example:
  otelctl shards accept-loss
  otelctl shards accept-loss --yes")]
    AcceptLoss {
        /// Confirm the permanent loss of the listed data.
        #[arg(long)]
        yes: bool,
    },
    /// Verify that the replicas of each shard hold the same rows. Reads all data, so it can be slow.
    #[command(after_help = "\
Rows with timestamps in the last minute are ignored, because they may still be replicating. Only shards
that differ are listed; -o json shows the row count and hash of every replica.

Exit status: 0 all shards are equal, 1 some differ or could not be verified, 2 no response.

Examples:
  otelctl shards compare --timeout 600
  otelctl shards compare 0 17")]
    Compare {
        /// Numbers of the shards to compare [default: all]
        shards: Vec<u32>,
    },
}

#[derive(Args)]
pub(crate) struct RebalanceArguments {
    /// Show the planned moves and their sizes without changing anything.
    #[arg(long, conflicts_with_all = ["pause", "resume", "cancel"])]
    pub(crate) dry_run: bool,
    /// Let running moves finish, but start no new ones.
    #[arg(long, conflicts_with_all = ["resume", "cancel"])]
    pub(crate) pause: bool,
    /// Resume after --pause (same as passing no option).
    #[arg(long, conflicts_with = "cancel")]
    pub(crate) resume: bool,
    /// Stop rebalancing and roll back running moves.
    #[arg(long)]
    pub(crate) cancel: bool,
    /// Start rebalancing without waiting for it to finish.
    #[arg(long)]
    pub(crate) no_wait: bool,
}

pub(crate) fn parse_signal(text: &str) -> anyhow::Result<Signal> {
    let signal = Signal::ALL.into_iter().find(|signal| signal.name() == text);
    signal.context("expected metrics, logs or traces")
}

/// Returns the directory that a path or a `file://` URL names, or `None` for another URL, even if it lacks a slash.
pub(crate) fn local_directory(text: &str) -> Option<&Path> {
    let is_scheme = |start: &str| start.chars().all(|c| c.is_ascii_alphanumeric() || "+-".contains(c));
    let is_url = text.split_once(":/").is_some_and(|(start, _)| is_scheme(start));
    text.strip_prefix("file://").or((!is_url).then_some(text)).map(Path::new)
}

/// Returns the name of a signal's rows, in the plural.
pub(crate) fn row_unit(signal: Signal) -> &'static str {
    match signal {
        Signal::Metrics => "points",
        Signal::Logs => "log records",
        Signal::Traces => "spans",
    }
}

pub(crate) fn parse_time(text: &str) -> Result<u64, time::TimeError> {
    time::parse(text, now_unix_nano())
}

#[allow(clippy::disallowed_methods, reason = "a command line tool uses the real clock")]
pub(crate) fn now_unix_nano() -> u64 {
    std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .map_or(0, |since| u64::try_from(since.as_nanos()).unwrap_or(u64::MAX))
}
