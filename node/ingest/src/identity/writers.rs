//! Keeps apart the points of replicas that share their series, because they lack an instance id.

use oteld_columnar::batch::SeriesRef;
use oteld_columnar::model::MetricRow;
use xxhash_rust::xxh3::xxh3_64;

use super::{MILLISECOND_NANOS, SECOND_NANOS};

/// Moves each point at a whole second to a nanosecond of its millisecond that stands for its start time. A store keeps one
/// point per series and time, and replicas that export on one schedule differ in nothing else. A retry gets the same time.
pub(crate) fn separate_writers(rows: &mut [MetricRow<SeriesRef>]) {
    for MetricRow { point, .. } in rows {
        let start = point.start_time_unix_nano;
        if start != 0 && point.time_unix_nano.is_multiple_of(SECOND_NANOS) {
            let offset = xxh3_64(&start.to_le_bytes()) % MILLISECOND_NANOS;
            point.time_unix_nano = point.time_unix_nano.saturating_add(offset);
        }
    }
}
