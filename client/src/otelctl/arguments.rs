//! The command line.

use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};

use crate::time;

/// Looks at an oteld cluster, changes which nodes hold its shards, and asks it questions.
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

Exit status: 0 done, 1 the server refused (its message is printed), 2 no answer or wrong usage.
`cluster status` has its own, see its --help."
)]
pub(crate) struct Arguments {
    /// Query port of any node, HOST:PORT or http://HOST:PORT.
    #[arg(long, global = true, env = "OTELCTL_ENDPOINT", default_value = "http://127.0.0.1:8081")]
    pub(crate) endpoint: String,
    #[arg(short, long, global = true, value_enum, default_value = "table")]
    pub(crate) output: Output,
    /// Tenant to ask as; sent as X-Scope-OrgID.
    #[arg(long, global = true)]
    pub(crate) tenant: Option<String>,
    /// Wait this long for a response, such as 90s or 5m; a bare number is in seconds.
    #[arg(long, global = true, default_value = "30s", value_name = "DURATION", value_parser = time::parse_timeout)]
    pub(crate) timeout: Duration,
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    Table,
    Json,
}

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Look at the cluster as a whole.
    Cluster {
        #[command(subcommand)]
        command: ClusterCommand,
    },
    /// Look at the nodes of the cluster, and let one go.
    Node {
        #[command(subcommand)]
        command: NodeCommand,
    },
    /// Look at the shards of the cluster, move them, and compare their replicas.
    Shards {
        #[command(subcommand)]
        command: ShardsCommand,
    },
    /// Where the bytes are: by signal, tenant and age, all replicas together.
    #[command(after_help = "\
What came in the last minutes may be in memory yet.

Examples:
  otelctl storage
  otelctl storage orphans")]
    Storage {
        #[command(subcommand)]
        command: Option<StorageCommand>,
    },
    /// Look at how long data is kept, and change it.
    Retention {
        #[command(subcommand)]
        command: RetentionCommand,
    },
    /// Copy all data to a directory or a bucket. Only what the last backup there lacks is copied.
    #[command(after_help = "\
All that was acknowledged before it begins is in it. Writes and queries go on meanwhile.
s3://BUCKET/PREFIX takes AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION, and AWS_ENDPOINT_URL for other servers;
gs://BUCKET/PREFIX takes GOOGLE_APPLICATION_CREDENTIALS; az://CONTAINER/PREFIX takes AZURE_STORAGE_ACCOUNT_NAME and
AZURE_STORAGE_ACCOUNT_KEY. Without keys, the machine's role is asked.

Examples:
  otelctl backup /mnt/backups/oteld --keep 14
  otelctl backup s3://backups/oteld
  otelctl backup s3://backups/oteld --list")]
    Backup(BackupArguments),
    /// Write a backup to a cluster, of any size, beside what is there.
    #[command(after_help = "\
The newest data comes first. Rows that are there already count once, so that it can be begun again.

Example:
  otelctl --endpoint http://front-1:8081 restore s3://backups/oteld")]
    Restore(RestoreArguments),
    /// Ask for metrics, logs or traces.
    Query {
        #[command(subcommand)]
        command: QueryCommand,
    },
}

