//! `metricload`: sends the workload of the metrics benchmark to a server.
#![allow(clippy::disallowed_methods, reason = "a measuring tool runs on the real clock")]

use std::num::NonZeroUsize;
use std::process::ExitCode;
use std::time::{Instant, SystemTime};

use anyhow::{Context, Result, bail};
use clap::Parser;
use http::Uri;
use oteld_benches::cpu;
use oteld_benches::dataset::metrics::{INTERVAL_MS, PodSize, Protocol, Workload};
use oteld_benches::send::scrapes;

const DAY_MS: u64 = 86_400_000;

/// Send deterministic scrapes of Kubernetes pods, 30 s apart, and print the totals as JSON.
#[derive(Parser)]
#[command(version)]
struct Arguments {
    /// Send to this URL, such as `http://127.0.0.1:8081/api/v1/write`. Repeat to spread the connections.
    #[arg(long, required = true)]
    url: Vec<Uri>,
    /// Use this protocol and batching.
    #[arg(long, default_value = "remote-write")]
    protocol: Protocol,
    /// Keep this many series active.
    #[arg(long, default_value_t = 100_000)]
    series: usize,
    /// Divide the series among pods of this size.
    #[arg(long, default_value = "large")]
    pods: PodSize,
    /// Scrape every pod this many times.
    #[arg(long, default_value_t = 20)]
    scrapes: u32,
    /// End at this time, in seconds since the Unix epoch, instead of now.
    #[arg(long)]
    end: Option<u32>,
    /// Replace this fraction of the pods per scrape.
    #[arg(long, default_value_t = 0.001)]
    churn: f64,
    /// Derive all values from this number.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Use this many queues, each with one connection.
    #[arg(long, default_value = "4")]
    connections: NonZeroUsize,
    /// Send the scrapes that follow the end time instead, in real time, until terminated.
    #[arg(long)]
    live: bool,
    /// Fill each request, even with several scrapes of a series. Loads a long history of few series faster.
    #[arg(long, conflicts_with = "live")]
    backfill: bool,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    match run(&Arguments::parse()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("metricload: {error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn run(arguments: &Arguments) -> Result<()> {
    if !(0.0..=1.0).contains(&arguments.churn) {
        bail!("--churn must be between 0 and 1");
    }
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let scrapes = u64::from(arguments.scrapes);
    let start_unix_ms = (arguments.end.map_or(now, u64::from) * 1000)
        .checked_sub(scrapes * INTERVAL_MS)
        .filter(|&start| start >= DAY_MS)
        .context("--end is too early for this number of scrapes")?;
    let workload = Workload {
        seed: arguments.seed,
        series: arguments.series,
        pod_size: arguments.pods,
        scrapes: if arguments.live { u64::MAX } else { scrapes },
        skipped_scrapes: if arguments.live { scrapes } else { 0 },
        start_unix_ms,
        churn: arguments.churn,
        protocol: arguments.protocol,
        queues: arguments.connections.get(),
        is_backfill: arguments.backfill,
    };
    let begun = Instant::now();
    let mut report = serde_json::json!(scrapes::send(workload, &arguments.url, arguments.live).await?);
    report["elapsed_seconds"] = begun.elapsed().as_secs_f64().into();
    report["sender_cpu_seconds"] = cpu::own_seconds().into();
    println!("{report}");
    Ok(())
}
