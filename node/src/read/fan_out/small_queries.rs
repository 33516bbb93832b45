//! Chooses how many nodes and threads run a leaf request, from the cost of the last request of the same shape.
//!
//! The size of a scan is unknown until it runs, but dashboards and rules repeat their queries. An unknown request
//! counts as large: a few more leaves cost little, whereas a large query on few nodes takes several times as long.

use std::time::Duration;

use oteld_query::LeafRequest;
use oteld_rpc::node::LeafRequest as WireRequest;
use parking_lot::Mutex;
use xxhash_rust::xxh3::Xxh3Default;

use super::assign::Spread;

/// Maximum number of remembered shapes.
const SHAPES_MAX: usize = 4096;

/// The most CPU time that a small request takes on one node of a cover. Elapsed time would not do: on a busy cluster,
/// all requests would count as large, and add to the load.
const SMALL_CPU_MAX: Duration = Duration::from_millis(150);

/// A node of a cover typically gets this many times as many shards as if all replicas are used.
const COVER_FACTOR: u32 = 3;

/// A slower scan is large regardless of its CPU time, because it may be waiting for a disk or an object store.
const SMALL_ELAPSED_MAX: Duration = Duration::from_millis(500);

/// The least CPU time that is worth a thread. Every partition compiles the query, and returns a result of its own.
const PARTITION_CPU_MIN: Duration = Duration::from_millis(4);

/// The MessagePack marker of an integer that needs 64 bits. In a request, that is nearly always a timestamp.
const UINT64_MARKER: u8 = 0xcf;

/// A hash of a request that does not change if its time range moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Shape(u64);

impl Shape {
    /// Hashes the serialized request, and replaces each timestamp by the magnitude of its distance from the previous
    /// one. Other bytes can resemble a timestamp; that only makes a prediction less accurate.
    pub(super) fn of(request: &WireRequest) -> Shape {
        let mut hasher = Xxh3Default::new();
        hasher.update(request.tenant.as_bytes());
        let mut rest = &request.request[..];
        let mut previous = 0;
        while let Some(marker) = rest.iter().position(|byte| *byte == UINT64_MARKER)
            && let Some((time, after)) = rest[marker + 1..].split_first_chunk()
        {
            let time = u64::from_be_bytes(*time);
            hasher.update(&rest[..marker]);
            hasher.update(&time.abs_diff(previous).leading_zeros().to_le_bytes());
            previous = time;
            rest = after;
        }
        hasher.update(rest);
        Shape(hasher.digest())
    }

    fn slot(self) -> usize {
        (self.0 % SHAPES_MAX as u64) as usize
    }
}

/// What the scan of a leaf took.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ScanCost {
    /// The sum over its threads.
    pub cpu: Duration,
    pub elapsed: Duration,
}

impl ScanCost {
    pub(super) fn max(self, other: ScanCost) -> ScanCost {
        ScanCost { cpu: self.cpu.max(other.cpu), elapsed: self.elapsed.max(other.elapsed) }
    }
}

/// How a request is divided among nodes, and among the threads of each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Parallelism {
    pub spread: Spread,
    /// 0 for no limit.
    pub partitions_max: u32,
}

/// A direct-mapped cache of the shapes whose last request was small, with their CPU time on one node of a cover.
pub(super) struct SmallQueries(Mutex<Vec<Option<(Shape, Duration)>>>);

impl SmallQueries {
    pub(super) fn new() -> Self {
        SmallQueries(Mutex::new(vec![None; SHAPES_MAX]))
    }

    /// Chooses the parallelism of a request that has the given shape.
    pub(super) fn parallelism(&self, request: &LeafRequest, shape: Shape) -> Parallelism {
        let cpu = self.0.lock()[shape.slot()].filter(|(known, _)| *known == shape).map(|(_, cpu)| cpu);
        let spread = match request {
            // Their replies or caches are specific to a node and a set of shards, so the assignment must be stable.
            LeafRequest::Versions(_)
            | LeafRequest::Fingerprints(_)
            | LeafRequest::Coverage(_)
            | LeafRequest::Similar(_) => Spread::Wide,
            LeafRequest::Changes(_) => Spread::Established,
            LeafRequest::Traces(request) if request.trace_ids.len() == 1 => Spread::Narrow,
            // Every leaf would return as many lines as the whole query.
            LeafRequest::LogEntries(request) if request.query.stages.is_empty() => Spread::Narrow,
            _ if cpu.is_some() => Spread::Narrow,
            _ => Spread::Wide,
        };
        let partitions = |cpu: Duration| (cpu.div_duration_f64(PARTITION_CPU_MIN) as u32).max(1);
        Parallelism { spread, partitions_max: cpu.map_or(0, partitions) }
    }

    /// Records the maximum cost of a request's leaves; `None` if the request failed. The limits of a query apply per
    /// node, so a request that failed on few nodes may succeed on all.
    pub(super) fn record(&self, shape: Shape, spread: Spread, cost: Option<ScanCost>) {
        // These requests never repeat, and would only evict others.
        if spread == Spread::Established {
            return;
        }
        let factor = if spread == Spread::Narrow { 1 } else { COVER_FACTOR };
        let cpu = cost.filter(|cost| cost.elapsed <= SMALL_ELAPSED_MAX).map(|cost| cost.cpu * factor);
        self.0.lock()[shape.slot()] = cpu.filter(|cpu| *cpu <= SMALL_CPU_MAX).map(|cpu| (shape, cpu));
    }
}
