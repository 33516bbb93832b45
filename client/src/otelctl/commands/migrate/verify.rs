//! Counts the migrated rows in oteld, and compares them with those that the source returned.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

use indicatif::ProgressBar;
use oteld_client::download::Download;
use oteld_client::{Client, ClientError};
use reqwest::Method;
use serde::{Deserialize, Serialize};

use super::options::Kind;
use super::progress::Progress;
use super::selector::Selector;
use super::slices::{MILLISECOND_NANOS, Slices};
use super::source::read_data;
use crate::time;

/// These keep a query within oteld's limits on operators and on length.
const QUERY_METRICS_MAX: usize = 32;
const QUERY_BYTES: usize = 8 << 10;

const DIFFERENCES_SHOWN_MAX: usize = 10;

/// The result of a migration.
#[derive(Serialize)]
pub(super) struct Report {
    #[serde(skip)]
    unit: &'static str,
    time_unix_nano: Range<u64>,
    source_rows: u64,
    oteld_rows: u64,
    /// Copied, but in neither count, because no function counts them.
    stale_markers: u64,
    rejection: Option<String>,
    different_windows: Vec<Difference>,
    different_metrics: Vec<Difference>,
}

#[derive(Serialize)]
struct Difference {
    /// A time range or a metric.
    name: String,
    source_rows: u64,
    oteld_rows: u64,
}

#[derive(Deserialize)]
struct Vector {
    result: Vec<Element>,
}

#[derive(Deserialize)]
struct Element {
    metric: BTreeMap<String, String>,
    value: (f64, String),
}

pub(super) struct Counter<'a> {
    pub client: &'a Client,
    pub kind: Kind,
    pub selector: &'a Selector,
}

impl Counter<'_> {
    /// Fails if the endpoint is wrong or the token may not read, which would otherwise show only after the copy.
    pub(super) async fn check_access(&self) -> Result<(), ClientError> {
        self.query("/prometheus/api/v1/query", &[("query", "vector(0)".to_owned())]).await.map(drop)
    }

    pub(super) async fn compare(
        &self,
        progress: &Progress,
        mut slices: Slices<'_>,
        bar: &ProgressBar,
    ) -> Result<Report, ClientError> {
        let metrics = Vec::from_iter(progress.metrics.keys().map(String::as_str));
        let mut metric_rows = vec![0; metrics.len()];
        let mut report = Report::new(self.kind, progress);
        for (&window, &source_rows) in &progress.windows {
            let range = progress.range_in(window);
            let mut rest = range.clone();
            let mut oteld_rows = 0;
            while !rest.is_empty() {
                let (end, counts) =
                    slices.first(rest.clone(), async |slice| self.count(&metrics, slice).await).await?;
                oteld_rows += counts.iter().sum::<u64>();
                metric_rows.iter_mut().zip(counts).for_each(|(total, count)| *total += count);
                rest.start = end;
            }
            report.oteld_rows += oteld_rows;
            if oteld_rows != source_rows {
                let name = time::format_range(range.start, range.end);
                report.different_windows.push(Difference { name, source_rows, oteld_rows });
            }
            bar.inc(1);
        }
        for ((name, &source_rows), oteld_rows) in progress.metrics.iter().zip(metric_rows) {
            if oteld_rows != source_rows {
                report.different_metrics.push(Difference { name: name.clone(), source_rows, oteld_rows });
            }
        }
        Ok(report)
    }

    /// Returns the number of lines, or that of the samples of each metric. The bounds are whole milliseconds.
    async fn count(&self, metrics: &[&str], slice: Range<u64>) -> Result<Vec<u64>, ClientError> {
        // A range excludes its start and includes its end, so it is evaluated just before the end of the slice.
        let width_ms = (slice.end - slice.start) / MILLISECOND_NANOS;
        if self.kind == Kind::Loki {
            // The selector can end with a comment.
            let query = format!("sum(count_over_time({}\n[{width_ms}ms]))", self.selector.text);
            let parameters = [("query", query), ("time", (slice.end - 1).to_string())];
            let counts = self.query("/loki/api/v1/query", &parameters).await?;
            return Ok(vec![counts.into_values().sum()]);
        }
        // `count_over_time` drops the metric name, and fails if that leaves equal labels. So each metric is a term.
        let mut counts = Vec::with_capacity(metrics.len());
        while counts.len() < metrics.len() {
            let mut terms = Vec::new();
            for (index, metric) in metrics[counts.len()..].iter().take(QUERY_METRICS_MAX).enumerate() {
                let count =
                    format!("sum(count_over_time({}[{width_ms}ms]))", self.selector.of_metric(metric));
                terms.push(format!(r#"label_replace({count},"term","{index}","","")"#));
                if terms.iter().map(String::len).sum::<usize>() >= QUERY_BYTES {
                    break;
                }
            }
            let time = time::format(slice.end - MILLISECOND_NANOS);
            // Counting a metric must not take it off the list of unread ones.
            let parameters = [
                ("query", terms.join(" or ")),
                ("time", time),
                ("resolution", "raw".to_owned()),
                ("usage", "false".to_owned()),
            ];
            let found = self.query("/prometheus/api/v1/query", &parameters).await?;
            counts.extend((0..terms.len()).map(|index| found.get(&index.to_string()).copied().unwrap_or(0)));
        }
        Ok(counts)
    }

    /// Runs an instant query, and returns its values by the label `term`.
    async fn query(
        &self,
        path: &str,
        parameters: &[(&str, String)],
    ) -> Result<BTreeMap<String, u64>, ClientError> {
        let mut download = Download::start(self.client.request(Method::POST, path).form(parameters)).await?;
        let elements = read_data::<Vector>(&mut download).await?.result.into_iter();
        let counts = elements.map(|Element { mut metric, value: (_, count) }| {
            let count: f64 = count.parse().map_err(|error| download.unexpected(error))?;
            Ok((metric.remove("term").unwrap_or_default(), count as u64))
        });
        counts.collect()
    }
}

pub(super) fn unit(kind: Kind) -> &'static str {
    if kind == Kind::Loki { "lines" } else { "samples" }
}

