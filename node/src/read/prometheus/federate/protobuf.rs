//! The protobuf exposition format (<https://prometheus.io/docs/instrumenting/exposition_formats/>), which is the only one with
//! exponential histograms. Its messages are those of the package `io.prometheus.client`.

use http::HeaderMap;
use http::header::ACCEPT;
use oteld_api::prompb::BucketSpan;
use oteld_columnar::scan::ScanBudget;
use oteld_env::cancellation_point;
use oteld_query::QueryError;
use oteld_query::labels::METRIC_NAME;
use oteld_query::promql::{NativeHistogram, Sample};
use prost::Message;

use super::super::remote_read::spans;
use super::{Line, classic_buckets, escaped_labels};

pub(super) const MEDIA_TYPE: &str =
    "application/vnd.google.protobuf; proto=io.prometheus.client.MetricFamily; encoding=delimited";

#[derive(Message)]
struct MetricFamily {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(int32, tag = "3")]
    kind: i32,
    #[prost(message, repeated, tag = "4")]
    metrics: Vec<Metric>,
}

#[derive(Message)]
struct Metric {
    #[prost(message, repeated, tag = "1")]
    labels: Vec<LabelPair>,
    #[prost(message, optional, tag = "5")]
    untyped: Option<Untyped>,
    #[prost(int64, tag = "6")]
    time_ms: i64,
    #[prost(message, optional, tag = "7")]
    histogram: Option<Histogram>,
}

#[derive(Message)]
struct LabelPair {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, required, tag = "2")]
    value: String,
}

#[derive(Message)]
struct Untyped {
    #[prost(double, required, tag = "1")]
    value: f64,
}

/// Has either classic buckets or spans. The fields for integer counts are omitted.
#[derive(Message)]
struct Histogram {
    #[prost(double, tag = "2")]
    sum: f64,
    #[prost(message, repeated, tag = "3")]
    buckets: Vec<Bucket>,
    #[prost(double, tag = "4")]
    count: f64,
    #[prost(sint32, tag = "5")]
    schema: i32,
    #[prost(double, tag = "6")]
    zero_threshold: f64,
    #[prost(double, tag = "8")]
    zero_count: f64,
    #[prost(message, repeated, tag = "9")]
    negative_spans: Vec<BucketSpan>,
    #[prost(double, repeated, packed = "false", tag = "11")]
    negative_counts: Vec<f64>,
    #[prost(message, repeated, tag = "12")]
    positive_spans: Vec<BucketSpan>,
    #[prost(double, repeated, packed = "false", tag = "14")]
    positive_counts: Vec<f64>,
}

#[derive(Message)]
struct Bucket {
    #[prost(double, tag = "2")]
    upper_bound: f64,
    #[prost(double, tag = "4")]
    cumulative_count: f64,
}

/// Returns whether a client prefers this format to text.
pub(super) fn is_preferred(headers: &HeaderMap) -> bool {
    let values = headers.get_all(ACCEPT).into_iter().filter_map(|value| value.to_str().ok());
    let mut best = (0.0, false);
    for range in values.flat_map(|value| value.split(',')) {
        let parts = Vec::from_iter(range.split(';').map(str::trim));
        let is_protobuf = MEDIA_TYPE.split("; ").all(|part| parts.contains(&part));
        let quality =
            parts.iter().find_map(|part| part.strip_prefix("q=")?.parse::<f64>().ok()).unwrap_or(1.0);
        if quality > best.0 && (is_protobuf || ["text/plain", "text/*", "*/*"].contains(&parts[0])) {
            best = (quality, is_protobuf);
        }
    }
    best.1
}

