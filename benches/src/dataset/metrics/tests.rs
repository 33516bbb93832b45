//! Decodes the generated requests and checks their series, batching and churn.

use std::collections::BTreeSet;

use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceRequest;
use opentelemetry_proto::tonic::metrics::v1::metric::Data;
use prost::Message;

use super::*;

#[derive(Message)]
struct WriteRequest {
    #[prost(message, repeated, tag = 1)]
    series: Vec<TimeSeries>,
}

#[derive(Message)]
struct TimeSeries {
    #[prost(message, repeated, tag = 1)]
    labels: Vec<Label>,
    #[prost(message, repeated, tag = 2)]
    samples: Vec<Sample>,
}

#[derive(Message, PartialEq, Eq, PartialOrd, Ord)]
struct Label {
    #[prost(string, tag = 1)]
    name: String,
    #[prost(string, tag = 2)]
    value: String,
}

#[derive(Message)]
struct Sample {
    #[prost(double, tag = 1)]
    value: f64,
}

const WORKLOAD: Workload = Workload {
    seed: 1,
    series: 5003,
    pod_size: PodSize::Large,
    scrapes: 3,
    skipped_scrapes: 0,
    start_unix_ms: 1 << 40,
    churn: 0.0,
    protocol: Protocol::RemoteWrite,
    queues: 2,
    is_backfill: false,
};

fn requests(workload: Workload) -> Vec<Request> {
    let mut requests = Vec::new();
    let _ = workload.generate(|request| {
        requests.push(request);
        ControlFlow::Continue(())
    });
    requests
}

/// Returns the numbers of distinct series, of samples and of staleness markers.
fn counts(workload: Workload) -> (usize, usize, usize) {
    let decode = |request: Request| WriteRequest::decode(&*request.body).unwrap().series;
    let series: Vec<_> = requests(workload).into_iter().flat_map(decode).collect();
    assert!(series.iter().all(|series| series.labels.is_sorted_by(|a, b| a.name < b.name)));
    let distinct: BTreeSet<_> = series.iter().map(|series| &series.labels).collect();
    let markers = series.iter().filter(|series| series.samples[0].value.is_nan()).count();
    (distinct.len(), series.len() - markers, markers)
}

#[test]
fn the_seed_determines_the_requests() {
    for protocol in [Protocol::RemoteWrite, Protocol::Otlp] {
        let workload = Workload { protocol, churn: 0.3, ..WORKLOAD };
        assert!(requests(workload) == requests(workload));
        assert!(requests(workload) != requests(Workload { seed: 2, ..workload }));
    }
}

#[test]
fn every_scrape_has_the_requested_number_of_series() {
    for protocol in [Protocol::RemoteWrite, Protocol::Vmagent] {
        assert_eq!(counts(Workload { protocol, ..WORKLOAD }), (5003, 3 * 5003, 0));
    }
    assert_eq!(counts(Workload { skipped_scrapes: 2, ..WORKLOAD }), (5003, 5003, 0));
}

#[test]
fn churn_replaces_series_and_marks_the_old_ones_stale() {
    // Half of the pods before each of two scrapes: every pod is replaced once.
    assert_eq!(counts(Workload { churn: 0.5, ..WORKLOAD }), (2 * 5003, 3 * 5003, 5003));
}

#[test]
fn otlp_points_expand_to_the_same_number_of_samples() {
    let samples: usize = requests(Workload { protocol: Protocol::Otlp, ..WORKLOAD })
        .iter()
        .flat_map(|request| ExportMetricsServiceRequest::decode(&*request.body).unwrap().resource_metrics)
        .flat_map(|resource| resource.scope_metrics)
        .flat_map(|scope| scope.metrics)
        .map(|metric| match metric.data.unwrap() {
            Data::Gauge(gauge) => gauge.data_points.len(),
            Data::Sum(sum) => sum.data_points.len(),
            Data::Histogram(data) => data.data_points.iter().map(|point| point.bucket_counts.len() + 2).sum(),
            _ => 0,
        })
        .sum();
    assert_eq!(samples, 3 * 5003);
}
