//! Runs scripts in the format of Prometheus' `promql/promqltest/README.md`.
//!
//! Each evaluation must pass with and without pushdown. An instant query must also have its result at the middle step of
//! a range query. Unlike Prometheus' runner, this one does not repeat queries with `@` modifiers.

mod notation;
mod storage;
mod evaluation;

use std::collections::BTreeMap;
use std::path::Path;

use evaluation::Evaluation;
use storage::Storage;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// The outcome of one script.
#[derive(Debug, Default)]
pub(crate) struct Report {
    pub(crate) evaluations: usize,
    pub(crate) passed: usize,
    /// The line number, text and error of each failed command.
    pub(crate) failures: Vec<String>,
}

/// Runs the `*.test` files of a directory, and returns the reports by file name. Fails if there are none.
#[allow(clippy::disallowed_methods, reason = "reads scripts, not the data of a node")]
pub(crate) fn run_directory(directory: &Path) -> Result<BTreeMap<String, Report>> {
    let mut reports = BTreeMap::new();
    for entry in std::fs::read_dir(directory)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name.ends_with(".test") {
            let script = std::fs::read_to_string(directory.join(&name))?;
            reports.insert(name, run(&script));
        }
    }
    if reports.is_empty() { Err("no file name ends in .test".into()) } else { Ok(reports) }
}

/// Runs a script. After a failed `load`, all evaluations fail until the next `clear`.
pub(crate) fn run(script: &str) -> Report {
    let mut report = Report::default();
    let mut storage = Storage::default();
    let mut is_loaded = true;
    let is_blank = |line: &str| line.is_empty() || line.starts_with('#');
    let mut lines = script.lines().map(str::trim).zip(1..).peekable();
    while let Some((head, number)) = lines.find(|(line, _)| !is_blank(line)) {
        if head == "clear" {
            (storage, is_loaded) = (Storage::default(), true);
            continue;
        }
        let is_body = |(line, _): &(&str, u32)| !is_blank(line) && !line.starts_with("eval ");
        let body: Vec<&str> = std::iter::from_fn(|| Some(lines.next_if(is_body)?.0)).collect();
        let result = match notation::word(head) {
            (command @ ("load" | "load_with_nhcb"), interval) => {
                storage.load(interval, &body, command != "load").inspect_err(|_| is_loaded = false)
            }
            (command, _) if command.starts_with("eval") => {
                report.evaluations += 1;
                let evaluation =
                    if is_loaded { Evaluation::parse(head, &body) } else { Err("a load failed".into()) };
                evaluation.and_then(|evaluation| evaluation.check(&storage)).inspect(|()| report.passed += 1)
            }
            _ => Err("unknown command".into()),
        };
        report.failures.extend(result.err().map(|error| format!("{number}: {head}\n  {error}")));
    }
    report
}