#[derive(Subcommand)]
pub(crate) enum StorageCommand {
    /// What replicas that are gone for good left in the object store.
    #[command(after_help = "\
Each replica deletes its own objects; those of a disk that was lost, or of a node that was removed, stay. Without --yes
nothing is deleted, and with it only while the cluster is healthy.

Example:
  otelctl storage orphans --yes")]
    Orphans {
        /// Delete it
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Subcommand)]
pub(crate) enum ClusterCommand {
    /// Is it well? The verdict, the meta group, the nodes and the shards on one screen.
    #[command(after_help = "\
Exit status:
  0  healthy
  1  degraded: all data can be read and written, but a replica, node or meta member is missing
  2  unavailable: some data cannot be read or written, or nothing answered

Examples:
  otelctl cluster status
  otelctl cluster status -o json
  until otelctl cluster status >/dev/null; do sleep 1; done")]
    Status,
    /// Go on when the meta group has lost its majority for good: one node begins a new group.
    ///
    /// Writes and queries need no meta group; moves, new nodes and changes of settings wait for it.
    #[command(after_help = "\
Without --yes it says what it would do, and changes nothing. Ask a node that was in the cluster. Better than this is to
start the lost members again, if their directories are there.

Exit status: 0 a new group has a leader; 1 there is something to say yes to, or it was refused.

Examples:
  otelctl cluster recover
  otelctl cluster recover --yes
  otelctl cluster recover new-meta:7070 --yes    no member is left, and this node was started with the role meta")]
    Recover {
        /// The node that begins it: a name, or HOST:PORT of its node port [default: any with the role meta]
        node: Option<String>,
        /// A storage node whose data never comes back; asked for where it matters
        #[arg(long, value_name = "NODE")]
        lost: Vec<String>,
        /// Do it.
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Subcommand)]
pub(crate) enum NodeCommand {
    /// Every node: address, roles, zone, state, shards, disk, ingest rate, age of its last heartbeat.
    #[command(after_help = "Example:\n  otelctl node list -o json")]
    List,
    /// Move all shards of a node to others, so that it can be switched off.
    #[command(after_help = "\
Writes and queries go on meanwhile. It goes on when this command ends; the same one shows again how far it is.
Refused where the other nodes cannot hold as many replicas.

Example:
  otelctl node drain storage-3 && otelctl node remove storage-3")]
    Drain {
        name: String,
        /// Return at once.
        #[arg(long)]
        no_wait: bool,
    },
    /// Let a node hold shards again: ends a drain.
    Activate { name: String },
    /// Forget a node that is drained, or replace the replicas of one that is lost for good.
    ///
    /// One that answers is only removed when it holds no shard. Of one that does not, the shards are copied from their
    /// other replicas first. A machine that starts with an empty directory may take its name.
    #[command(after_help = "Example:\n  otelctl node remove storage-3")]
    Remove {
        name: String,
        /// It never comes back, also where shards are lost with it: `shards accept-loss` goes on from there.
        #[arg(long)]
        lost: bool,
        /// Return at once.
        #[arg(long)]
        no_wait: bool,
    },
}

#[derive(Subcommand)]
pub(crate) enum RetentionCommand {
    /// By signal, and then of tenants that have a retention of their own.
    List,
    /// Keep metrics, logs or traces for so long. What is older is deleted, in windows of two hours.
    #[command(after_help = "\
With --tenant it is that tenant's own retention; `everyone` instead of a time ends that.

Examples:
  otelctl retention set logs 30d
  otelctl retention set traces forever
  otelctl --tenant shop retention set logs 1w --yes")]
    Set {
        #[arg(value_parser = ["metrics", "logs", "traces"])]
        signal: String,
        /// Such as 36h, 30d or 2w; `forever`, or `everyone`
        keep: String,
        /// It may delete data that is kept now.
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Subcommand)]
pub(crate) enum ShardsCommand {
    /// Every shard: epoch, replicas and their states, and where a move leads.
    #[command(after_help = "Example:\n  otelctl shards list")]
    List,
    /// Bring every shard to where it should be, by the nodes that there are.
    #[command(after_help = "\
Begins by itself when a storage node joins. Writes and queries go on meanwhile, and a few shards move at a time. It goes
on when this command ends; the same one shows again how far it is.

Examples:
  otelctl shards rebalance --dry-run
  otelctl shards rebalance
  otelctl shards rebalance --pause")]
    Rebalance(RebalanceArguments),
    /// Change how many replicas each shard has, the replication factor.
    #[command(after_help = "\
Writes and queries go on meanwhile. It goes on when this command ends; the same one shows again how far it is.

Example:
  otelctl shards replicas 3")]
    Replicas {
        /// 1 to 7; each is on a storage node of its own.
        replicas: u32,
        /// Return at once.
        #[arg(long)]
        no_wait: bool,
    },
    /// Change the number of shards, or show it. More of them let more nodes share the load.
    #[command(after_help = "\
The new number holds for data of a time that nobody can have sent yet: about a day from now, unless
`ingest.future_max_ms` is less. Older data stays in its shards until it expires. Nothing is copied.

Example:
  otelctl shards count 128")]
    Count {
        /// About ten for each storage node is plenty [default: show it]
        shards: Option<u32>,
    },
    /// Move one replica of a shard from a node to another one. A later rebalance may move it back.
    #[command(after_help = "Example:\n  otelctl shards move 17 --from storage-1 --to storage-4")]
    Move {
        shard: u32,
        #[arg(long)]
        from: String,
        #[arg(long)]
        to: String,
        /// Return at once.
        #[arg(long)]
        no_wait: bool,
    },
    /// Go on without what is lost, where shards have lost a majority of their replicas for good.
    #[command(after_help = "\
Without --yes it says which shards that is and what is lost, and changes nothing. Better than this is to bring a lost
store's directory back, if there is one.

Exit status: 0 nothing is lost, or the loss is accepted; 1 there are losses to accept.

Example:
  otelctl shards accept-loss
  otelctl shards accept-loss --yes")]
    AcceptLoss {
        /// Accept what is listed.
        #[arg(long)]
        yes: bool,
    },
    /// Do the replicas hold the same rows? Each reads all that it has, so this takes a while.
    #[command(after_help = "\
Rows with event times of the last minute are left out: they may be on their way to some replicas.

Exit status: 0 all are equal, 1 some differ or did not answer, 2 no answer.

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
    /// Show the moves and what they would copy, and change nothing.
    #[arg(long, conflicts_with_all = ["pause", "resume", "cancel"])]
    pub(crate) dry_run: bool,
    /// Begin no more moves; those that have begun end.
    #[arg(long, conflicts_with_all = ["resume", "cancel"])]
    pub(crate) pause: bool,
    /// Go on after --pause; the same as without any of these.
    #[arg(long, conflicts_with = "cancel")]
    pub(crate) resume: bool,
    /// Begin no more moves, and take back those that have begun.
    #[arg(long)]
    pub(crate) cancel: bool,
    /// Return at once.
    #[arg(long)]
    pub(crate) no_wait: bool,
}

