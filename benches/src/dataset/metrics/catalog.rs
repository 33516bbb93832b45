//! Defines the metrics that each service exposes, and how their values change between scrapes.

use super::PodSize;
use crate::dataset::random::Random;
use crate::dataset::shop::{ROUTES, SERVICES};

/// Upper bounds of the histogram buckets, in seconds, without `+Inf`: the defaults of the Prometheus clients.
pub(super) const BOUNDS: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];
/// A histogram's series are its cumulative buckets, then the sum, then the count.
pub(super) const BUCKETS: usize = BOUNDS.len() + 1;

#[rustfmt::skip]
const RUNTIME: [(&str, Kind); 24] = [
    ("go_gc_cycles_total", Kind::Counter), ("go_goroutines", Kind::Slow), ("go_info", Kind::Constant),
    ("go_memstats_alloc_bytes", Kind::Noisy), ("go_memstats_frees_total", Kind::Counter),
    ("go_memstats_gc_sys_bytes", Kind::Slow), ("go_memstats_heap_idle_bytes", Kind::Noisy),
    ("go_memstats_heap_inuse_bytes", Kind::Noisy), ("go_memstats_heap_objects", Kind::Noisy),
    ("go_memstats_mallocs_total", Kind::Counter), ("go_memstats_next_gc_bytes", Kind::Slow),
    ("go_memstats_stack_inuse_bytes", Kind::Slow), ("go_memstats_sys_bytes", Kind::Slow),
    ("go_threads", Kind::Slow), ("process_cpu_seconds_total", Kind::Timer), ("process_max_fds", Kind::Constant),
    ("process_memory_limit_bytes", Kind::Constant), ("process_open_fds", Kind::Slow),
    ("process_resident_memory_bytes", Kind::Noisy), ("process_start_time_seconds", Kind::Constant),
    ("process_virtual_memory_bytes", Kind::Slow), ("scrape_duration_seconds", Kind::Noisy),
    ("scrape_samples_scraped", Kind::Constant), ("up", Kind::Constant),
];
/// Libraries, and the label that distinguishes their instances.
#[rustfmt::skip]
const LIBRARIES: [(&str, &str); 8] = [
    ("cache", "cache"), ("db_pool", "pool"), ("executor", "executor"), ("grpc_client", "grpc_service"),
    ("kafka_consumer", "topic"), ("kafka_producer", "topic"), ("redis_client", "command"), ("workqueue", "queue"),
];
#[rustfmt::skip]
const MEASUREMENTS: [(&str, Kind); 10] = [
    ("active", Kind::Slow), ("buffer_bytes", Kind::Noisy), ("busy_seconds_total", Kind::Timer),
    ("capacity", Kind::Constant), ("errors_total", Kind::RareCounter), ("limit", Kind::Constant),
    ("operations_total", Kind::Counter), ("pending", Kind::Slow), ("retries_total", Kind::RareCounter),
    ("timeouts_total", Kind::RareCounter),
];

/// The type of a metric and the behaviour of its values.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Counter,
    /// A counter that rarely increases, such as an error count.
    RareCounter,
    /// A counter of fractional seconds.
    Timer,
    Constant,
    /// A gauge that changes in about one of ten scrapes.
    Slow,
    /// A gauge that changes in every scrape.
    Noisy,
    Histogram,
}

/// One label set of a metric: a single series, or all series of a histogram.
#[derive(Clone)]
pub(super) struct Stream {
    /// The Prometheus name, without the suffixes of histogram series.
    pub(super) name: String,
    pub(super) kind: Kind,
    pub(super) labels: Vec<(&'static str, String)>,
    /// The typical value of a gauge, or the typical increase per scrape of other kinds.
    scale: f64,
}

impl Stream {
    pub(super) fn series(&self) -> usize {
        if self.kind == Kind::Histogram { BUCKETS + 2 } else { 1 }
    }

    /// Advances the stream's series by `scrapes` intervals. The values of a new pod are zero.
    pub(super) fn advance(&self, values: &mut [f64], scrapes: f64, random: &mut Random) {
        let noise = random.fraction();
        let amount = self.scale * (0.75 + noise / 2.0);
        match self.kind {
            Kind::Counter => values[0] += (amount * scrapes).round(),
            Kind::RareCounter => values[0] += (0.02 * scrapes + noise).floor(),
            Kind::Timer => values[0] = ((values[0] + amount * scrapes / 100.0) * 1e3).round() / 1e3,
            Kind::Constant => values[0] = self.scale.ceil(),
            Kind::Slow if values[0] != 0.0 && random.below(10) != 0 => {}
            Kind::Noisy if self.scale < 1.0 => values[0] = (amount * 1e9).round() / 1e9,
            Kind::Slow | Kind::Noisy => values[0] = amount.ceil(),
            Kind::Histogram => self.observe(values, amount * scrapes, random),
        }
    }