/// Encodes one family for each name and kind, and charges the response.
pub(super) fn exposition(lines: &[Line<'_>], budget: &ScanBudget) -> Result<Vec<u8>, QueryError> {
    let mut bytes = Vec::new();
    for family in lines.chunk_by(|a, b| (&a.name, a.kind) == (&b.name, b.kind)) {
        let mut metrics = Vec::new();
        for line in family {
            cancellation_point();
            let metric = metric(line);
            budget.reserve(2 * size_of::<Metric>() + 3 * metric.encoded_len())?;
            metrics.push(metric);
        }
        let Line { series, escaping, kind, .. } = family[0];
        let name = escaping.apply(series.get(METRIC_NAME), true);
        bytes.extend(MetricFamily { name, kind: kind as i32, metrics }.encode_length_delimited_to_vec());
    }
    Ok(bytes)
}

fn metric(line: &Line<'_>) -> Metric {
    let (untyped, histogram) = match line.sample {
        Sample::Float(value) => (Some(Untyped { value: *value }), None),
        Sample::Histogram(stored) => (None, Some(histogram(stored))),
    };
    let labels = escaped_labels(line.series, line.escaping).into_iter();
    let labels = labels.map(|(name, value)| LabelPair { name, value }).collect();
    Metric { labels, untyped, time_ms: line.time_ms, histogram }
}

fn histogram(stored: &NativeHistogram) -> Histogram {
    let &NativeHistogram { sum, count, schema, zero_threshold, zero_count, .. } = stored;
    if let Some((buckets, count)) = classic_buckets(stored) {
        let bucket = |(upper_bound, cumulative_count)| Bucket { upper_bound, cumulative_count };
        return Histogram {
            sum,
            count,
            buckets: buckets.into_iter().map(bucket).collect(),
            ..Histogram::default()
        };
    }
    let mut sent = Histogram { sum, count, schema, zero_threshold, zero_count, ..Histogram::default() };
    // A scraper reads the integer buckets if the count is 0, and takes a histogram without any span for a classic one.
    if count > 0.0 {
        sent.negative_spans = spans(&stored.negative);
        sent.negative_counts = stored.negative.counts().collect();
        sent.positive_spans = spans(&stored.positive);
        sent.positive_counts = stored.positive.counts().collect();
    }
    if sent.positive_spans.is_empty() {
        sent.positive_spans.push(BucketSpan::default());
    }
    sent
}

#[cfg(test)]
mod tests {
    use super::super::tests::{latest_of, with_histograms};
    use super::super::{Escaping, lines};
    use super::*;

    #[test]
    fn the_client_chooses_the_format() {
        let protobuf = MEDIA_TYPE.replace(' ', "");
        for (accept, expected) in [
            (format!("{protobuf};q=0.6,application/openmetrics-text;q=0.7,text/plain;q=0.3,*/*;q=0.2"), true),
            (protobuf.clone(), true),
            (format!("{protobuf};q=0.5,text/plain"), false),
            (protobuf.replace("delimited", "text"), false),
            ("*/*".to_owned(), false),
        ] {
            let headers = HeaderMap::from_iter([(ACCEPT, accept.parse().unwrap())]);
            assert_eq!(is_preferred(&headers), expected, "{accept}");
        }
    }

    #[test]
    fn all_kinds_of_samples_are_exposed() {
        let budget = ScanBudget::unlimited();
        let latest = latest_of(with_histograms());
        let bytes = exposition(&lines(&latest, Escaping::AllowUtf8, &budget).unwrap(), &budget).unwrap();
        let mut rest = &bytes[..];
        let [custom, float, native] =
            std::array::from_fn(|_| MetricFamily::decode_length_delimited(&mut rest).unwrap());
        assert!(rest.is_empty());
        assert_eq!(
            [&custom, &float, &native].map(|family| (&*family.name, family.kind, family.metrics[0].time_ms)),
            [("cus.tom", 4, 7), ("float", 3, 5), ("native", 4, 7)]
        );
        assert_eq!(float.metrics[0].untyped.as_ref().unwrap().value, 0.5);
        let classic = &custom.metrics[0].histogram.as_ref().unwrap().buckets;
        assert_eq!(
            Vec::from_iter(classic.iter().map(|bucket| (bucket.upper_bound, bucket.cumulative_count))),
            [(1.0, 0.0), (2.0, 2.0)]
        );
        let sent = native.metrics[0].histogram.as_ref().unwrap();
        assert_eq!(sent.positive_spans, [BucketSpan { offset: 1, length: 2 }]);
        assert_eq!((sent.count, sent.sum, &sent.positive_counts[..]), (3.0, 9.0, &[2.0, 1.0][..]));
    }
}
