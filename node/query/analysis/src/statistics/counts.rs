//! Sums the counts of the stored aggregates by minute, which shows whether any were lost.
//!
//! If their sum differs from the one that a checkpoint recorded, a point is missing or belongs to another computation. See `docs/design/derived-data.md`.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use itertools::Itertools;
use oteld_columnar::ByteCache;
use oteld_columnar::model::{Signal, Window};
use oteld_columnar::scan::{PointProjection, ScanError, ScanScope, ValueRef};
use oteld_query_foundation::leaf::Merge;
use oteld_query_foundation::own_series::OwnSeries;
use oteld_query_foundation::versions::hash_of_sources;
use oteld_query_foundation::{LeafContext, QueryError};
use serde::{Deserialize, Serialize};

use super::Minute;
use super::series::{SCOPE, metric_names, point_times};

/// Memory per minute in a map, in bytes.
const MINUTE_BYTES: usize = 3 * size_of::<(Minute, u64)>();

/// A request for the [`Counts`] of the stored points of some minutes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CountsRequest {
    pub signal: Signal,
    /// Sorted. Each range is within a window.
    pub(super) ranges: Vec<Range<Minute>>,
}

impl CountsRequest {
    /// Creates a request that covers the sorted `minutes`.
    pub fn covering(signal: Signal, minutes: impl Iterator<Item = Minute>) -> Self {
        let windows = minutes.chunk_by(|minute| minute.window());
        let bounds = windows.into_iter().filter_map(|(_, minutes)| minutes.minmax().into_option());
        CountsRequest { signal, ranges: bounds.map(|(first, last)| first..Minute(last.0 + 1)).collect() }
    }
}

/// The sum of the counts of all points of each minute, over all metrics.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Counts(pub(super) BTreeMap<Minute, u64>);

impl Counts {
    pub fn get(&self, minute: Minute) -> u64 {
        self.0.get(&minute).copied().unwrap_or(0)
    }

    /// Returns whether any minute has a greater count than in `other`.
    pub fn exceed(&self, other: &Counts) -> bool {
        self.0.iter().any(|(minute, count)| *count > other.get(*minute))
    }

    pub(super) fn add(&mut self, minute: Minute, count: u64) {
        let sum = self.0.entry(minute).or_default();
        *sum = sum.saturating_add(count);
    }
}

impl Merge for Counts {
    fn merge(&mut self, other: Self) {
        other.0.into_iter().for_each(|(minute, count)| self.add(minute, count));
    }
}

/// The counts of a range of minutes, by a hash of the signal, the range and the versions of its sources.
#[derive(Debug)]
pub struct CountCache(ByteCache<(Signal, u64), Vec<(Minute, u64)>>);

impl CountCache {
    pub fn new(bytes_max: u64) -> Self {
        CountCache(ByteCache::new(bytes_max))
    }
}

pub fn leaf(
    context: &LeafContext<'_>,
    request: &CountsRequest,
    CountCache(cache): &CountCache,
) -> Result<Counts, QueryError> {
    let mut all = Counts::default();
    for minutes in &request.ranges {
        let Range { start, end } = point_times(minutes);
        let scope = context.scope(&(start..end.min(start.saturating_add(Window::NANOS))));
        let key = (request.signal, hash_of_sources(context, Signal::Metrics, &scope)?);
        let counts = match cache.get(&key) {
            Some(cached) => cached,
            None => {
                let counts = Arc::new(Vec::from_iter(scan(context, request.signal, &scope)?.0));
                cache.insert(key, counts.clone(), size_of_val(&counts[..]));
                counts
            }
        };
        context.budget.reserve(counts.len() * MINUTE_BYTES)?;
        all.0.extend(counts.iter().copied());
    }
    Ok(all)
}

fn scan(context: &LeafContext<'_>, signal: Signal, scope: &ScanScope) -> Result<Counts, ScanError> {
    let mut counts = Counts::default();
    let mut select = OwnSeries { scope: SCOPE, metrics: &metric_names(signal) };
    context.scan.samples(scope, context.budget, PointProjection::Count, &mut select, &mut |samples| {
        for (row, time) in samples.times_unix_nano.iter().enumerate() {
            counts.add(Minute::of(time - 1), count_of(samples.value(row)));
        }
        ControlFlow::Continue(())
    })?;
    Ok(counts)
}

/// Returns the number of events of a stored point.
pub(super) fn count_of(value: ValueRef<'_>) -> u64 {
    match value {
        ValueRef::Int(count) => count as u64,
        ValueRef::Histogram(histogram) => histogram.count,
        ValueRef::ExponentialHistogram(histogram) => histogram.count,
        _ => 0,
    }
}
