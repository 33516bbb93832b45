//! Reports the lines that were not imported, and summarizes each file.

use std::fmt;
use std::ops::RangeInclusive;

use indicatif::ProgressBar;
use oteld_types::Signal;
use serde::{Deserialize, Serialize};

use crate::output::text::counted;
use crate::time;

/// Maximum number of warnings that are printed per file. Failures are always printed.
const WARNINGS_MAX: u64 = 10;

/// Parts of error messages, and their remedies.
const REMEDIES: [(&str, &str); 7] = [
    ("ingest.age_max", "check the timestamps, or raise `ingest.age_max` and import again"),
    ("ingest.clock_skew_max", "check the timestamps, or raise `ingest.clock_skew_max` and import again"),
    (
        "retention period",
        "extending the retention does not reopen expired times; import into a cluster that retains them",
    ),
    ("tail sampling period", "import into a tenant without tail sampling"),
    ("two-hour windows", "write the rejected items to a new file, and import that file"),
    ("request_bytes_max", "raise `ingest.request_bytes_max` and import again"),
    (
        "valid OTLP/JSON",
        "write the corrected items to a new file, one request per line, and import that file",
    ),
];

/// A failure or warning that concerns consecutive lines.
#[derive(Debug)]
pub(super) struct Problem {
    lines: RangeInclusive<u64>,
    /// The number of lines that were not imported completely; 0 for a warning.
    failed: u64,
    cause: String,
}

impl Problem {
    pub(super) fn new(lines: RangeInclusive<u64>, failed: u64, cause: String) -> Self {
        Problem { lines, failed, cause }
    }

    /// A line that was not imported.
    pub(super) fn failure(line: u64, cause: String) -> Self {
        Problem::new(line..=line, 1, cause)
    }

    /// A line that was imported with a change.
    pub(super) fn warning(line: u64, cause: String) -> Self {
        Problem::new(line..=line, 0, cause)
    }

    fn remedy(&self) -> Option<&'static str> {
        REMEDIES.iter().find(|(part, _)| self.cause.contains(part)).map(|(_, remedy)| *remedy)
    }

    /// Returns whether `next` concerns the following lines, and its cause differs only in numbers.
    fn is_continued_by(&self, next: &Problem) -> bool {
        let [own, other] = [self, next].map(|of| of.cause.bytes().filter(|byte| !byte.is_ascii_digit()));
        self.lines.end() + 1 == *next.lines.start() && own.eq(other)
    }
}

/// Numbers of items, and their time range.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Items {
    points: u64,
    log_records: u64,
    spans: u64,
    /// The earliest and the latest time, if any is known.
    first_unix_nano: Option<u64>,
    last_unix_nano: Option<u64>,
}

impl Items {
    pub(super) fn add(&mut self, signal: Signal, count: u64, time_unix_nano: Option<u64>) {
        *match signal {
            Signal::Metrics => &mut self.points,
            Signal::Logs => &mut self.log_records,
            Signal::Traces => &mut self.spans,
        } += count;
        self.first_unix_nano = self.first_unix_nano.into_iter().chain(time_unix_nano).min();
        self.last_unix_nano = self.last_unix_nano.max(time_unix_nano);
    }

    pub(super) fn merge(&mut self, other: Items) {
        self.add(Signal::Metrics, other.points, other.first_unix_nano);
        self.add(Signal::Logs, other.log_records, other.last_unix_nano);
        self.add(Signal::Traces, other.spans, None);
    }

    pub(super) fn count(&self) -> u64 {
        self.points + self.log_records + self.spans
    }
}

impl fmt::Display for Items {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = [(self.points, "point"), (self.log_records, "log record"), (self.spans, "span")];
        let counts =
            counts.into_iter().filter(|(count, _)| *count > 0).map(|(count, noun)| counted(count, noun));
        f.write_str(&if self.count() == 0 {
            "no items".to_owned()
        } else {
            Vec::from_iter(counts).join(", ")
        })?;
        match self.first_unix_nano.zip(self.last_unix_nano) {
            Some((first, last)) => write!(f, " from {} to {}", time::format(first), time::format(last)),
            None => Ok(()),
        }
    }
}

/// The result of importing a file. Blank lines are not counted.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Summary {
    pub(super) file: String,
    /// Includes the lines that were already stored.
    pub(super) imported_lines: u64,
    pub(super) failed_lines: u64,
    pub(super) warnings: u64,
    /// The items that the server has accepted.
    pub(super) items: Items,
    /// The reason why the file was not read to its end.
    pub(super) error: Option<String>,
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {} lines imported", self.file, self.imported_lines)?;
        for (count, label) in [(self.failed_lines, "failed"), (self.warnings, "with warnings")] {
            if count > 0 {
                write!(f, ", {count} {label}")?;
            }
        }
        write!(f, "{}; {}", if self.error.is_some() { ", INCOMPLETE" } else { "" }, self.items)
    }
}

/// Prints the problems of a file in line order, and merges consecutive ones.
pub(super) struct Report {
    pub(super) summary: Summary,
    pub(super) bar: ProgressBar,
    pending: Option<Problem>,
}

impl Report {
    pub(super) fn new(file: String, bar: ProgressBar) -> Self {
        Report { summary: Summary { file, ..Summary::default() }, bar, pending: None }
    }

    pub(super) fn add(&mut self, lines: u64, mut problems: Vec<Problem>) {
        self.summary.imported_lines += lines;
        problems.sort_by_key(|problem| *problem.lines.start());
        for problem in problems {
            self.summary.imported_lines -= problem.failed;
            self.summary.failed_lines += problem.failed;
            self.summary.warnings += u64::from(problem.failed == 0);
            match &mut self.pending {
                _ if problem.failed == 0 && self.summary.warnings > WARNINGS_MAX => {}
                Some(pending) if pending.is_continued_by(&problem) => {
                    pending.lines = *pending.lines.start()..=*problem.lines.end();
                }
                _ => {
                    self.flush();
                    self.pending = Some(problem);
                }
            }
        }
    }

    pub(super) fn flush(&mut self) {
        let Some(problem) = self.pending.take() else { return };
        let first = problem.lines.start();
        let last = problem.lines.end();
        let lines = if first == last { format!("{first}:") } else { format!("{first}-{last}: for example,") };
        let level = if problem.failed == 0 { "warning: " } else { "" };
        let cause = problem.cause.trim_start_matches(level);
        let remedy = problem.remedy().map(|remedy| format!("; {remedy}")).unwrap_or_default();
        self.bar.suspend(|| eprintln!("{}:{lines} {level}{cause}{remedy}", self.summary.file));
    }

    /// Prints a message about the whole file.
    pub(super) fn note(&mut self, message: &str) {
        self.flush();
        self.bar.suspend(|| eprintln!("{}: {message}", self.summary.file));
    }

    /// Records that the rest of the file cannot be read.
    pub(super) fn fail(&mut self, error: &anyhow::Error) {
        let error = format!("{error:#}");
        self.note(&error);
        self.summary.error = Some(error);
    }
}
