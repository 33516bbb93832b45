//! `otelgen`: writes the dataset of the search benchmark to standard output.
#![allow(clippy::disallowed_methods, reason = "a measuring tool reads the real file system")]

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::{Parser, ValueEnum};
use oteld_benches::dataset::{Dataset, LogFile};

const SECOND_NS: u64 = 1_000_000_000;

#[derive(Clone, Copy, ValueEnum)]
enum Signal {
    Logs,
    Traces,
}

/// Write deterministic OTLP protobuf requests to standard output, each after its 4-byte big-endian length.
#[derive(Parser)]
#[command(version)]
struct Arguments {
    /// Generate this signal.
    signal: Signal,
    /// Generate this many log records or spans.
    #[arg(long, default_value_t = 10_000_000)]
    items: u64,
    /// End at this time, in seconds since the Unix epoch.
    #[arg(long)]
    end: u32,
    /// Spread the items over this many seconds.
    #[arg(long, default_value_t = 36_000)]
    seconds: u32,
    /// Derive all values from this number.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Omit this many requests at the start, to continue an interrupted load.
    #[arg(long, default_value_t = 0)]
    skip: usize,
    /// Take log records from the files in this directory, one service per file.
    #[arg(long)]
    logs_dir: Option<PathBuf>,
    /// Take this percentage of the log records from the files in `--logs-dir`.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(0..=100))]
    real_percent: u64,
}

fn main() -> ExitCode {
    match run(&Arguments::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("otelgen: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: &Arguments) -> Result<()> {
    let start = arguments.end.checked_sub(arguments.seconds).context("--seconds must not exceed --end")?;
    let files = match &arguments.logs_dir {
        Some(path) => read_files(path).with_context(|| format!("cannot read {}", path.display()))?,
        None => Vec::new(),
    };
    let dataset = Dataset {
        seed: arguments.seed,
        items: arguments.items,
        start_unix_nano: u64::from(start) * SECOND_NS,
        duration_ns: u64::from(arguments.seconds) * SECOND_NS,
        files,
        real_percent: arguments.real_percent,
    };
    let mut output = io::stdout().lock();
    let write = |request: Vec<u8>| {
        output.write_all(&u32::try_from(request.len()).map_err(io::Error::other)?.to_be_bytes())?;
        output.write_all(&request)?;
        output.flush()
    };
    match arguments.signal {
        Signal::Logs => dataset.logs().skip(arguments.skip).try_for_each(write),
        Signal::Traces => dataset.traces_after(arguments.skip).try_for_each(write),
    }
    .context("cannot write to standard output")
}

/// Reads the non-empty files of a directory, sorted by name.
fn read_files(directory: &Path) -> io::Result<Vec<LogFile>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        if entry.path().is_file() {
            let bytes = std::fs::read(entry.path())?;
            let text = String::from_utf8_lossy(&bytes);
            let lines = text.lines().filter(|line| !line.is_empty()).map(str::to_owned).collect();
            files.push(LogFile { name: entry.file_name().to_string_lossy().into_owned(), lines });
        }
    }
    files.retain(|file| !file.lines.is_empty());
    files.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(files)
}
