//! Prints results and warnings, and defines the exit statuses.

pub(crate) mod completeness;
pub(crate) mod exit;
pub(crate) mod table;
pub(crate) mod text;

use std::fmt;
use std::io::{ErrorKind, Write};

use clap::ValueEnum;
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    Table,
    Json,
}

/// Prints `value` as JSON, or the text that `table` returns.
pub(crate) fn print(output: Output, value: &impl Serialize, table: impl FnOnce() -> String) {
    let text = match output {
        Output::Table => table(),
        Output::Json => serde_json::to_string_pretty(value).expect("these types have string keys only"),
    };
    println!("{}", text.trim_end());
}

/// Writes a line. A command goes on if the reader has closed the pipe, and exits if its output is lost otherwise.
pub(crate) fn write_line(mut stream: impl Write, line: fmt::Arguments<'_>) {
    if let Err(error) = writeln!(stream, "{line}")
        && error.kind() != ErrorKind::BrokenPipe
    {
        let _ = writeln!(std::io::stderr(), "otelctl: cannot write the output: {error}");
        std::process::exit(exit::EXIT_UNAVAILABLE.into());
    }
}

pub(crate) fn warn(warnings: &[String]) {
    warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
}

/// Returns a progress bar for a transfer of this size.
pub(crate) fn byte_progress(bytes: u64) -> ProgressBar {
    let bar = ProgressBar::new(bytes);
    let template =
        "{bar:30} {binary_bytes} of {binary_total_bytes}, {binary_bytes_per_sec}, about {eta} left {msg}";
    bar.with_style(ProgressStyle::with_template(template).expect("the template is valid"))
}
