//! The identities of delta points.
//!
//! A store keeps one point per series and time. Senders with coarse clocks or aligned steps produce equal times, so a
//! delta moves to a nanosecond of its millisecond that stands for its identity. PromQL adds up those of one millisecond.

use std::collections::HashMap;
use std::ops::Range;

use oteld_columnar::batch::SeriesRef;
use oteld_columnar::model::{MetricRow, Point};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{Attempt, Declaration, Identity, MILLISECOND_NANOS, Readings, SECOND_NANOS};

/// The memory that a delta takes in [`DeltaTimes`].
pub(crate) const DELTA_BYTES: usize = 2 * size_of::<((u64, u64), u64)>();

/// The number of nanoseconds that an identity chooses from. The rest of the millisecond is for [`DeltaTimes`].
const DELTA_OFFSETS: u64 = 900_000;

/// Replicas often report equal numbers with this many significant digits, such as counts and prices.
const ROUND_DIGITS_MAX: i32 = 6;

/// They also report equal multiples of this number, such as the sizes of buffers.
const ROUND_BYTES: f64 = 65_536.0;

/// The rows of one resource that has deltas.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct PointBlock {
    pub(crate) rows: Range<usize>,
    pub(crate) deltas: Vec<Range<usize>>,
    /// If the tenant has redaction rules, a concealed hash of the block as it was sent.
    pub(crate) secret: Option<u64>,
    /// The same for each delta whose series has lost text, with the index of its row.
    pub(crate) delta_secrets: Vec<(usize, u64)>,
}

impl PointBlock {
    /// If so, no two replicas send the block. A precise gauge proves nothing: it can be a constant, such as the size of a disk.
    fn has_precise_delta(&self, rows: &[MetricRow<SeriesRef>]) -> bool {
        self.deltas.iter().flat_map(|range| &rows[range.clone()]).any(|row| {
            let (count, sum) = row.point.value.count_and_sum();
            is_precise(count as i64 as f64) || is_precise(sum)
        })
    }
}

pub(super) fn identify(
    rows: &mut [MetricRow<SeriesRef>],
    blocks: &[PointBlock],
    attempt: Attempt,
) -> Identity {
    if blocks.is_empty() {
        return Identity::Request;
    }
    let has_key = attempt.declaration == Declaration::IdempotencyKey;
    let is_unique = has_clock_advanced(rows) || blocks.iter().any(|block| block.has_precise_delta(rows));
    let nonce = if has_key || is_unique { None } else { Some(attempt.nonce) };
    let mut identity = Identity::Request;
    let mut times = DeltaTimes(HashMap::with_capacity(
        blocks.iter().flat_map(|block| &block.deltas).map(Range::len).sum(),
    ));
    for (position, block) in blocks.iter().enumerate() {
        let block_hash =
            if !has_key && (has_clock_advanced(&rows[block.rows.clone()]) || block.has_precise_delta(rows)) {
                block.secret.unwrap_or_else(|| hash_rows(&rows[block.rows.clone()]))
            } else {
                xxh3_64_with_seed(&attempt.request.0.to_le_bytes(), position as u64 ^ nonce.unwrap_or(0))
            };
        let content = nonce.map_or(Identity::Content, |nonce| Identity::Attempt { nonce });
        for (index, secret) in block.delta_secrets.iter().filter(|_| attempt.identifies_content) {
            if move_by_secret(&mut rows[*index].point, *secret) {
                identity = content;
            }
        }
        for index in block.deltas.iter().cloned().flatten() {
            let MetricRow { series, point } = &mut rows[index];
            let mut time = point.time_unix_nano;
            if !attempt.identifies_content {
                time += if time.is_multiple_of(SECOND_NANOS) { hash_point(point) % DELTA_OFFSETS } else { 0 };
            } else if time.is_multiple_of(MILLISECOND_NANOS) {
                let hash = if has_own_interval(point) { hash_point(point) } else { block_hash };
                time = time.saturating_add(hash % DELTA_OFFSETS);
                identity = content;
            }
            point.time_unix_nano = times.take(series.short_id(), time);
        }
    }
    identity
}

/// If so, no two replicas send this delta.
fn has_own_interval(point: &Point) -> bool {
    Readings::of([point.start_time_unix_nano, point.time_unix_nano]).has_advanced()
}