#[derive(Args)]
pub(crate) struct BackupArguments {
    /// A directory, or s3://, gs:// or az://BUCKET/PREFIX.
    pub(crate) target: String,
    /// Remove older backups of this cluster than so many, and what only they need. One backup at a time, please.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..), conflicts_with_all = ["list", "verify"])]
    pub(crate) keep: Option<u32>,
    /// Show the backups that are there, and make none.
    #[arg(long, conflicts_with = "verify")]
    pub(crate) list: bool,
    /// Read all files of all backups, and say which are damaged.
    #[arg(long)]
    pub(crate) verify: bool,
}

#[derive(Args)]
pub(crate) struct RestoreArguments {
    /// Where the backup is: a directory, or s3://, gs:// or az://BUCKET/PREFIX.
    pub(crate) source: String,
    /// Which one, as `otelctl backup --list` names them [default: the newest]
    #[arg(long, value_name = "NAME")]
    pub(crate) backup: Option<String>,
}

#[derive(Subcommand)]
pub(crate) enum QueryCommand {
    /// Metrics, in Prometheus' language.
    #[command(after_help = "\
Examples:
  otelctl query promql 'up'
  otelctl query promql 'rate(http_server_requests_total[5m])' --start 1h --step 1m
  otelctl query promql 'up' --time 2026-01-31T12:00:00Z")]
    Promql(QueryArguments),
    /// Logs, in Loki's language.
    #[command(after_help = "\
Examples:
  otelctl query logql '{service_name=\"checkout\"} |= \"error\"' --start 15m --limit 20
  otelctl query logql 'sum by (service_name) (rate({service_name=~\".+\"}[5m]))'")]
    Logql(QueryArguments),
    /// Traces, in Tempo's language.
    #[command(after_help = "\
Example:
  otelctl query traceql '{ resource.service.name = \"checkout\" }' --start 1h --limit 10")]
    Traceql(QueryArguments),
}

#[derive(Args)]
pub(crate) struct QueryArguments {
    /// The query, in one argument: put it in single quotes.
    pub(crate) query: String,
    /// Ask for a range from here: an age like 15m or 1h30m, a time like 2026-01-31T12:00:00Z, unix seconds, or now.
    /// Log lines are looked for in the last hour when nothing is said.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub(crate) start: Option<u64>,
    /// … to here, in the same forms (default: now).
    #[arg(long, value_name = "TIME", value_parser = parse_time, requires = "start")]
    pub(crate) end: Option<u64>,
    /// Distance of the points of a range, like 30s or 1m.
    #[arg(long, value_name = "DURATION", value_parser = time::parse_duration, requires = "start")]
    pub(crate) step: Option<Duration>,
    /// Ask for one moment, in the same forms (default: now).
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with = "start")]
    pub(crate) time: Option<u64>,
    /// Most log lines or traces to show.
    #[arg(long)]
    pub(crate) limit: Option<u32>,
}

fn parse_time(text: &str) -> Result<u64, String> {
    time::parse(text, now_unix_nano())
}

#[allow(clippy::disallowed_methods, reason = "a command line tool lives in real time")]
pub(crate) fn now_unix_nano() -> u64 {
    std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .map_or(0, |since| u64::try_from(since.as_nanos()).unwrap_or(u64::MAX))
}
