//! Decides which segments fit into the memory of one merge (`docs/design/storage.md`).

use std::sync::Arc;

use super::merge::segment_read_error;
use crate::engine::Engine;
use crate::engine::reservations::MemoryReservation;
use crate::error::StoreError;
use crate::options::StoreOptions;
use crate::segment::footprint::Footprint;
use crate::segment::open::OpenSegment;

/// The number of sampled items in a merge that takes all of its memory. Its estimate then has a standard error of 4 %.
const SAMPLE_LEN: u64 = 512;

/// A merge also reserves the size of its inputs up to this many bytes, for the pages in flight.
const PAGE_BYTES_MAX: u64 = 32 << 20;

/// Smaller inputs are not measured only for a reservation.
const MEASURED_BYTES_MIN: u64 = 256 << 10;

/// Measures the segments that [`merge_memory_bytes`] does not know yet, one at a time. Blocking.
pub(super) fn measure(engine: &Engine, inputs: &[Arc<OpenSegment>]) -> Result<(), StoreError> {
    let unit_bytes = (engine.options.merge_memory_bytes_max / SAMPLE_LEN).max(1);
    for segment in inputs {
        segment.measure(unit_bytes).map_err(|error| segment_read_error(segment, &error))?;
    }
    Ok(())
}

/// Estimates the memory of a merge or rewrite of `inputs`, in bytes. Segments count only once they are [measured](measure).
pub(super) fn merge_memory_bytes<'a>(inputs: impl IntoIterator<Item = &'a Arc<OpenSegment>>) -> u64 {
    Footprint::merge_bytes(inputs.into_iter().filter_map(|segment| segment.footprint()))
}

/// Returns whether compaction may merge `inputs`, or compress the only one. That gets some slack, so that the result of a merge
/// can be compressed despite the error of the estimates.
pub(super) fn is_affordable(options: &StoreOptions, inputs: &[Arc<OpenSegment>]) -> bool {
    let slack_bytes = if inputs.len() == 1 { options.merge_memory_bytes_max / 4 } else { 0 };
    merge_memory_bytes(inputs).saturating_sub(slack_bytes) <= options.merge_memory_bytes_max
}

/// Blocks until the memory for a merge or a digest of `inputs` is available. The thread must hold no other reservation.
pub(crate) fn reserve<'a>(
    engine: &'a Engine,
    inputs: &[Arc<OpenSegment>],
) -> Result<MemoryReservation<'a>, StoreError> {
    let file_bytes: u64 = inputs.iter().map(|segment| segment.meta.info.bytes).sum();
    if file_bytes >= MEASURED_BYTES_MIN {
        measure(engine, inputs)?;
    }
    Ok(engine.merge_memory.reserve(merge_memory_bytes(inputs).saturating_add(file_bytes.min(PAGE_BYTES_MAX))))
}

