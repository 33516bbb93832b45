//! `otelload`: an OTLP load generator that reports throughput and latency.
#![allow(clippy::disallowed_methods, reason = "a measuring tool runs on the real clock and network")]

use std::io::IsTerminal;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Result, anyhow};
use clap::{Parser, ValueEnum};
use indicatif::{ProgressBar, ProgressStyle};
use oteld_benches::load::{self, Plan, Progress, Until};
use oteld_benches::report::Report;
use oteld_benches::send::{Compression, Protocol, Target};
use oteld_benches::signal::{Signal, item};
use oteld_benches::{cpu, generate};

/// Send OTLP metrics, logs or traces and report throughput, latency and errors.
///
/// Requests are encoded in advance. During the run, only timestamps, ids and values are patched, which makes
/// every request unique at little CPU cost.
#[derive(Parser)]
#[command(version, after_help = EXAMPLES)]
struct Arguments {
    /// Signal to send.
    signal: Signal,
    #[arg(long, value_enum, default_value = "grpc")]
    protocol: Protocol,
    /// Send to this URL. Default: `http://127.0.0.1:4317` for grpc, `http://127.0.0.1:4318` for http.
    #[arg(long)]
    endpoint: Option<String>,
    #[arg(long, default_value_t = 2, value_parser = positive)]
    connections: usize,
    /// Keep this many requests in flight per connection (grpc only; HTTP/1.1 allows one).
    #[arg(long, default_value_t = 4, value_parser = positive)]
    in_flight: usize,
    /// Send this many items per request.
    #[arg(long, default_value_t = 1000, value_parser = positive)]
    batch: usize,
    /// Number of series (metrics) or streams (logs, traces). Default: 10000 for metrics, 100 for the others.
    #[arg(long, visible_alias = "streams", value_parser = positive)]
    series: Option<usize>,
    /// Start numbering series here, so that separate runs can write distinct series (metrics only).
    #[arg(long, default_value_t = 0)]
    first_series: usize,
    /// Backfill: spread timestamps over the 24 hours that began this many days ago.
    #[arg(long, requires = "items", conflicts_with = "duration", value_parser = clap::value_parser!(u64).range(1..))]
    days_ago: Option<u64>,
    /// Limit the total rate to this many items per second; 0 is unlimited. With a limit, latency is measured
    /// from each request's scheduled send time.
    #[arg(long, default_value_t = 0)]
    rate: u64,
    /// Run for this many seconds.
    #[arg(long, value_parser = seconds, default_value = "10", conflicts_with = "items")]
    duration: Duration,
    /// Stop after this many items instead of after a duration.
    #[arg(long)]
    items: Option<u64>,
    /// Tenant to send as, in the header X-Scope-OrgID.
    #[arg(long)]
    tenant: Option<String>,
    #[arg(long, value_enum, default_value = "none")]
    compression: Compression,
    /// Fail a request that gets no response within this many seconds.
    #[arg(long, value_parser = seconds, default_value = "30")]
    timeout: Duration,
    #[arg(short, long, value_enum, default_value = "table")]
    output: Output,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Output {
    Table,
    Json,
}

const EXAMPLES: &str = "\
Examples:
  otelload metrics --series 100000 --duration 30
  otelload logs --protocol http --compression zstd --rate 50000
  otelload traces --items 1000000 --connections 4 -o json

Exit status: 0 every request was acknowledged, 1 some were not, 2 wrong usage.";

fn positive(text: &str) -> Result<usize> {
    match text.parse() {
        Ok(0) => Err(anyhow!("must be at least 1")),
        Ok(number) => Ok(number),
        Err(_) => Err(anyhow!("not a whole number")),
    }
}

fn seconds(text: &str) -> Result<Duration> {
    match text.parse() {
        Ok(seconds) => Ok(Duration::try_from_secs_f64(seconds)?),
        Err(_) => Ok(humantime::parse_duration(text)?),
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match run(&arguments).await {
        Ok(report) => {
            match arguments.output {
                Output::Table => print!("{}", report.table(arguments.signal)),
                Output::Json => println!("{}", serde_json::json!(report)),
            }
            ExitCode::from(u8::from(report.failed_requests() > 0 || report.items == 0))
        }
        Err(error) => {
            eprintln!("otelload: {error:#}");
            ExitCode::from(2)
        }
    }
}

async fn run(arguments: &Arguments) -> Result<Report> {
    let signal = arguments.signal;
    let default_endpoint = match arguments.protocol {
        Protocol::Grpc => "http://127.0.0.1:4317",
        Protocol::Http => "http://127.0.0.1:4318",
    };
    let series = arguments.series.unwrap_or(if signal == Signal::Metrics { 10_000 } else { 100 });
    let until = match arguments.items {
        Some(items) => Until::Items(items),
        None => Until::Elapsed(arguments.duration),
    };
    let plan = Plan {
        target: Target {
            signal,
            protocol: arguments.protocol,
            endpoint: arguments.endpoint.clone().unwrap_or_else(|| default_endpoint.into()),
            compression: arguments.compression,
            tenant: arguments.tenant.clone(),
            timeout: arguments.timeout,
        },
        connections: arguments.connections,
        in_flight: if arguments.protocol == Protocol::Http { 1 } else { arguments.in_flight },
        rate: arguments.rate,
        until,
        days_ago: arguments.days_ago,
    };
    let templates = generate::templates(signal, arguments.first_series, series, arguments.batch)?;
    let progress = Arc::new(Progress::default());
    let mut drawing = tokio::task::JoinSet::new();
    if std::io::stderr().is_terminal() {
        drawing.spawn(draw(Arc::clone(&progress), until, signal));
    }
    let cpu_before = cpu::own_seconds();
    let (counts, seconds) = load::run(&plan, templates, progress).await?;
    let own_cpu = cpu::own_seconds().zip(cpu_before).map(|(after, before)| after - before);
    drawing.shutdown().await;
    Ok(Report::new(signal, counts, seconds, own_cpu))
}

/// Draws a progress bar with the throughput and failure count until the task is cancelled.
async fn draw(progress: Arc<Progress>, until: Until, signal: Signal) {
    let length = match until {
        Until::Items(items) => items,
        Until::Elapsed(duration) => duration.as_millis() as u64,
    };
    let style = ProgressStyle::with_template("{bar:40} {percent:>3} %  {msg}");
    let bar = ProgressBar::new(length).with_style(style.expect("the template is valid"));
    let started = tokio::time::Instant::now();
    loop {
        let items = progress.items.load(Ordering::Relaxed);
        let elapsed = started.elapsed();
        bar.set_position(match until {
            Until::Items(_) => items,
            Until::Elapsed(_) => elapsed.as_millis() as u64,
        });
        let rate = items as f64 / elapsed.as_secs_f64().max(0.001);
        let failed = progress.failed_requests.load(Ordering::Relaxed);
        bar.set_message(format!("{items} {} ({rate:.0}/s), {failed} requests failed", item(signal)));
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}
