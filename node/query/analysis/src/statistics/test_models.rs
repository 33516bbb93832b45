//! Models that derive the expected statistics directly from spans, and functions that bring results into the same form.

use std::collections::BTreeMap;
use std::ops::Range;

use oteld_columnar::model::{MetricRow, PointValue, Span, SpanRow};
use oteld_query_testing::START;

use super::summary::Summary;
use super::{Minute, SECOND_NANOS};

/// The start times of the spans that the models count. Straddles two windows.
pub(super) const TIME: Range<u64> = START - 6 * Minute::NANOS..START + 6 * Minute::NANOS;

pub(super) type CallCounts = BTreeMap<(String, String), (u64, u64)>;

/// Returns the counts of spans by service, and of calls and failed calls by pair of services.
pub(super) fn model(rows: &[SpanRow]) -> (BTreeMap<String, u64>, CallCounts) {
    let service = |row: &SpanRow| row.stream.resource.attributes.get_str("service.name").unwrap().to_owned();
    let mut spans = BTreeMap::new();
    let mut calls = CallCounts::new();
    for row @ SpanRow { span, .. } in rows {
        let mut time = span.start_time_unix_nano;
        if TIME.contains(&time) {
            *spans.entry(service(row)).or_default() += 1;
        }
        let parent = rows
            .iter()
            .find(|of| (of.span.trace_id, of.span.span_id) == (span.trace_id, span.parent_span_id));
        let client = match parent {
            None => (span.kind == 2).then(|| "user".to_owned()),
            Some(parent) => {
                let reach = parent.span.start_time_unix_nano - 5 * SECOND_NANOS
                    ..parent.span.end_time_unix_nano + 60 * SECOND_NANOS;
                let is_queued = (parent.span.kind, span.kind) == (4, 5);
                let reach = if is_queued {
                    reach.start..parent.span.start_time_unix_nano + 61 * Minute::NANOS
                } else {
                    reach
                };
                if span.kind == 5 && time < reach.start && reach.start < span.end_time_unix_nano {
                    time = parent.span.start_time_unix_nano;
                }
                Some(service(parent)).filter(|client| *client != service(row) && reach.contains(&time))
            }
        };
        if let Some(client) = client.filter(|_| TIME.contains(&time)) {
            let (all, failed) = calls.entry((client, service(row))).or_default();
            *all += 1;
            *failed +=
                u64::from(span.status_code == 2 || parent.is_some_and(|parent| parent.span.status_code == 2));
        }
    }
    (spans, calls)
}

pub(super) fn is_internal_root(row: &SpanRow) -> bool {
    matches!(row.span.kind, 0 | 1) && row.span.parent_span_id == [0; 8]
}

/// The numbers of requests and of failed requests, by service.
pub(super) type RequestCounts = BTreeMap<String, (u64, u64)>;

pub(super) fn request_model(rows: &[SpanRow]) -> RequestCounts {
    let mut requests = RequestCounts::new();
    for row in rows.iter().filter(|row| TIME.contains(&row.span.start_time_unix_nano)) {
        let service = row.stream.resource.attributes.get_str("service.name").unwrap();
        let (all, failed) = requests.entry(service.to_owned()).or_default();
        if matches!(row.span.kind, 2 | 5) || is_internal_root(row) {
            *all += 1;
            *failed += u64::from(row.span.status_code == 2);
        }
    }
    requests
}

pub(super) fn request_counts(summary: &Summary) -> RequestCounts {
    let services = summary.services.iter();
    services.map(|(name, of)| (name.clone(), (of.requests.durations.count, of.requests.errors))).collect()
}

/// The points of a counter, by the values of its labels and the minute.
pub(super) type CounterPoints = BTreeMap<(Vec<String>, Minute), i64>;

/// Returns the labels of a span's series, given its status code.
fn span_labels(row: &SpanRow, status_code: u8) -> Vec<String> {
    let kinds = ["UNSPECIFIED", "INTERNAL", "SERVER", "CLIENT", "PRODUCER", "CONSUMER"];
    vec![
        row.stream.resource.attributes.get_str("service.name").unwrap().to_owned(),
        row.span.name.to_string(),
        format!("SPAN_KIND_{}", kinds[usize::from(row.span.kind)]),
        format!("STATUS_CODE_{}", ["UNSET", "OK", "ERROR"][usize::from(status_code)]),
    ]
}

/// Returns the points of a counter of spans. A span keeps its series, and that of failures, for 15 more minutes.
pub(super) fn counter_model(rows: &[SpanRow]) -> CounterPoints {
    let mut points = CounterPoints::new();
    for row in rows.iter().filter(|row| TIME.contains(&row.span.start_time_unix_nano)) {
        let own = Minute::of(row.span.start_time_unix_nano);
        *points.entry((span_labels(row, row.span.status_code), own)).or_default() += 1;
        for minute in (own.0..=own.0 + 15).map(Minute) {
            for status_code in [row.span.status_code, 2] {
                points.entry((span_labels(row, status_code), minute)).or_default();
            }
        }
    }
    points
}

/// Returns the values of a point's labels, and its minute.
fn point_key(MetricRow { series, point }: &MetricRow) -> (Vec<String>, Minute) {
    let labels = series.attributes.iter().map(|(name, _)| series.attributes.get_str(name).unwrap());
    (labels.map(str::to_owned).collect(), Minute::of(point.time_unix_nano - 1))
}

/// Returns the points of a counter that a store would keep.
pub(super) fn counter_points(rows: &[MetricRow], metric: &str) -> CounterPoints {
    let mut points = CounterPoints::new();
    for row in rows.iter().filter(|row| &*row.series.metric.name == metric) {
        let PointValue::Int(count) = row.point.value else { panic!("{metric} is not a counter") };
        let known = points.entry(point_key(row)).or_default();
        *known = count.max(*known);
    }
    points
}

/// The value, trace id, span id and time of the exemplar of each point, by the values of its labels and the minute.
pub(super) type Exemplars = BTreeMap<(Vec<String>, Minute), (PointValue, [u8; 16], [u8; 8], u64)>;

/// Returns the exemplars of a histogram of spans: the longest span of each point, and of those the one with the highest ids.
pub(super) fn exemplar_model(rows: &[SpanRow], unit_nanos: f64) -> Exemplars {
    let nanos = |span: &Span| span.end_time_unix_nano - span.start_time_unix_nano;
    let mut sorted = Vec::from_iter(rows.iter().filter(|row| TIME.contains(&row.span.start_time_unix_nano)));
    sorted.sort_by_key(|row| (nanos(&row.span), row.span.trace_id, row.span.span_id));
    let mut exemplars = Exemplars::new();
    for row in sorted {
        let start = row.span.start_time_unix_nano;
        let value = PointValue::Double(nanos(&row.span) as f64 / unit_nanos);
        let key = (span_labels(row, row.span.status_code), Minute::of(start));
        exemplars.insert(key, (value, row.span.trace_id, row.span.span_id, start));
    }
    exemplars
}

pub(super) fn exemplars_of(rows: &[MetricRow], metric: &str) -> Exemplars {
    let mut exemplars = Exemplars::new();
    for row in rows.iter().filter(|row| &*row.series.metric.name == metric) {
        let [only] = &row.point.exemplars[..] else { panic!("a point of {metric} needs one exemplar") };
        exemplars
            .insert(point_key(row), (only.value.clone(), only.trace_id, only.span_id, only.time_unix_nano));
    }
    exemplars
}
