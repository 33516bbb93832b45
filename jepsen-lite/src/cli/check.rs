//! `jepsen-lite check DIR`: checks a saved history.

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::Args;
use jepsen_lite::report;
use jepsen_lite::verdict::judge;

#[derive(Args)]
pub(crate) struct CheckOptions {
    /// Check the history in this directory, written by `run` or `replay --dir`
    dir: PathBuf,
    /// Also write an HTML report to this file
    #[arg(long)]
    report: Option<PathBuf>,
}

/// Checks a saved history, prints the verdict and returns the matching exit status.
///
/// # Errors
/// Fails if the history is missing or malformed.
pub(crate) fn check(options: &CheckOptions) -> Result<ExitCode> {
    let verdict = judge(&options.dir)?;
    let mut out = std::io::stdout().lock();
    write!(out, "{verdict}").context("cannot print the verdict")?;
    if let Some(path) = &options.report {
        let _ = match report::write(&options.dir, path) {
            Ok(()) => writeln!(out, "report: {}", path.display()),
            Err(error) => writeln!(out, "cannot create the report: {error:#}"),
        };
    }
    Ok(ExitCode::from(verdict.result.status()))
}
