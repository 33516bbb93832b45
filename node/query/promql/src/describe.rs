//! Describes PromQL leaf requests for the physical plan in a query profile.

use chrono::{DateTime, SecondsFormat};
use oteld_columnar::scan::Profile;

use super::{CatalogWhat, Matcher, Selector};

/// Adds one plan line per selector of a request that lists `what`.
pub(super) fn listing(profile: &Profile, what: &str, selectors: &[Vec<Matcher>], start_ms: i64, end_ms: i64) {
    let all = selectors.is_empty().then(Vec::new);
    for matchers in selectors.iter().chain(&all) {
        profile.describe(|| format!("list {what} of {}", selection(matchers, start_ms, end_ms)));
    }
}

/// Names the items of a catalog.
pub(super) fn catalog(what: &CatalogWhat) -> &'static str {
    match what {
        CatalogWhat::LabelNames => "label names",
        CatalogWhat::LabelValues(_) => "label values",
        CatalogWhat::Series => "series",
        CatalogWhat::Metadata(_) => "metadata",
    }
}

/// Returns the plan line of a selector.
pub(super) fn samples(selector: &Selector) -> String {
    let mut selection =
        selection(&selector.all_matchers(), selector.windows.start_ms(), selector.windows.last_ms);
    for span in &selector.rollups {
        selection += &format!(", {} rollups until {}", span.resolution.duration(), time(span.time_ms().end));
    }
    let Some(pushed) = &selector.aggregation else {
        return format!("select {selection}; no pushdown: send raw samples");
    };
    let function = pushed.function.map_or("latest sample".to_owned(), |function| format!("{function:?}"));
    let range_seconds = selector.windows.range_ms as f64 / 1e3;
    let steps = pushed.timeline.steps();
    let mut line = format!(
        "select {selection}; pushdown: {} of {function} over {range_seconds}s, steps: {steps}",
        pushed.op.name()
    );
    if !pushed.batch.raw.is_empty() {
        line.push_str("; send raw samples of duplicate label sets");
    }
    line
}

fn selection(matchers: &[Matcher], start_ms: i64, end_ms: i64) -> String {
    let matchers =
        matchers.iter().map(|Matcher { name, op, value }| format!("{name}{}{value:?}", op.symbol()));
    format!("{{{}}} from {} to {}", matchers.collect::<Vec<_>>().join(", "), time(start_ms), time(end_ms))
}

fn time(unix_ms: i64) -> String {
    match DateTime::from_timestamp_millis(unix_ms) {
        Some(time) => time.to_rfc3339_opts(SecondsFormat::Secs, true),
        None => format!("{unix_ms} ms"),
    }
}
