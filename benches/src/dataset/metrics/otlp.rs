//! Encodes scrapes as `ExportMetricsServiceRequest` messages, batched like the OpenTelemetry Collector.

use super::catalog::{BOUNDS, BUCKETS, Kind, Service, Stream};
use super::{Encoder, Pod, Request};
use crate::dataset::wire::Message;
use crate::dataset::wire::Value::Text;

/// The default of `send_batch_size` in the batch processor.
const POINTS_PER_REQUEST: usize = 8192;
const CUMULATIVE: u64 = 2;
const MILLISECOND_NS: u64 = 1_000_000;

pub(super) struct Collector<'a> {
    services: &'a [Service],
    queues: usize,
    pending: Request,
    /// Number of data points in `pending`.
    points: usize,
}

impl Collector<'_> {
    pub(super) fn new(services: &[Service], queues: usize) -> Collector<'_> {
        Collector { services, queues, pending: Request::default(), points: 0 }
    }
}

impl Encoder for Collector<'_> {
    fn scrape(&mut self, pod: &Pod, time_unix_ms: u64, output: &mut Vec<Request>) {
        let service = &self.services[pod.service];
        let mut request = Message(std::mem::take(&mut self.pending.body));
        request.nested(1, |group| {
            group.nested(1, |resource| resource_attributes(resource, service, pod));
            group.nested(2, |scoped| {
                scoped.nested(1, |scope| scope.bytes(1, "metricload"));
                let mut values = &*pod.values;
                for streams in service.streams.chunk_by(|a, b| a.name == b.name) {
                    let own;
                    (own, values) = values.split_at(streams.len() * streams[0].series());
                    scoped.nested(2, |out| metric(out, streams, own, [pod.start_unix_ms, time_unix_ms]));
                }
            });
        });
        if self.points == 0 {
            self.pending.time_unix_ms = time_unix_ms;
        }
        self.pending.body = request.0;
        self.pending.samples += pod.values.len() as u64;
        self.points += service.streams.len();
        if self.points >= POINTS_PER_REQUEST {
            self.flush(u64::MAX, output);
        }
    }

    /// An SDK sends no staleness markers.
    fn delete(&mut self, _: &Pod, _: u64, _: &mut Vec<Request>) {}

    fn flush(&mut self, before_unix_ms: u64, output: &mut Vec<Request>) {
        if self.points > 0 && self.pending.time_unix_ms < before_unix_ms {
            let next = Request { queue: (self.pending.queue + 1) % self.queues, ..Request::default() };
            output.push(std::mem::replace(&mut self.pending, next));
            self.points = 0;
        }
    }
}

fn resource_attributes(resource: &mut Message, service: &Service, pod: &Pod) {
    let attributes = [
        ("service.name", Text(&service.name)),
        ("service.instance.id", Text(&pod.instance)),
        ("service.version", Text("1.42.0")),
        ("deployment.environment.name", Text("production")),
        ("k8s.cluster.name", Text("production-eu-west-1")),
        ("k8s.namespace.name", Text(&service.namespace)),
        ("k8s.deployment.name", Text(&service.name)),
        ("k8s.pod.name", Text(&pod.name)),
        ("k8s.pod.uid", Text(&pod.uid)),
        ("k8s.container.name", Text("server")),
        ("k8s.node.name", Text(&pod.node)),
        ("telemetry.sdk.language", Text("go")),
    ];
    resource.attributes(1, &attributes);
}

/// Encodes a metric whose name and unit translate to the Prometheus name of `streams`.
fn metric(metric: &mut Message, streams: &[Stream], values: &[f64], times_unix_ms: [u64; 2]) {
    let first = &streams[0];
    let name = first.name.trim_end_matches("_total");
    let (name, unit) = [("_seconds", "s"), ("_bytes", "By")]
        .into_iter()
        .find_map(|(suffix, unit)| Some((name.strip_suffix(suffix)?, unit)))
        .unwrap_or((name, ""));
    metric.bytes(1, name.replace('_', "."));
    metric.bytes(3, unit);
    let gauge = 5;
    let sum = 7;
    let histogram = 9;
    let field = match first.kind {
        Kind::Constant | Kind::Slow | Kind::Noisy => gauge,
        Kind::Counter | Kind::RareCounter | Kind::Timer => sum,
        Kind::Histogram => histogram,
    };
    metric.nested(field, |data| {
        for (stream, values) in streams.iter().zip(values.chunks(first.series())) {
            data.nested(1, |out| point(out, stream, values, times_unix_ms));
        }
        if field != gauge {
            data.varint(2, CUMULATIVE);
        }
        if field == sum {
            data.varint(3, true.into());
        }
    });
}

fn point(point: &mut Message, stream: &Stream, values: &[f64], [start_unix_ms, time_unix_ms]: [u64; 2]) {
    point.fixed64(2, start_unix_ms * MILLISECOND_NS);
    point.fixed64(3, time_unix_ms * MILLISECOND_NS);
    match stream.kind {
        Kind::Histogram => {
            point.fixed64(4, values[BUCKETS + 1] as u64);
            point.fixed64(5, values[BUCKETS].to_bits());
            let lower = [0.0].iter().chain(values);
            let counts = values[..BUCKETS].iter().zip(lower).map(|(upper, lower)| (upper - lower) as u64);
            point.nested(6, |packed| packed.0.extend(counts.flat_map(u64::to_le_bytes)));
            point.bytes(7, BOUNDS.map(f64::to_le_bytes).as_flattened());
        }
        Kind::Timer | Kind::Noisy => point.fixed64(4, values[0].to_bits()),
        _ => point.fixed64(6, values[0] as u64),
    }
    let field = if stream.kind == Kind::Histogram { 9 } else { 7 };
    stream.labels.iter().for_each(|(name, value)| point.attributes(field, &[(name, Text(value))]));
}