/// Divides `inputs` into consecutive sets that each fit into one merge, or have one segment. Blocking.
pub(crate) fn divide<'a>(
    engine: &Engine,
    mut inputs: &'a [Arc<OpenSegment>],
) -> Result<Vec<&'a [Arc<OpenSegment>]>, StoreError> {
    if inputs.len() > 1 {
        measure(engine, inputs)?;
    }
    let fits = |some: &[Arc<OpenSegment>]| merge_memory_bytes(some) <= engine.options.merge_memory_bytes_max;
    let mut sets = Vec::new();
    while !inputs.is_empty() {
        let len = if fits(inputs) {
            inputs.len()
        } else {
            (2..inputs.len()).take_while(|len| fits(&inputs[..*len])).last().unwrap_or(1)
        };
        sets.extend(inputs.split_off(..len));
    }
    Ok(sets)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use oteld_columnar::batch::{Batch, PartRows};
    use oteld_columnar::model::sample::Sample;
    use oteld_columnar::model::*;
    use oteld_env::{Env, Random, Tasks};

    use super::*;
    use crate::Store;

    const FLUSHES: u64 = 16;
    const FLUSH_ROWS: u64 = 2500;
    const MEMORY_BYTES: u64 = 4 << 20;

    /// Returns a batch with one row for each of `ids`, which is in its labels or in its resource.
    fn batch(signal: Signal, ids: std::ops::Range<u64>, time_unix_nano: u64) -> Batch {
        let tenant = Tenant::default();
        let request = RequestId(time_unix_nano.into());
        let sample = Sample { tenant: tenant.clone(), time_unix_nano: 1..2, request };
        let attributes = |id: u64| Attributes::from_iter([("id", format!("{id:036}"))]);
        let rows = match sample.rows(&Random::from_seed(1), signal, 1) {
            Rows::Metrics(rows) => Rows::Metrics(Vec::from_iter(ids.map(|id| {
                let series = Series::clone(&rows[0].series);
                let series =
                    Arc::new(Series { id: SeriesId(id.into()), attributes: attributes(id), ..series });
                MetricRow {
                    series,
                    point: Point {
                        time_unix_nano,
                        value: PointValue::Int(1),
                        exemplars: Vec::new(),
                        ..rows[0].point
                    },
                }
            }))),
            _ => Rows::Traces(Vec::from_iter(ids.map(|id| {
                let resource = Arc::new(Resource { attributes: attributes(id), ..Resource::default() });
                let stream = Arc::new(Stream { id: StreamId(id.into()), resource, scope: Arc::default() });
                let trace_id = u128::from(id).to_be_bytes();
                SpanRow {
                    stream,
                    span: Span { trace_id, start_time_unix_nano: time_unix_nano, ..Span::default() },
                }
            }))),
        };
        Batch::encode(signal, vec![PartRows { request, digest: 1, tenant, shard: Shard(0), epoch: 1, rows }])
    }

    /// Flushes batches without compacting them, as a node does that is killed by its merges. Then compacts and digests the
    /// store. Returns the peak memory of that in bytes, and the number of segments.
    fn recover(batch_of: impl Fn(u64) -> Batch, merge_memory_bytes_max: u64) -> (u64, u64) {
        let dir = tempfile::tempdir().unwrap();
        let options = StoreOptions {
            dir: dir.path().to_owned(),
            wal_file_bytes: 64 << 10,
            min_free_bytes: 0,
            segment_cache_bytes_max: 0,
            merge_memory_bytes_max,
            full_compaction_after: std::time::Duration::ZERO,
            background: false,
            ..StoreOptions::default()
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let store = runtime.block_on(async {
            let store = Store::open(Env { tasks: Tasks::inline(), ..Env::real() }, options).await.unwrap();
            for number in 0..FLUSHES {
                store.append(&batch_of(number), &[0]).await.unwrap();
                store.flush().await.unwrap();
            }
            store
        });
        let allocated = allocation_counter::measure(|| {
            runtime.block_on(store.compact()).unwrap();
            let digests = runtime.block_on(store.digests(BTreeSet::from([Shard(0)]), u64::MAX)).unwrap();
            assert_eq!(digests[&Shard(0)].rows, FLUSHES * FLUSH_ROWS);
        });
        let segments = store.status().segments;
        runtime.block_on(store.close());
        (allocated.bytes_max, segments)
    }

    #[test]
    fn merges_and_digests_of_unique_ids_stay_near_their_limit() {
        for signal in [Signal::Metrics, Signal::Traces] {
            let unique = |number| batch(signal, number * FLUSH_ROWS..(number + 1) * FLUSH_ROWS, number + 1);
            let (bytes, segments) = recover(unique, MEMORY_BYTES);
            // Buffers and pages in flight are not in the estimate.
            assert!(
                bytes < MEMORY_BYTES + (12 << 20) && segments > 4,
                "{signal:?}: {bytes} bytes, {segments} segments"
            );
        }
    }

    #[test]
    fn segments_with_the_same_series_are_merged_into_one() {
        let (_, segments) = recover(|number| batch(Signal::Metrics, 0..FLUSH_ROWS, number + 1), MEMORY_BYTES);
        assert_eq!(segments, 1);
    }
}
