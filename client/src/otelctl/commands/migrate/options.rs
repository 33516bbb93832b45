//! The arguments and help text of `otelctl migrate`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum, value_parser};

use crate::time;

#[derive(Args)]
#[command(after_help = "\
Repeat the command to resume an interrupted migration. It ends by counting the copied rows in oteld.

Exit status: 0 the counts are equal; 1 they differ, oteld rejected data, or the source failed; 2 no response from oteld,
or invalid usage.

Examples:
  otelctl migrate prometheus http://prometheus:9090 --start 90d
  otelctl migrate prometheus http://mimir:8080/prometheus '{job=\"shop\"}' --start 2026-01-01 --source-tenant team-a
  otelctl migrate victoria-metrics http://victoria:8428 --start 1y
  otelctl migrate loki http://loki:3100 '{namespace=~\".+\"}' --start 30d")]
pub(crate) struct MigrateOptions {
    #[arg(value_enum, value_name = "KIND")]
    pub(super) kind: Kind,
    /// Read from the server at this URL, which is the one of its data source in Grafana.
    pub(super) url: String,
    /// Copy only the series or streams of this selector (default: all series). Loki needs one.
    pub(super) selector: Option<String>,
    /// Copy from this time on: an age like 90d, a day like 2026-01-31, a time like 2026-01-31T12:00:00Z, or unix seconds.
    #[arg(long, visible_alias = "since", value_name = "TIME", value_parser = time::checked)]
    pub(super) start: String,
    /// Copy before this time, in the same formats as --start.
    #[arg(long, value_name = "TIME", default_value = "now", value_parser = time::checked)]
    pub(super) end: String,
    /// Ignore the checkpoint of an interrupted migration, and copy everything again.
    #[arg(long)]
    pub(super) restart: bool,
    /// Keep the checkpoint in this directory (default: `otelctl` in `$XDG_STATE_HOME` or `~/.local/state`).
    #[arg(long, value_name = "DIR")]
    pub(super) state_dir: Option<PathBuf>,
    /// Send this many requests to oteld at a time. The source gets one at a time.
    #[arg(long, default_value_t = 16, value_name = "N", value_parser = value_parser!(u16).range(1..=256))]
    pub(super) concurrency: u16,
    /// Retry a request for this long while the source or the cluster is unavailable or overloaded.
    #[arg(long, default_value = "5m", value_name = "DURATION", value_parser = time::parse_timeout)]
    pub(super) retry_for: Duration,
    /// Request this many lines from Loki at a time, up to its `max_entries_limit_per_query`.
    #[arg(long, default_value_t = 5000, value_name = "N", value_parser = value_parser!(u32).range(2..))]
    pub(super) page_lines: u32,
    #[command(flatten)]
    pub(super) access: SourceAccess,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Kind {
    /// Use remote read, which Prometheus and Mimir serve, and Thanos through an adapter.
    Prometheus,
    /// Use the JSON export of VictoriaMetrics.
    VictoriaMetrics,
    /// Use Loki's query API.
    Loki,
}

#[derive(Args, Debug)]
#[command(next_help_heading = "Source")]
pub(super) struct SourceAccess {
    /// Read this tenant of the source (sent as X-Scope-OrgID).
    #[arg(long, value_name = "TENANT")]
    pub(super) source_tenant: Option<String>,
    /// Authenticate to the source with this bearer token. Prefer the variable: other users can see arguments.
    #[arg(long, env = "OTELCTL_SOURCE_TOKEN", hide_env_values = true, value_name = "TOKEN")]
    pub(super) source_token: Option<String>,
    /// Authenticate to the source as this user, with basic authentication.
    #[arg(long, value_name = "NAME", conflicts_with = "source_token")]
    pub(super) source_user: Option<String>,
    /// Use this password for --source-user. Prefer the variable.
    #[arg(long, env = "OTELCTL_SOURCE_PASSWORD", hide_env_values = true, value_name = "PASSWORD")]
    pub(super) source_password: Option<String>,
    /// Trust the certificate authorities in this PEM file for the source, instead of the system's.
    #[arg(long, value_name = "FILE")]
    pub(super) source_ca_file: Option<PathBuf>,
    /// Present this client certificate to the source.
    #[arg(long, value_name = "FILE", requires = "source_key_file")]
    pub(super) source_cert_file: Option<PathBuf>,
    /// Use this private key of that certificate.
    #[arg(long, value_name = "FILE", requires = "source_cert_file")]
    pub(super) source_key_file: Option<PathBuf>,
}
