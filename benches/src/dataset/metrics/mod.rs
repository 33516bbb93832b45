//! Generates the workload of the metrics benchmark (`benches/suites/metrics/`): periodic scrapes of Kubernetes pods.

mod catalog;
mod remote_write;
mod otlp;
#[cfg(test)]
mod tests;

use std::ops::ControlFlow;

use clap::ValueEnum;

use super::random::Random;
use catalog::Service;

/// The scrape interval. `benches/suites/metrics/queries.py` depends on it.
pub const INTERVAL_MS: u64 = 30_000;
const JITTER_MS_MAX: u64 = 4;
/// A request is sent when its first sample has this age, so it never has two scrapes of a series.
const REQUEST_AGE_MS_MAX: u64 = INTERVAL_MS / 2;
/// The age of the pods that exist before the first scrape is at most a day.
const AGE_SCRAPES_MAX: u64 = 2880;
const PODS_PER_NODE: usize = 30;

/// The wire protocol, and the sender whose batching is imitated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Protocol {
    /// Send remote write 1.0 like Prometheus: series are hashed to queues, and requests have 2,000 samples.
    RemoteWrite,
    /// Send remote write 1.0 like vmagent: requests have whole targets and about 10,000 samples.
    Vmagent,
    /// Send OTLP/HTTP like a Collector: requests have whole resources and about 8,192 data points.
    Otlp,
}

/// The number of series per pod. With small pods, pod labels have more values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum PodSize {
    /// Expose 500 to 1,500 series.
    Large,
    /// Expose 136 series.
    Small,
}

/// The parameters of a workload. Equal parameters produce equal bytes.
#[derive(Clone, Copy)]
pub struct Workload {
    pub seed: u64,
    /// Number of active series. Each bucket, sum and count of a histogram is a series, also in OTLP.
    pub series: usize,
    pub pod_size: PodSize,
    pub scrapes: u64,
    /// Number of initial scrapes that are not encoded, to continue an earlier run.
    pub skipped_scrapes: u64,
    /// Start of the first scrape interval. Must be at least a day after the epoch.
    pub start_unix_ms: u64,
    /// Fraction of the pods that is replaced before each scrape but the first, from 0 to 1.
    pub churn: f64,
    pub protocol: Protocol,
    /// Number of send queues. Must not be zero.
    pub queues: usize,
    /// Whether requests wait until they are full, and so can have several scrapes of a series.
    pub is_backfill: bool,
}

/// An uncompressed protobuf request.
#[derive(Default, PartialEq)]
pub struct Request {
    /// The requests of a queue must be sent in order.
    pub queue: usize,
    pub body: Vec<u8>,
    /// Number of Prometheus samples, including staleness markers.
    pub samples: u64,
    /// Scrape time of the first sample.
    pub time_unix_ms: u64,
}

/// A scrape target.
struct Pod {
    /// Index of the pod's service.
    service: usize,
    name: String,
    uid: String,
    instance: String,
    node: String,
    start_unix_ms: u64,
    /// Position of the pod's scrapes within the interval.
    offset_ms: u64,
    /// The latest value of each series.
    values: Vec<f64>,
    random: Random,
}

impl Pod {
    fn advance(&mut self, service: &Service, scrapes: u64) {
        let mut first = 0;
        for stream in &service.streams {
            stream.advance(
                &mut self.values[first..first + stream.series()],
                scrapes as f64,
                &mut self.random,
            );
            first += stream.series();
        }
    }
}

/// Batches scrapes into requests. Completed requests are appended to `output`.
trait Encoder {
    fn scrape(&mut self, pod: &Pod, time_unix_ms: u64, output: &mut Vec<Request>);
    /// Reports that the pod was deleted.
    fn delete(&mut self, pod: &Pod, time_unix_ms: u64, output: &mut Vec<Request>);
    /// Completes the requests whose first sample is older than `before_unix_ms`.
    fn flush(&mut self, before_unix_ms: u64, output: &mut Vec<Request>);
}

