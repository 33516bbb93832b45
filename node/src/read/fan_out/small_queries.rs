//! Predicts whether a leaf request is small, from the last request of the same shape.
//!
//! The size of a scan is unknown until it runs, but dashboards and rules repeat their queries. An unknown request
//! counts as large: a few more leaves cost little, whereas a large query on few nodes takes several times as long.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use oteld_query::LeafRequest;
use oteld_rpc::node::LeafRequest as WireRequest;
use xxhash_rust::xxh3::Xxh3Default;

use super::assign::Spread;

/// Maximum number of remembered shapes.
const SHAPES_MAX: usize = 4096;

/// Longest scan of a small request on all replicas.
const WIDE_SCAN_MAX: Duration = Duration::from_millis(50);

/// Longest scan of a small request on a cover, whose nodes typically have three times as many shards.
const NARROW_SCAN_MAX: Duration = Duration::from_millis(150);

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
}

/// A direct-mapped cache of the shapes whose last request was small.
pub(super) struct SmallQueries(Vec<AtomicU64>);

impl SmallQueries {
    pub(super) fn new() -> Self {
        SmallQueries((0..SHAPES_MAX).map(|_| AtomicU64::new(0)).collect())
    }

    /// Chooses the spread of a request that has the given shape.
    pub(super) fn spread(&self, request: &LeafRequest, shape: Shape) -> Spread {
        match request {
            // Their replies or caches are specific to a node and a set of shards, so the assignment must be stable.
            LeafRequest::Versions(_)
            | LeafRequest::Fingerprints(_)
            | LeafRequest::Coverage(_)
            | LeafRequest::Similar(_) => Spread::Wide,
            LeafRequest::Traces(request) if request.trace_ids.len() == 1 => Spread::Narrow,
            // Every leaf would return as many lines as the whole query.
            LeafRequest::LogEntries(request) if request.query.stages.is_empty() => Spread::Narrow,
            _ if self.slot(shape).load(Ordering::Relaxed) == shape.0 => Spread::Narrow,
            _ => Spread::Wide,
        }
    }

    /// Records the longest scan of a request's leaves; `None` if the request failed. The limits of a query apply per
    /// node, so a request that failed on few nodes may succeed on all.
    pub(super) fn record(&self, shape: Shape, spread: Spread, scan: Option<Duration>) {
        let scan_max = if spread == Spread::Narrow { NARROW_SCAN_MAX } else { WIDE_SCAN_MAX };
        let is_small = scan.is_some_and(|scan| scan <= scan_max);
        self.slot(shape).store(if is_small { shape.0 } else { 0 }, Ordering::Relaxed);
    }

    fn slot(&self, shape: Shape) -> &AtomicU64 {
        &self.0[(shape.0 % SHAPES_MAX as u64) as usize]
    }
}
