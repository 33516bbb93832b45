//! Decodes and validates native histograms, which both versions encode alike. Buckets stay sparse, so memory is
//! proportional to the message, whatever its spans declare.

use oteld_columnar::model::metric::FLAG_NO_RECORDED_VALUE;
use oteld_columnar::model::{Point, PointValue, ResetHint, SparseBuckets, SparseHistogram};

use super::{DecodeError, Decoder, Reader, STALE_MARKER, empty_point, unix_nanos};
use crate::decode::rejects::Reason;

/// Schemas up to this one are reserved for finer resolutions. As in Prometheus, they are reduced to the finest in use.
const RESERVED_SCHEMA_MAX: i32 = 52;

/// Far beyond the bucket of the largest float, and small enough for arithmetic on indexes.
const INDEX_MAX: i64 = 1 << 30;

/// The positive or the negative buckets as sent.
#[derive(Default)]
struct WireBuckets {
    /// The offset and length of each run of buckets. An offset is relative to the end of the previous run.
    spans: Vec<(i32, u32)>,
    /// Integer histograms have the differences between counts, and float histograms the counts.
    deltas: Vec<i64>,
    counts: Vec<f64>,
}

/// Reads a `Histogram`. The inner error rejects only this sample.
pub(super) fn decode(
    decoder: &mut Decoder<'_>,
    mut reader: Reader<'_>,
) -> Result<Result<Point, Reason>, DecodeError> {
    let mut point = empty_point(0);
    let mut histogram = Box::<SparseHistogram>::default();
    let mut negative = WireBuckets::default();
    let mut positive = WireBuckets::default();
    let mut has_float_count = false;
    while let Some(key) = reader.key()? {
        // Fields 8 to 10 describe the negative buckets, and fields 11 to 13 the positive ones.
        let side = if key.number <= 10 { &mut negative } else { &mut positive };
        match key.number {
            1 => histogram.count = reader.varint(key)? as f64,
            2 => {
                histogram.count = reader.double(key)?;
                has_float_count = true;
            }
            3 => histogram.sum = reader.double(key)?,
            4 => histogram.schema = reader.sint32(key)?,
            5 => histogram.zero_threshold = reader.double(key)?,
            6 => histogram.zero_count = reader.varint(key)? as f64,
            7 => histogram.zero_count = reader.double(key)?,
            8 | 11 => decoder.push(&mut side.spans, span(reader.message(key)?)?)?,
            9 | 12 => reader.repeated_varint(key, |zigzag| {
                decoder.push(&mut side.deltas, (zigzag >> 1) as i64 ^ -((zigzag & 1) as i64))
            })?,
            10 | 13 => {
                reader.repeated_fixed64(key, |bits| decoder.push(&mut side.counts, f64::from_bits(bits)))?
            }
            14 => histogram.reset_hint = ResetHint::from_code(reader.varint(key)?).unwrap_or_default(),
            15 => point.time_unix_nano = unix_nanos(reader.varint(key)?),
            16 => reader.repeated_fixed64(key, |bits| {
                decoder.push(&mut histogram.custom_bounds, f64::from_bits(bits))
            })?,
            17 => point.start_time_unix_nano = unix_nanos(reader.varint(key)?),
            _ => reader.skip(key)?,
        }
    }

    // Fields can arrive in any order, so the buckets are expanded only now, after charging their memory.
    let bucket_bytes = size_of::<(i32, f64)>() * (negative.len() + positive.len());
    decoder.ticket.charge(size_of::<SparseHistogram>() + bucket_bytes)?;
    if histogram.sum.to_bits() == STALE_MARKER {
        // The marker keeps an empty value, so that the response counts it as a histogram.
        (point.flags, *histogram) = (FLAG_NO_RECORDED_VALUE, SparseHistogram::default());
    } else if let Err(reason) = set_buckets(&mut histogram, &negative, &positive) {
        return Ok(Err(reason));
    } else if !has_float_count && !count_matches_buckets(&histogram) {
        return Ok(Err(Reason::HistogramTotal));
    }
    Ok(Ok(Point { value: PointValue::NativeHistogram(histogram), ..point }))
}

