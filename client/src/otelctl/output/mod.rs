//! Prints results and warnings, and defines the exit statuses.

pub(crate) mod completeness;
pub(crate) mod exit;
pub(crate) mod table;
pub(crate) mod text;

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
    use std::io::Write;
    let text = match output {
        Output::Table => table(),
        Output::Json => serde_json::to_string_pretty(value).expect("these types have string keys only"),
    };
    // Ignore a closed pipe, as in `otelctl ... | head`.
    let _ = writeln!(std::io::stdout(), "{}", text.trim_end());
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
