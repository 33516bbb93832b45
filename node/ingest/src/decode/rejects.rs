//! Counts rejected items by reason, for OTLP's `partial_success`.
//!
//! Whether an item is rejected depends only on its own bytes, so a retried request produces the same rows.

use std::collections::BTreeMap;

use oteld_columnar::model::Signal;

use crate::Rejection;

/// Maximum length of the example item name in a rejection message, in characters.
const EXAMPLE_LENGTH_MAX: usize = 80;

/// Reasons why an item is rejected or causes a warning.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reason {
    /// The item does not match the OTLP/JSON schema. The message quotes the first such error.
    Json,
    /// The same for protobuf.
    Malformed,
    /// A message has an unknown field in place of its content, and counts as one item.
    Unknown,
    MetricName,
    PointTime,
    PointValue,
    Buckets,
    Bounds,
    BucketOffset,
    NegativeCount,
    HistogramSchema,
    HistogramSpans,
    HistogramCount,
    HistogramTotal,
    HistogramBounds,
    Exemplar,
    TraceId,
    SpanId,
    ParentSpanId,
    SpanTime,
    StreamLabels,
    EntryShape,
    /// A metric has no data, or data of an unknown kind. Only a warning, because there are no points to
    /// reject.
    MetricData,
    /// An invalid trace id was dropped. This and the following reasons are warnings: the item is still
    /// stored.
    ItemTraceId,
    ItemSpanId,
    Severity,
    BucketSum,
    Utf8,
    UnknownWithoutBody,
}

impl Reason {
    fn text(self) -> &'static str {
        match self {
            Reason::Json => "not valid OTLP/JSON",
            Reason::Malformed => "malformed",
            Reason::Utf8 => "bytes that are not UTF-8 were replaced by U+FFFD",
            Reason::NegativeCount => "a count is negative or not a number",
            Reason::Unknown => "not understood",
            Reason::UnknownWithoutBody => "a field was ignored",
            Reason::MetricName => "the metric has no name",
            Reason::PointTime => "time_unix_nano is 0",
            Reason::PointValue => "the point has no value and no NO_RECORDED_VALUE flag",
            Reason::Buckets => {
                "bucket_counts must have one element more than explicit_bounds, or both be empty"
            }
            Reason::Bounds => "explicit_bounds must increase",
            Reason::BucketOffset => "the bucket offset and count exceed 32 bits",
            Reason::HistogramSchema => "the schema of a native histogram must be -53, or from -4 to 52",
            Reason::HistogramSpans => {
                "the spans of a native histogram overlap, are out of range, or do not match its buckets"
            }
            Reason::HistogramCount => "a bucket count of an integer histogram is negative or exceeds 64 bits",
            Reason::HistogramTotal => "the count of an integer histogram is not the sum of its buckets",
            Reason::HistogramBounds => {
                "the custom values or zero threshold of a native histogram are invalid for its buckets"
            }
            Reason::Exemplar => "an exemplar is malformed, or its labels are not UTF-8",
            Reason::TraceId => "trace_id must be 16 bytes and not all zero",
            Reason::SpanId => "span_id must be 8 bytes and not all zero",
            Reason::ParentSpanId => "parent_span_id must be 8 bytes or empty",
            Reason::SpanTime => "start_time_unix_nano is 0",
            Reason::StreamLabels => "the stream's labels are not of the form {name=\"value\", ...}",
            Reason::EntryShape => "the entry is not of the form [time, line] or [time, line, {metadata}]",
            Reason::MetricData => "the metric has no data of a known kind",
            Reason::ItemTraceId => "a trace_id that is not 16 bytes was left out",
            Reason::ItemSpanId => "a span_id that is not 8 bytes was left out",
            Reason::Severity => "a severity_number above 24 was stored as 0",
            Reason::BucketSum => {
                "a histogram's count is not the sum of its bucket_counts; it was kept as sent"
            }
        }
    }
}

/// Counts rejected items while a request is decoded.
#[derive(Debug, Default)]
pub(super) struct Rejects {
    reasons: BTreeMap<Reason, (u64, String)>,
    /// The service of the first rejected item.
    service: Option<String>,
}

impl Rejects {
    /// Counts `items` rejected for `reason`; `name` of the first one is kept as an example.
    pub(super) fn add(&mut self, reason: Reason, items: u64, name: &str) {
        let entry = self
            .reasons
            .entry(reason)
            .or_insert_with(|| (0, name.chars().take(EXAMPLE_LENGTH_MAX).collect()));
        entry.0 += items;
    }

    /// Counts `items` rejected for `reason`; `first` says what is wrong with the first of them.
    pub(super) fn add_described(&mut self, reason: Reason, items: u64, first: String) {
        self.reasons.entry(reason).or_insert((0, first)).0 += items;
    }

    /// Returns whether items were rejected, and [`Self::set_service`] has not been called.
    pub(super) fn needs_service(&self) -> bool {
        self.service.is_none() && self.reasons.values().any(|(items, _)| *items > 0)
    }

    /// Attributes the first rejected items to `service`, which must be redacted.
    pub(super) fn set_service(&mut self, service: Option<&str>) {
        if self.needs_service() {
            self.service = Some(service.unwrap_or_default().to_owned());
        }
    }

    /// Returns the description or name of the first item with `reason`.
    pub(super) fn description(&self, reason: Reason) -> Option<&str> {
        self.reasons.get(&reason).map(|(_, first)| first.as_str())
    }

    /// Builds the `partial_success` summary; `None` if there were no rejections or warnings.
    pub(super) fn into_rejection(self, signal: Signal) -> Option<Rejection> {
        if self.reasons.is_empty() {
            return None;
        }
        let (one, many, named) = match signal {
            Signal::Metrics => ("data point", "data points", "metric"),
            Signal::Logs => ("log record", "log records", "event"),
            Signal::Traces => ("span", "spans", "span"),
        };
        let clauses: Vec<String> = self
            .reasons
            .iter()
            .map(|(reason, (items, name))| {
                let who = match items {
                    0 => "warning".to_owned(),
                    1 => format!("1 {one} rejected"),
                    _ => format!("{items} {many} rejected"),
                };
                let example = match reason {
                    _ if name.is_empty() => String::new(),
                    Reason::Json | Reason::Malformed | Reason::Unknown | Reason::UnknownWithoutBody => {
                        format!(": {name}")
                    }
                    _ => format!(" (first: {named} {name:?})"),
                };
                format!("{who}: {}{example}", reason.text())
            })
            .collect();
        let rejected = self.reasons.values().map(|(items, _)| items).sum();
        Some(Rejection { rejected, message: clauses.join("; "), service: self.service.unwrap_or_default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_message_counts_each_reason_and_names_the_first() {
        let mut rejects = Rejects::default();
        rejects.set_service(Some("valid"));
        rejects.add(Reason::SpanId, 1, "GET /");
        rejects.set_service(Some("cart"));
        rejects.add(Reason::TraceId, 1, "first");
        rejects.add(Reason::TraceId, 1, "second");
        rejects.set_service(Some("later"));
        assert_eq!(
            rejects.into_rejection(Signal::Traces),
            Some(Rejection {
                rejected: 3,
                service: "cart".to_owned(),
                message:
                    "2 spans rejected: trace_id must be 16 bytes and not all zero (first: span \"first\"); \
                          1 span rejected: span_id must be 8 bytes and not all zero (first: span \"GET /\")"
                        .to_owned()
            })
        );
    }

    #[test]
    fn no_rejects_produce_no_rejection() {
        assert_eq!(Rejects::default().into_rejection(Signal::Logs), None);
    }
}