/// Moves a delta that is unique alone, even if its time is precise: redaction can merge the series of one export, whose
/// points have the same time. Returns whether it did. The new time is no whole millisecond, so it does not move again.
fn move_by_secret(point: &mut Point, secret: u64) -> bool {
    let fraction = point.time_unix_nano % MILLISECOND_NANOS;
    let is_unique_alone = fraction != 0 || has_own_interval(point);
    if is_unique_alone {
        point.time_unix_nano =
            (point.time_unix_nano - fraction).saturating_add(1 + secret % (DELTA_OFFSETS - 1));
    }
    is_unique_alone
}

/// If so, no two replicas send these points.
fn has_clock_advanced(rows: &[MetricRow<SeriesRef>]) -> bool {
    let mut clock = Readings::default();
    rows.iter().any(|MetricRow { point, .. }| {
        clock.read(point.start_time_unix_nano);
        clock.read(point.time_unix_nano);
        clock.has_advanced()
    })
}

/// Returns whether a number has the digits of a measurement. The rounding error of a sum, as in 0.1 + 0.2, does not count.
fn is_precise(number: f64) -> bool {
    if !number.is_normal() || number % ROUND_BYTES == 0.0 {
        return false;
    }
    let scaled = number * 10_f64.powi(ROUND_DIGITS_MAX - 1 - number.abs().log10().floor() as i32);
    (scaled - scaled.round()).abs() > 1e-6
}

fn hash_point(point: &Point) -> u64 {
    let (count, sum) = point.value.count_and_sum();
    xxh3_64([point.start_time_unix_nano, count, sum.to_bits()].map(u64::to_le_bytes).as_flattened())
}

fn hash_rows(rows: &[MetricRow<SeriesRef>]) -> u64 {
    rows.iter().fold(0, |hash, MetricRow { series, point }| {
        let fields = [series.short_id(), point.time_unix_nano, hash_point(point)];
        xxh3_64_with_seed(fields.map(u64::to_le_bytes).as_flattened(), hash)
    })
}

/// The times that the delta points of a request occupy, by series. Each maps to a later time before which none is free.
///
/// The deltas of one request are never retries of each other, so those with one time get consecutive nanoseconds. A retry
/// of the request gets the same times.
#[derive(Default)]
struct DeltaTimes(HashMap<(u64, u64), u64>);

impl DeltaTimes {
    /// Occupies the first free time from `time_unix_nano` on, and returns it.
    fn take(&mut self, series: u64, mut time_unix_nano: u64) -> u64 {
        let mut free = time_unix_nano;
        while let Some(later) = self.0.get(&(series, free)).filter(|later| **later > free) {
            free = *later;
        }
        // Shorten the chain, so that a crowded time takes few steps.
        while time_unix_nano < free {
            time_unix_nano = self.0.insert((series, time_unix_nano), free).unwrap_or(free);
        }
        self.0.insert((series, free), free.saturating_add(1));
        free
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use oteld_columnar::model::PointValue;

    use super::*;

    #[test]
    fn each_delta_gets_the_next_free_time_of_its_series() {
        // Every sequence of five points, with two series and four times.
        for sequence in 0..1_u64 << 15 {
            let mut times = DeltaTimes::default();
            let mut taken = BTreeSet::new();
            for point in (0..5).map(|index| sequence >> (3 * index)) {
                let series = point & 1;
                let time = point >> 1 & 3;
                let expected = (time..time + 5).find(|time| taken.insert((series, *time)));
                assert_eq!(Some(times.take(series, time)), expected);
            }
        }
    }

    #[test]
    fn only_measurements_are_precise() {
        for round in
            [0.0, 7.0, -999_999.0, 9.99, 0.1 + 0.2, 3.0 * 9.99, 2e6, 1_048_576.0, f64::NAN, f64::INFINITY]
        {
            assert!(!is_precise(round), "{round}");
        }
        for precise in [1_000_001.0, -1_234_567.0, 0.012_345_67, 123_456_792.0] {
            assert!(is_precise(precise), "{precise}");
        }
    }

    /// A delta that is resent across an upgrade must keep its time, or it counts twice.
    #[test]
    fn the_offsets_of_deltas_are_pinned() {
        let offset = |value| {
            let point = Point {
                time_unix_nano: SECOND_NANOS,
                start_time_unix_nano: 1,
                flags: 0,
                value,
                exemplars: Vec::new(),
            };
            hash_point(&point) % DELTA_OFFSETS
        };
        assert_eq!([PointValue::Int(2), PointValue::Double(0.5)].map(offset), [611_565, 298_276]);
    }
}