fn span(mut reader: Reader<'_>) -> Result<(i32, u32), DecodeError> {
    let mut offset = 0;
    let mut length = 0;
    while let Some(key) = reader.key()? {
        match key.number {
            1 => offset = reader.sint32(key)?,
            2 => length = reader.uint32(key)?,
            _ => reader.skip(key)?,
        }
    }
    Ok((offset, length))
}

/// Completes a histogram, and checks the properties on which its evaluation relies.
fn set_buckets(
    histogram: &mut SparseHistogram,
    negative: &WireBuckets,
    positive: &WireBuckets,
) -> Result<(), Reason> {
    let schemas = SparseHistogram::EXPONENTIAL_SCHEMAS;
    let is_custom = histogram.schema == SparseHistogram::CUSTOM_SCHEMA;
    if !is_custom && !(*schemas.start()..=RESERVED_SCHEMA_MAX).contains(&histogram.schema) {
        return Err(Reason::HistogramSchema);
    }
    let counts =
        negative.counts.iter().chain(&positive.counts).chain([&histogram.count, &histogram.zero_count]);
    // An integer count is unsigned, so a negative one has become a number that no program reaches.
    if counts.copied().any(|count| !(0.0..i64::MAX as f64).contains(&count)) {
        return Err(Reason::NegativeCount);
    }
    let reduction = (histogram.schema - schemas.end()).max(0);
    histogram.schema -= reduction;
    histogram.negative = negative.expand(reduction)?;
    histogram.positive = positive.expand(reduction)?;
    let bounds = &histogram.custom_bounds;
    let has_valid_bounds = if is_custom {
        bounds.is_sorted_by(|lower, upper| lower < upper)
            && bounds.iter().all(|bound| *bound < f64::INFINITY)
            && histogram
                .positive
                .iter()
                .all(|(index, _)| (0..=bounds.len() as i64).contains(&i64::from(*index)))
            && histogram.negative.is_empty()
            && [histogram.zero_threshold, histogram.zero_count] == [0.0; 2]
    } else {
        bounds.is_empty() && histogram.zero_threshold >= 0.0
    };
    if has_valid_bounds { Ok(()) } else { Err(Reason::HistogramBounds) }
}

/// Checks an integer histogram as Prometheus does. Observations of NaN are in no bucket, and make the sum NaN.
fn count_matches_buckets(histogram: &SparseHistogram) -> bool {
    let buckets = histogram.negative.iter().chain(&histogram.positive);
    let total = histogram.zero_count + buckets.map(|(_, count)| count).sum::<f64>();
    // Larger counts were rounded.
    let is_exact = total.min(histogram.count) < (1_u64 << f64::MANTISSA_DIGITS) as f64;
    !is_exact || total == histogram.count || (total < histogram.count && histogram.sum.is_nan())
}

impl WireBuckets {
    fn len(&self) -> usize {
        self.deltas.len() + self.counts.len()
    }

    /// Returns the populated buckets, at a schema that is lower by `reduction`.
    fn expand(&self, reduction: i32) -> Result<SparseBuckets, Reason> {
        let declared: u64 = self.spans.iter().map(|(_, length)| u64::from(*length)).sum();
        if declared != self.len() as u64
            || self.spans.iter().skip(1).any(|(offset, _)| *offset < 0)
            || !(self.deltas.is_empty() || self.counts.is_empty())
        {
            return Err(Reason::HistogramSpans);
        }
        let mut end = 0;
        let mut total = 0_u64;
        let indexes = self.spans.iter().flat_map(|&(offset, length)| {
            end += i64::from(offset) + i64::from(length);
            end - i64::from(length)..end
        });
        let integers = self.deltas.iter().map(|delta| {
            total = total.checked_add_signed(*delta)?;
            Some(total as f64)
        });
        let mut buckets = SparseBuckets::with_capacity(self.len());
        for (index, count) in indexes.zip(integers.chain(self.counts.iter().copied().map(Some))) {
            let index = ((index - 1) >> reduction) + 1;
            let count = count.ok_or(Reason::HistogramCount)?;
            match buckets.last_mut() {
                _ if index.abs() > INDEX_MAX => return Err(Reason::HistogramSpans),
                _ if count == 0.0 => {}
                Some((last, sum)) if i64::from(*last) == index => *sum += count,
                _ => buckets.push((index as i32, count)),
            }
        }
        Ok(buckets)
    }
}