impl Workload {
    /// Passes each request to `send`, roughly in time order, until `send` breaks.
    pub fn generate(&self, mut send: impl FnMut(Request) -> ControlFlow<()>) -> ControlFlow<()> {
        let (services, mut pods) = self.initial_pods();
        let mut encoder: Box<dyn Encoder> = match self.protocol {
            Protocol::Otlp => Box::new(otlp::Collector::new(&services, self.queues)),
            protocol => Box::new(remote_write::Queues::new(&services, protocol, self.queues)),
        };
        let count = pods.len();
        let mut output = Vec::new();
        let mut next_number = count;
        for scrape in 0..self.scrapes {
            let is_sent = scrape >= self.skipped_scrapes;
            // Pods are replaced in the order of their offsets, which is random with respect to services.
            let replaced = |scrapes: u64| (scrapes as f64 * self.churn * count as f64) as usize;
            let before = replaced(scrape.saturating_sub(1));
            let after = replaced(scrape);
            for (slot, pod) in pods.iter_mut().enumerate() {
                let service = &services[pod.service];
                let jitter_ms = pod.random.below(JITTER_MS_MAX + 1);
                let time_unix_ms = self.start_unix_ms + scrape * INTERVAL_MS + pod.offset_ms + jitter_ms;
                if !self.is_backfill {
                    encoder.flush(time_unix_ms - REQUEST_AGE_MS_MAX, &mut output);
                }
                if (slot + count - before % count) % count < after - before {
                    if is_sent {
                        encoder.delete(pod, time_unix_ms, &mut output);
                    }
                    let start_unix_ms = time_unix_ms - INTERVAL_MS;
                    let new = self.pod(next_number, pod.service, service, count);
                    *pod = Pod { offset_ms: pod.offset_ms, start_unix_ms, ..new };
                    next_number += 1;
                }
                pod.advance(service, 1);
                if is_sent {
                    encoder.scrape(pod, time_unix_ms, &mut output);
                }
                output.drain(..).try_for_each(&mut send)?;
            }
        }
        encoder.flush(u64::MAX, &mut output);
        output.into_iter().try_for_each(send)
    }

    /// Returns the services, and their pods in scrape order. The last service may be a truncated copy, for
    /// the pod that completes the series count.
    fn initial_pods(&self) -> (Vec<Service>, Vec<Pod>) {
        let mut services: Vec<_> =
            (0..Service::COUNT).map(|index| Service::new(self.seed, index, self.pod_size)).collect();
        let mut assignments = Vec::new();
        let mut remaining = self.series;
        while remaining > 0 {
            let mut index = assignments.len() % Service::COUNT;
            if services[index].series() > remaining {
                services.push(services[index].truncated(remaining));
                index = Service::COUNT;
            }
            remaining -= services[index].series();
            assignments.push(index);
        }
        let mut pods = Vec::new();
        for (number, &index) in assignments.iter().enumerate() {
            let mut pod = self.pod(number, index, &services[index], assignments.len());
            let age_scrapes = 1 + pod.random.below(AGE_SCRAPES_MAX);
            pod.start_unix_ms -= age_scrapes * INTERVAL_MS;
            pod.advance(&services[index], age_scrapes);
            pods.push(pod);
        }
        pods.sort_by_key(|pod| pod.offset_ms);
        (services, pods)
    }

    /// Creates a pod. Its `number` makes the address unique.
    fn pod(&self, number: usize, index: usize, service: &Service, pods: usize) -> Pod {
        let mut random = Random::new(!self.seed, number as u64);
        let replica_set = Random::new(self.seed, !(index as u64)).below(1 << 36);
        let node = random.below(pods.div_ceil(PODS_PER_NODE) as u64);
        Pod {
            service: index,
            name: format!(
                "{}-{replica_set:09x}-{:05x}",
                service.name,
                number.wrapping_mul(0x9e377) & 0xf_ffff
            ),
            uid: random.uuid(),
            instance: format!("10.{}.{}.{}:8080", 64 + (number >> 16), number >> 8 & 255, number & 255),
            node: format!("ip-10-0-{}-{}.eu-west-1.compute.internal", node / 200, 10 + node % 200),
            start_unix_ms: self.start_unix_ms,
            offset_ms: 1 + random.below(INTERVAL_MS - JITTER_MS_MAX - 1),
            values: vec![0.0; service.series()],
            random,
        }
    }
}