impl Report {
    fn new(kind: Kind, progress: &Progress) -> Self {
        Report {
            unit: unit(kind),
            time_unix_nano: progress.time_unix_nano.clone(),
            source_rows: progress.rows(),
            oteld_rows: 0,
            stale_markers: progress.stale_markers,
            rejection: progress.rejection.clone(),
            different_windows: Vec::new(),
            different_metrics: Vec::new(),
        }
    }

    fn differences(&self) -> impl Iterator<Item = &Difference> {
        self.different_windows.iter().chain(&self.different_metrics)
    }

    pub(super) fn is_exact(&self) -> bool {
        self.rejection.is_none() && self.differences().next().is_none()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { unit, time_unix_nano, source_rows, oteld_rows, stale_markers, .. } = self;
        write!(f, "read {source_rows} {unit}")?;
        if *stale_markers > 0 {
            write!(f, " and {stale_markers} stale markers")?;
        }
        writeln!(f, ", {}", time::format_range(time_unix_nano.start, time_unix_nano.end))?;
        let verdict = if self.differences().next().is_none() { "are equal" } else { "differ" };
        writeln!(f, "the counts {verdict}: the source has {source_rows} {unit}, and oteld {oteld_rows}")?;
        for (differences, items) in
            [(&self.different_windows, "time ranges"), (&self.different_metrics, "metrics")]
        {
            for Difference { name, source_rows, oteld_rows } in differences.iter().take(DIFFERENCES_SHOWN_MAX)
            {
                writeln!(f, "  {name}: the source has {source_rows}, and oteld {oteld_rows}")?;
            }
            if let Some(hidden @ 1..) = differences.len().checked_sub(DIFFERENCES_SHOWN_MAX) {
                writeln!(f, "  and {hidden} more {items}, which `--output json` lists")?;
            }
        }
        if let Some(reason) = &self.rejection {
            writeln!(f, "oteld rejected data; the first reason: {reason}")?;
        } else if self.differences().any(|of| of.oteld_rows < of.source_rows) {
            writeln!(
                f,
                "oteld lacks {unit} that it accepted; check its retention, deletions, redaction and HA labels"
            )?;
        }
        if self.differences().any(|of| of.oteld_rows > of.source_rows) {
            writeln!(f, "oteld has further {unit} that match the selector, probably from another sender")?;
        }
        Ok(())
    }
}
