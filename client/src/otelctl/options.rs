//! The options and argument parsers that several commands share.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use oteld_api::data::Time;
use oteld_api::search::is_search;
use oteld_client::{Client, ClientError};
use oteld_query::Limits;
use oteld_query::search::{self, SearchSignal};
use oteld_types::Signal;

use crate::connection::Connection;
use crate::output::Output;
use crate::time::{self, TimeError, parse_time};

// The options that every command accepts. clap would use a doc comment as help.
#[derive(Args)]
pub(crate) struct GlobalOptions {
    /// Select the output format.
    #[arg(short, long, global = true, value_enum, default_value = "table")]
    pub(crate) output: Output,
    /// Act on this tenant (sent as X-Scope-OrgID).
    #[arg(long, global = true)]
    pub(crate) tenant: Option<String>,
    /// Wait this long for a response, such as 90s or 5m; a bare number is in seconds.
    #[arg(long, global = true, default_value = "30s", value_name = "DURATION", value_parser = time::parse_timeout)]
    pub(crate) timeout: Duration,
    #[command(flatten)]
    pub(crate) connection: Connection,
}

impl GlobalOptions {
    /// Creates a client that acts on the tenant. Pass no `timeout` for long transfers.
    pub(crate) fn tenant_client(&self, timeout: Option<Duration>) -> Result<Client, ClientError> {
        Ok(self.tenant.iter().fold(self.connection.client(timeout)?, Client::with_tenant))
    }

    /// Returns `--tenant`, or the name of the default tenant.
    pub(crate) fn tenant_or_default(&self) -> &str {
        self.tenant.as_deref().unwrap_or("default")
    }

    /// Returns true if an entry passes the `--tenant` filter. Entries without a tenant always pass.
    pub(crate) fn matches_tenant(&self, tenant: Option<&str>) -> bool {
        let asked = self.tenant.as_deref();
        asked.is_none() || tenant.is_none() || tenant == asked
    }
}

#[derive(Args)]
pub(crate) struct RangeArguments {
    /// Start the range at this time: an age like 15m, a time like 2026-01-31T12:00:00Z, or unix seconds.
    #[arg(long, visible_alias = "since", value_name = "TIME", value_parser = time_argument)]
    pub start: Option<Time>,
    /// End the range at this time, in the same formats as --start.
    #[arg(long, value_name = "TIME", value_parser = time_argument)]
    pub end: Option<Time>,
}

/// Selects data by signal and event time.
#[derive(Args)]
pub(crate) struct Selection {
    /// Select only this signal.
    #[arg(long, value_parser = ["metrics", "logs", "traces"])]
    pub(crate) signal: Option<String>,
    /// Select data from this time: an age like 7d, a day like 2026-01-31, or a time like 2026-01-31T12:00:00Z.
    #[arg(long, visible_alias = "since", value_name = "TIME", value_parser = parse_time)]
    pub(crate) start: Option<u64>,
    /// Select data before this time, in the same formats as --start.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub(crate) end: Option<u64>,
}

impl Selection {
    /// Returns whether the window of `signal` that starts at `start_unix_nano` overlaps the selection.
    pub(crate) fn includes(&self, signal: &str, start_unix_nano: u64) -> bool {
        self.signal.as_deref().is_none_or(|selected| selected == signal)
            && self.start.is_none_or(|start| start < start_unix_nano.saturating_add(time::WINDOW_NANOS))
            && self.end.is_none_or(|end| start_unix_nano < end)
    }
}

pub(crate) fn time_argument(text: &str) -> Result<Time, TimeError> {
    parse_time(text).map(Time::from_unix_nano)
}

pub(crate) fn trace_id_argument(text: &str) -> anyhow::Result<String> {
    let is_valid = (1..=32).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_valid.then(|| text.to_owned()).context("expected 1 to 32 hexadecimal digits")
}

pub(crate) fn parse_signal(text: &str) -> anyhow::Result<Signal> {
    let signal = Signal::ALL.into_iter().find(|signal| signal.name() == text);
    signal.context("expected metrics, logs or traces")
}

/// The extensions that test each row by itself.
pub(crate) const SEARCH_EXTENSIONS: search::Extensions = search::Extensions { traceql: false, logql: true };

/// Returns the query for a selection of rows that is written as a search; `None` if `text` is a query already.
///
/// The query tests each row by itself, as exports and deletions require, so it finds no span by its exception records.
pub(crate) fn translate_search(signal: Signal, text: &str) -> Result<Option<String>, ClientError> {
    let signal = match signal {
        Signal::Logs if is_search(text) => SearchSignal::Logs,
        Signal::Traces if is_search(text) => SearchSignal::Spans,
        _ => return Ok(None),
    };
    match search::translate(signal, text, "", SEARCH_EXTENSIONS, &Limits::default()) {
        Ok(translation) => Ok(Some(translation.query)),
        Err(error) => Err(ClientError::Invalid(error.message)),
    }
}

/// Returns the directory that a path or a `file://` URL names, or `None` for another URL, even if it lacks a slash.
pub(crate) fn local_directory(text: &str) -> Option<&Path> {
    let is_scheme = |start: &str| start.chars().all(|c| c.is_ascii_alphanumeric() || "+-".contains(c));
    let is_url = text.split_once(":/").is_some_and(|(start, _)| is_scheme(start));
    text.strip_prefix("file://").or((!is_url).then_some(text)).map(Path::new)
}
