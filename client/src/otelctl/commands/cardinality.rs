//! `otelctl cardinality`: shows series counts by metric and label.

use std::process::ExitCode;

use clap::Args;
use oteld_client::cardinality::{Cardinality, CardinalityRequest, NamedCount};
use oteld_client::{Client, ClientError};

use crate::output::table::table;
use crate::output::{Output, completeness, print};
use crate::time::parse_time;

#[derive(Args)]
#[command(after_help = "\
An OTLP histogram or summary counts as one series, whatever its number of buckets.

Examples:
  otelctl cardinality
  otelctl cardinality http_requests_total --limit 20
  otelctl cardinality '{job=\"checkout\"}' --start 1d")]
pub(crate) struct CardinalityArguments {
    /// Count only the series that match any of these PromQL selectors.
    selectors: Vec<String>,
    /// Count the series with samples since this time: an age like 15m, a time like 2026-01-31T12:00:00Z, or
    /// unix seconds (default: two hours before the end).
    #[arg(long, visible_alias = "since", value_name = "TIME", value_parser = parse_time)]
    start: Option<u64>,
    /// End the range at this time, in the same formats as --start (default: now).
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    end: Option<u64>,
    /// Show this many rows in each table (default: 10).
    #[arg(long)]
    limit: Option<u32>,
}

pub(crate) async fn show(
    client: &Client,
    arguments: &CardinalityArguments,
    output: Output,
) -> Result<ExitCode, ClientError> {
    let request = CardinalityRequest {
        selectors: arguments.selectors.clone(),
        start_unix_nano: arguments.start,
        end_unix_nano: arguments.end,
        limit: arguments.limit,
    };
    let mut response = client.cardinality(&request).await?;
    // No list is longer than that of the pairs.
    let pairs = response.data.series_count_by_label_value_pair.len();
    if (pairs as u64) < response.data.head_stats.num_label_pairs {
        response.warnings.push(completeness::truncated(pairs, "label pairs"));
    }
    print(output, &response, || render(&response.data));
    Ok(completeness::report(&response.warnings))
}

fn render(cardinality: &Cardinality) -> String {
    let totals = &cardinality.head_stats;
    let heading = format!("{} series, {} label pairs", totals.num_series, totals.num_label_pairs);
    if totals.num_series == 0 {
        return heading;
    }
    let with_share = |name: &str, counts: &[NamedCount]| {
        let mut rows = table(&[name, "SERIES", "SHARE"], &[1, 2]);
        for NamedCount { name, value } in counts {
            let share = format!("{:.1} %", 100.0 * *value as f64 / totals.num_series as f64);
            rows.add_row([name.clone(), value.to_string(), share]);
        }
        rows.trim_fmt()
    };
    let mut labels = table(&["LABEL", "VALUES"], &[1]);
    for NamedCount { name, value } in &cardinality.label_value_count_by_label_name {
        labels.add_row([name.clone(), value.to_string()]);
    }
    let metrics = with_share("METRIC", &cardinality.series_count_by_metric_name);
    let pairs = with_share("LABEL PAIR", &cardinality.series_count_by_label_value_pair);
    [heading, metrics, labels.trim_fmt(), pairs].join("\n\n")
}