    /// Adds about `count` observations. Each bucket gets a third as many as its neighbour nearer to the mode.
    fn observe(&self, values: &mut [f64], count: f64, random: &mut Random) {
        let mode = self.scale.to_bits() as usize % 4 + 1;
        let mut cumulative = 0.0;
        for bucket in 0..BUCKETS {
            let expected = count / 2.0 / 3f64.powi(bucket.abs_diff(mode) as i32);
            let observations = (expected + random.fraction()).floor();
            cumulative += observations;
            values[bucket] += cumulative;
            values[BUCKETS] +=
                observations * BOUNDS[bucket.min(BOUNDS.len() - 1)] * (0.5 + random.fraction() / 2.0);
        }
        values[BUCKETS + 1] += cumulative;
    }
}

/// The metrics that all pods of a service expose.
#[derive(Clone)]
pub(super) struct Service {
    pub(super) name: String,
    pub(super) namespace: String,
    /// The streams of a metric are adjacent.
    pub(super) streams: Vec<Stream>,
}

impl Service {
    pub(super) const COUNT: usize = 2 * SERVICES.len();

    /// Creates the service with this index, below [`Service::COUNT`].
    pub(super) fn new(seed: u64, index: usize, pod_size: PodSize) -> Service {
        let domain = SERVICES[index % SERVICES.len()];
        let name = format!("{domain}-{}", ["api", "worker"][index / SERVICES.len()]);
        let namespace = ["web", "shop", "platform", "backoffice"][index % 4].to_owned();
        let mut service = Service { name, namespace, streams: Vec::new() };
        let mut random = Random::new(seed, index as u64);
        // The size does not depend on the seed, so that the selectivity of queries does not either.
        let (size, libraries) = match pod_size {
            PodSize::Large => (3 + (index + 2) % 5, &LIBRARIES[..]),
            PodSize::Small => (1, &[][..]),
        };
        service.add_requests(size, &mut random);
        for (library, label) in libraries.iter().copied().chain([(domain, "operation")]) {
            for (measurement, kind) in MEASUREMENTS {
                for instance in 0..size {
                    let labels =
                        [(label, &*format!("{}-{}", SERVICES[(index + instance) % SERVICES.len()], label))];
                    service.add(&format!("{library}_{measurement}"), kind, &labels, &mut random);
                }
            }
        }
        RUNTIME.into_iter().for_each(|(name, kind)| service.add(name, kind, &[], &mut random));
        service
    }

    fn add_requests(&mut self, size: usize, random: &mut Random) {
        let routes = (0..4 * size).map(|index| {
            let version = if index < ROUTES.len() { "/api" } else { "/api/v2" };
            ROUTES[index % ROUTES.len()].replace("/api", version)
        });
        for route in routes.clone() {
            for method in ["GET", "POST"] {
                for status in ["200", "400", "404", "500"] {
                    let kind = if status == "200" { Kind::Counter } else { Kind::RareCounter };
                    let labels = [("method", method), ("route", &route), ("status", status)];
                    self.add("http_requests_total", kind, &labels, random);
                }
            }
        }
        for route in routes {
            self.add("http_request_duration_seconds", Kind::Histogram, &[("route", &route)], random);
        }
        for table in &SERVICES[..size] {
            self.add("db_query_duration_seconds", Kind::Histogram, &[("table", table)], random);
        }
    }

    fn add(&mut self, name: &str, kind: Kind, labels: &[(&'static str, &str)], random: &mut Random) {
        let scale = match kind {
            Kind::Constant if name == "up" || name.ends_with("_info") => 1.0,
            Kind::Noisy if name.ends_with("_seconds") => 0.02,
            _ if name.ends_with("_bytes") => random.long_tail(2e7),
            _ => 1.0 + random.long_tail(30.0),
        };
        let labels = labels.iter().map(|&(name, value)| (name, value.to_owned())).collect();
        self.streams.push(Stream { name: name.to_owned(), kind, labels, scale });
    }

    pub(super) fn series(&self) -> usize {
        self.streams.iter().map(Stream::series).sum()
    }

    /// Returns a copy with exactly `series` series, which must not exceed [`Service::series`].
    pub(super) fn truncated(&self, mut series: usize) -> Service {
        let mut copy = self.clone();
        copy.streams.retain(|stream| series.checked_sub(stream.series()).map(|rest| series = rest).is_some());
        copy
    }
}
