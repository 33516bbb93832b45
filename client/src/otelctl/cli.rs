//! The command tree of `otelctl`: its top-level help, and the dispatch to the commands.

use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};
use oteld_client::ClientError;

use crate::commands::analysis::{self, ErrorsArguments, PatternsArguments, SimilarArguments};
use crate::commands::backup::{self, BackupArguments, RestoreArguments};
use crate::commands::cardinality::{self, CardinalityArguments};
use crate::commands::cert::{self, CertCommand};
use crate::commands::cluster::{self, ClusterCommand};
use crate::commands::delete::{self, DeleteCommand};
use crate::commands::destinations::{self, DestinationsCommand};
use crate::commands::diagnose::{self, DiagnoseArguments};
use crate::commands::doctor::{self, DoctorArguments};
use crate::commands::export::{self, ExportOptions};
use crate::commands::import::{self, ImportOptions};
use crate::commands::logs::{self, LogsArguments};
use crate::commands::migrate::{self, MigrateOptions};
use crate::commands::node::{self, NodeCommand};
use crate::commands::query::{self, QueryCommand};
use crate::commands::retention::{self, RetentionCommand};
use crate::commands::rollups;
use crate::commands::rules::{self, RulesCommand};
use crate::commands::sampling::{self, SamplingCommand};
use crate::commands::services::{self, ServicesArguments};
use crate::commands::shards::{self, ShardsCommand};
use crate::commands::silences::{self, SilencesCommand};
use crate::commands::slos;
use crate::commands::storage::{self, StorageCommand};
use crate::commands::tenant::{self, RedactCommand, TenantCommand};
use crate::commands::token::{self, TokenCommand};
use crate::commands::trace::{self, TraceArguments};
use crate::commands::usage::{self, UsageArguments};
use crate::options::GlobalOptions;
use crate::output::{Output, print};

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
    #[command(flatten)]
    pub(crate) global: GlobalOptions,
    #[command(subcommand)]
    pub(crate) command: Command,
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
their event time is in the range. A search never deletes: it shows its rows, and the query to run with --yes.

Examples:
  otelctl delete logs '{service_name=\"shop\"} |= \"password=\"' --start 3d
  otelctl delete logs 'password= service:shop'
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
    /// Show, change or test where notifications of alerts are sent: chat, PagerDuty, email and webhooks.
    Destinations {
        #[command(subcommand)]
        command: Option<DestinationsCommand>,
    },
    /// List, add or end silences, which keep alerts from the destinations.
    Silences {
        #[command(subcommand)]
        command: Option<SilencesCommand>,
    },
    /// Show the SLOs with the error budget that is left. `rules load` defines them.
    Slos,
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
  otelctl export logs ./out '{service_name=\"shop\"} |= \"error\"' --start 7d
  otelctl export logs - 'KeyError service:shop' --start 1d
  otelctl export traces ./out --format parquet
  otelctl export metrics - 'up{job=\"shop\"}' --start 1h | jq .")]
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

pub(crate) async fn run(Arguments { global, command }: &Arguments) -> Result<ExitCode, ClientError> {
    // These commands must work without valid credentials.
    if let Command::Cert(command) = command {
        return cert::run(command, global.connection.secrets.as_deref())
            .map(|()| ExitCode::SUCCESS)
            .map_err(|error| ClientError::Invalid(format!("{error:#}")));
    }
    if let Command::Completions { shell } = *command {
        let mut script = Vec::new();
        clap_complete::generate(shell, &mut Arguments::command(), "otelctl", &mut script);
        print(Output::Table, &(), || String::from_utf8_lossy(&script).into_owned());
        return Ok(ExitCode::SUCCESS);
    }

    let client = &global.tenant_client(Some(global.timeout))?;
    let output = global.output;
    match command {
        Command::Cluster { command } => cluster::run(client, command, output).await,
        Command::Node { command } => node::run(client, command, output).await,
        Command::Shards { command } => shards::run(client, command, output).await,
        Command::Storage { command } => storage::run(client, global, command.as_ref()).await,
        Command::Usage(options) => usage::show(client, global, options).await,
        Command::Cardinality(selection) => cardinality::show(client, selection, output).await,
        Command::Delete(command) => delete::run(client, global, command).await,
        Command::Retention { command } => retention::run(client, global, command).await,
        Command::Rollups => rollups::show(client, output).await,
        Command::Rules(command) => rules::run(client, global, command).await,
        Command::Destinations { command } => destinations::run(client, global, command.as_ref()).await,
        Command::Silences { command } => silences::run(client, output, command.as_ref()).await,
        Command::Slos => slos::run(client, output).await,
        Command::Sampling { command } => sampling::run(client, global, command.as_ref()).await,
        Command::Token(command) => token::run(client, global, command).await.map(|()| ExitCode::SUCCESS),
        Command::Tenant { command } => {
            tenant::limits(client, global, command.as_ref()).await.map(|()| ExitCode::SUCCESS)
        }
        Command::Redact { command } => {
            tenant::redact(client, global, command.as_ref()).await.map(|()| ExitCode::SUCCESS)
        }
        Command::Backup(options) => Ok(backup::backup(global, options).await),
        Command::Restore(options) => Ok(backup::restore(global, options).await),
        Command::Import(options) => import::run(client, global, options).await,
        Command::Export(options) => export::run(client, global, options).await,
        Command::Migrate(options) => migrate::run(client, global, options).await,
        Command::Logs(arguments) => logs::run(client, arguments, output).await,
        Command::Trace(arguments) => trace::show(client, arguments, output).await,
        Command::Query { command, explain } => query::run(client, command, *explain, output).await,
        Command::Similar(arguments) => analysis::similar(client, arguments, output).await,
        Command::Services(arguments) => services::show(client, arguments, output).await,
        Command::Errors(arguments) => analysis::errors(client, arguments, output).await,
        Command::Patterns(arguments) => analysis::patterns(client, arguments, output).await,
        Command::Diagnose(arguments) => diagnose::run(client, arguments, output).await,
        Command::Doctor(arguments) => doctor::show(client, arguments, output).await,
        Command::Cert(_) | Command::Completions { .. } => unreachable!("handled above"),
    }
}
