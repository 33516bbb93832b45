//! `otelctl query`: runs PromQL, LogQL and TraceQL.

mod explain;
pub(super) mod table;

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use oteld_client::{Client, ClientError, Language, QueryTime};

use crate::output::completeness::{self, Limit};
use crate::output::exit::EXIT_REFUSED;
use crate::output::{Output, print};
use crate::time::{self, now_unix_nano, parse_time};

/// Default time range of log queries: one hour.
pub(super) const LINES_RANGE_NANOS: u64 = 3_600_000_000_000;

/// Default numbers of log lines and traces, as in Loki and Tempo.
const LINES_LIMIT: usize = 100;
const TRACES_LIMIT: usize = 20;

#[derive(Subcommand)]
pub(crate) enum QueryCommand {
    /// Query metrics with PromQL.
    #[command(after_help = "\
Examples:
  otelctl query promql 'up'
  otelctl query promql 'rate(http_server_requests_total[5m])' --start 1h --step 1m
  otelctl query promql 'up' --time 2026-01-31T12:00:00Z")]
    Promql(QueryArguments),
    /// Query logs with LogQL.
    #[command(after_help = "\
Examples:
  otelctl query logql '{service_name=\"checkout\"} |= \"error\"' --start 15m --limit 20
  otelctl query logql 'sum by (service_name) (rate({service_name=~\".+\"}[5m]))'")]
    Logql(QueryArguments),
    /// Query traces with TraceQL.
    #[command(after_help = "\
Example:
  otelctl query traceql '{ resource.service.name = \"checkout\" }' --start 1h --limit 10")]
    Traceql(QueryArguments),
}

#[derive(Args)]
pub(crate) struct QueryArguments {
    /// Query expression. Put it in single quotes to protect it from the shell.
    pub(crate) query: String,
    /// Start the range at this time: an age like 15m or 1h30m, a time like 2026-01-31T12:00:00Z, unix
    /// seconds, or now. Log queries default to the last hour.
    #[arg(long, visible_alias = "since", value_name = "TIME", value_parser = parse_time)]
    pub(crate) start: Option<u64>,
    /// End the range at this time, in the same formats as --start (default: now).
    #[arg(long, value_name = "TIME", value_parser = parse_time, requires = "start")]
    pub(crate) end: Option<u64>,
    /// Set the interval between the points of a range query, like 30s or 1m.
    #[arg(long, value_name = "DURATION", value_parser = time::parse_duration, requires = "start")]
    pub(crate) step: Option<Duration>,
    /// Run an instant query at this time, in the same formats as --start (default: now).
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with = "start")]
    pub(crate) time: Option<u64>,
    /// Show at most this many log lines (default: 100), traces (default: 20) or PromQL series.
    #[arg(long)]
    pub(crate) limit: Option<usize>,
}

pub(crate) async fn run(
    client: &Client,
    command: &QueryCommand,
    explain: bool,
    output: Output,
) -> Result<ExitCode, ClientError> {
    let (language, query) = match command {
        QueryCommand::Promql(query) => (Language::PromQl, query),
        QueryCommand::Logql(query) => (Language::LogQl, query),
        QueryCommand::Traceql(query) => (Language::TraceQl, query),
    };
    let when = when(language, query);
    if explain {
        let profile = client.explain(language, &query.query, when, query.limit).await?;
        print(output, &profile, || explain::render(&profile));
        if let Some(error) = profile.error {
            eprintln!("otelctl: the query failed: {error}");
            return Ok(ExitCode::from(EXIT_REFUSED));
        }
        return Ok(completeness::report(&profile.warnings));
    }
    let send = async |limit| client.query(language, &query.query, when, limit).await;
    let answer = if language == Language::PromQl {
        // This API has a warning of its own.
        send(query.limit).await?
    } else {
        let default = if language == Language::LogQl { LINES_LIMIT } else { TRACES_LIMIT };
        let (mut answer, limit) =
            Limit::request(query.limit.unwrap_or(default), async |limit| send(Some(limit)).await).await?;
        table::apply_limit(&mut answer, limit);
        answer
    };
    print(output, &answer, || table::render(&answer));
    Ok(completeness::report(&table::warnings(&answer)))
}

fn when(language: Language, query: &QueryArguments) -> QueryTime {
    // Log queries need a range. They start with a stream selector, whereas metric queries start with a
    // function.
    let asks_for_lines = language == Language::LogQl && query.query.trim_start().starts_with('{');
    match (query.start, query.time) {
        (None, None) if asks_for_lines => {
            let end = now_unix_nano();
            QueryTime::Range { start: end.saturating_sub(LINES_RANGE_NANOS), end, step: query.step }
        }
        (Some(start), _) => {
            let end = query.end.unwrap_or_else(now_unix_nano);
            QueryTime::Range { start, end, step: query.step }
        }
        (None, Some(time)) => QueryTime::At(time),
        (None, None) => QueryTime::Default,
    }
}
