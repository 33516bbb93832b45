//! Runs an unordered scan of spans [by start](ScanRequest::by_start) on a few windows after another.
//!
//! Its memory then does not grow with the range, and the page directories stay cached from deduplication to reading.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use oteld_columnar::model::Window;
use oteld_columnar::scan::{BatchVisitor, ScanBudget, ScanError, ScanRequest, ScanScope};
use oteld_env::bound;

use super::batches::scan_with;
use crate::scan::snapshot::{PagePrefetcher, Pin};

/// The size of the segments in one pass. Their page directories take about a twentieth of it in memory.
const PASS_BYTES_MAX: usize = 512 << 20;

/// Partitions are divided by window if no window has more than this fraction of a partition's bytes.
const WINDOWS_PER_PARTITION_MIN: u64 = 4;

/// The size of the segments of each window.
type WindowSizes = BTreeMap<Window, u64>;

pub(crate) fn scan(
    pin: &Pin,
    request: &ScanRequest<'_>,
    budget: &ScanBudget,
    visit: BatchVisitor<'_>,
) -> Result<(), ScanError> {
    budget.profile().describe(|| request.to_string());
    let mut sizes = WindowSizes::new();
    for segment in pin.sources_without_parts(request.signal, request.scope, budget).segments {
        *sizes.entry(segment.meta.info.window).or_default() += segment.meta.info.bytes;
    }

    let mut own = request.scope.clone();
    if let Some(partition) = &pin.partition {
        match time_of_partition(&own.time_unix_nano, &sizes, partition.index, partition.count) {
            Some(time_unix_nano) => own.time_unix_nano = time_unix_nano,
            None => own.shards = Arc::new(own.shards.intersection(&partition.shards).copied().collect()),
        }
    }

    let mut prefetcher = PagePrefetcher::default();
    for time_unix_nano in divide(&own.time_unix_nano, &sizes, bound("bytes per pass", PASS_BYTES_MAX) as u64)
    {
        let scope = &ScanScope { time_unix_nano, ..own.clone() };
        let sources = pin.sources_by_event_time(request.signal, scope, budget);
        let request = ScanRequest { scope, ..*request };
        if scan_with(&sources, &sources.segments, &request, &mut prefetcher, visit)?.is_break() {
            break;
        }
    }
    Ok(())
}

/// Returns the part of `time` for partition `index` of `count`, which can be empty. Returns `None` for all partitions if a
/// window is too large to balance them.
fn time_of_partition(
    time: &Range<u64>,
    sizes: &WindowSizes,
    index: usize,
    count: usize,
) -> Option<Range<u64>> {
    let bytes_per_partition = sizes.values().sum::<u64>().div_ceil(count as u64);
    if sizes.values().max()? * WINDOWS_PER_PARTITION_MIN > bytes_per_partition {
        return None;
    }
    let ranges = divide(time, sizes, bytes_per_partition);
    let mut own = ranges.get(index).cloned().unwrap_or(time.end..time.end);
    // Windows without bytes could form a further range.
    if index + 1 == count {
        own.end = time.end;
    }
    Some(own)
}

/// Divides `time` at the starts of windows. Each range ends as soon as it has `bytes_max`.
fn divide(time: &Range<u64>, sizes: &WindowSizes, bytes_max: u64) -> Vec<Range<u64>> {
    let mut ranges = Vec::new();
    let mut start = time.start;
    let mut range_bytes = 0;
    for (window, bytes) in sizes.range(Window::of(time.start)..) {
        let boundary = window.start_unix_nano();
        if range_bytes >= bytes_max && start < boundary && boundary < time.end {
            ranges.push(start..boundary);
            (start, range_bytes) = (boundary, 0);
        }
        range_bytes += bytes;
    }
    ranges.extend((start < time.end).then_some(start..time.end));
    ranges
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn passes_cover_the_range_once_and_split_no_window(
            (start, len) in (0..Window(30).start_unix_nano(), 1..Window(90).start_unix_nano()),
            sizes in prop::collection::btree_map((0..99_u64).prop_map(Window), 0..100_u64, 0..99),
            count in 1..6_usize,
            pass_bytes in 1..999_u64,
        ) {
            let time = start..start + len;
            let partitions = (0..count).map(|index| time_of_partition(&time, &sizes, index, count));
            let partitions = partitions.collect::<Option<Vec<_>>>().unwrap_or(vec![time.clone()]);
            let ranges = Vec::from_iter(partitions.iter().flat_map(|own| divide(own, &sizes, pass_bytes)));
            prop_assert_eq!(ranges[0].start..ranges[ranges.len() - 1].end, time);
            prop_assert!(ranges.iter().all(|range| !range.is_empty()));
            for pair in ranges.windows(2) {
                prop_assert_eq!(pair[0].end, pair[1].start);
                prop_assert_eq!(Window::of(pair[1].start).start_unix_nano(), pair[1].start);
            }
        }
    }
}
