//! Encodes the rollup of one stored series for one day. `docs/format/rollup.md` specifies the bytes.

use std::sync::Arc;

use oteld_columnar::column::{
    Effort, FormatError, Reader, Selection, floats, integers, put_signed, put_varint,
};
use oteld_columnar::model::{Resolution, SparseHistogram};

use super::super::LeafSeries;
use super::super::model::writers::Writer;
use super::super::native::{BucketCounts, NativeHistogram};
use super::super::samples::Part;
use super::downsample::OMITTED_MIN;
use super::{Access, OmittedSamples};

const VERSION: u8 = 1;

/// The tag that ends the series of one lane.
const NEXT_LANE: u8 = 6;

/// The first byte of a sample that is not a histogram, and of a gauge histogram. That of other histograms is 1.
const NO_HISTOGRAM: u8 = 0;
const GAUGE_HISTOGRAM: u8 = 2;

/// The low bits of a sum of squared deviations that are not stored. The relative error is below 2^-32.
const DROPPED_BITS: u32 = 20;

/// The fields of a block that precede its series.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Header {
    /// The start of the time range that the block covers, in Unix milliseconds.
    pub start_ms: i64,
    /// The time of a stale marker that is the first point of the range. It ends the series of an earlier block.
    pub leading_marker_ms: Option<i64>,
}

/// The writers of one lane of a stored series, and the series that derive from their points. No series is empty.
pub(super) type Lane = (Vec<Writer>, Vec<(Part, LeafSeries)>);

/// Encodes the downsampled lanes of one stored series.
pub(super) fn encode(header: Header, lanes: &[Lane]) -> Vec<u8> {
    let mut out = vec![VERSION];
    put_signed(&mut out, header.start_ms);
    put_signed(&mut out, header.leading_marker_ms.map_or(-1, |time_ms| time_ms - header.start_ms));
    put_varint(&mut out, lanes.len() as u64);
    lanes.iter().for_each(|(writers, _)| put_writers(&mut out, header.start_ms, writers));
    for (index, (_, parts)) in lanes.iter().enumerate() {
        out.extend((index > 0).then_some(NEXT_LANE));
        put_parts(&mut out, header.start_ms, parts);
    }
    out
}

/// Each field is relative to the one before it in time, which keeps the writers of a series that often restarts small.
fn put_writers(out: &mut Vec<u8>, mut previous_ms: i64, writers: &[Writer]) {
    put_varint(out, writers.len() as u64);
    for Writer { start_unix_nano, first_ms, last_ms } in writers {
        put_signed(out, (*start_unix_nano as i64).wrapping_sub(previous_ms.wrapping_mul(1_000_000)));
        put_signed(out, first_ms - previous_ms);
        put_signed(out, last_ms - first_ms);
        previous_ms = *last_ms;
    }
}

fn read_writers(reader: &mut Reader<'_>, mut previous_ms: i64) -> Result<Vec<Writer>, FormatError> {
    let mut writers = Vec::new();
    for _ in 0..reader.length()? {
        let start_unix_nano = reader.signed()?.wrapping_add(previous_ms.wrapping_mul(1_000_000)) as u64;
        let first_ms = reader.signed()?.wrapping_add(previous_ms);
        previous_ms = reader.signed()?.wrapping_add(first_ms);
        writers.push(Writer { start_unix_nano, first_ms, last_ms: previous_ms });
    }
    Ok(writers)
}

fn put_parts(out: &mut Vec<u8>, start_ms: i64, parts: &[(Part, LeafSeries)]) {
    let mut body = Vec::new();
    for (part, series) in parts {
        let (tag, bits) = match *part {
            Part::Value => (0, None),
            Part::Count => (1, None),
            Part::Sum => (2, None),
            Part::Native => (3, None),
            Part::Bucket { upper_bound } => (4, Some(upper_bound)),
            Part::Quantile { quantile } => (5, Some(quantile)),
        };
        out.push(tag);
        out.extend(bits.into_iter().flat_map(u64::to_le_bytes));
        body.clear();
        encode_series(&mut body, start_ms, series);
        put_varint(out, body.len() as u64);
        out.extend_from_slice(&body);
    }
}

/// Reads the series of a block one at a time.
pub(super) struct BlockReader<'a> {
    pub header: Header,
    /// The writers of each lane.
    pub lanes: Vec<Vec<Writer>>,
    /// The lane of the series that was read last; an index into `lanes`.
    pub lane: usize,
    reader: Reader<'a>,
}

impl<'a> BlockReader<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Result<Self, FormatError> {
        let mut reader = Reader::new(bytes, "rollup block");
        if reader.byte()? != VERSION {
            return Err(reader.invalid());
        }
        let start_ms = reader.signed()?;
        let marker_ms = reader.signed()?;
        let leading_marker_ms = (marker_ms >= 0).then(|| start_ms.wrapping_add(marker_ms));
        let lanes =
            (0..reader.length()?).map(|_| read_writers(&mut reader, start_ms)).collect::<Result<_, _>>()?;
        Ok(BlockReader { header: Header { start_ms, leading_marker_ms }, lanes, lane: 0, reader })
    }

    /// Returns the next series, still encoded.
    pub(super) fn next(&mut self) -> Result<Option<(Part, EncodedSeries<'a>)>, FormatError> {
        let reader = &mut self.reader;
        let tag = loop {
            if reader.remaining() == 0 {
                return Ok(None);
            }
            match reader.byte()? {
                NEXT_LANE => self.lane += 1,
                tag => break tag,
            }
        };
        let part = match tag {
            _ if self.lane >= self.lanes.len() => return Err(reader.invalid()),
            0 => Part::Value,
            1 => Part::Count,
            2 => Part::Sum,
            3 => Part::Native,
            4 => Part::Bucket { upper_bound: reader.u64()? },
            5 => Part::Quantile { quantile: reader.u64()? },
            _ => return Err(reader.invalid()),
        };
        let len = reader.length()?;
        Ok(Some((part, EncodedSeries { reader: reader.part(len)?, start_ms: self.header.start_ms })))
    }
}

/// A lossless mapping between the values of a series and integers whose differences are small.
#[derive(Clone, Copy)]
struct Scale(u8);

impl Scale {
    /// Multiplying by a power of ten yields no integers, so the bit patterns are used.
    const BITS: Scale = Scale(255);
    const POWERS: [f64; 7] = [1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6];

    fn of(values: impl Iterator<Item = f64> + Clone) -> Scale {
        let is_lossless = |scale: &Scale| {
            values.clone().all(|value| scale.to_float(scale.to_integer(value)).to_bits() == value.to_bits())
        };
        (0..Scale::POWERS.len() as u8).map(Scale).find(is_lossless).unwrap_or(Scale::BITS)
    }

    fn to_integer(self, value: f64) -> i64 {
        Scale::POWERS
            .get(usize::from(self.0))
            .map_or(value.to_bits() as i64, |power| (value * power).round() as i64)
    }

    #[inline]
    fn to_float(self, integer: i64) -> f64 {
        match Scale::POWERS.get(usize::from(self.0)) {
            Some(power) => integer as f64 / power,
            None => f64::from_bits(integer as u64),
        }
    }
}

fn put_integers(out: &mut Vec<u8>, values: impl IntoIterator<Item = i64>) {
    integers::encode(out, Effort::Small, values);
}

fn put_floats(out: &mut Vec<u8>, values: impl IntoIterator<Item = f64>) {
    floats::encode(out, Effort::Small, values);
}

/// Encodes the differences between consecutive `values` as two columns, because those across omitted samples are larger.
/// `neighbours` has the index of each later neighbour. The first value is stored in full.
fn put_differences(out: &mut Vec<u8>, values: &[i64], neighbours: &[usize]) {
    let difference = |at: usize| values[at].wrapping_sub(values[at - 1]);
    put_signed(out, values[0]);
    put_integers(out, neighbours.iter().map(|at| difference(*at)));
    put_integers(out, (1..values.len()).filter(|at| neighbours.binary_search(at).is_err()).map(difference));
}

fn encode_series(out: &mut Vec<u8>, start_ms: i64, series: &LeafSeries) {
    let LeafSeries { times, values, births, omitted, .. } = series;
    // A summary is located by the index of the sample after it, so it needs no timestamp of its own.
    let neighbours: Vec<usize> =
        omitted.iter().map(|of| times.partition_point(|ms| *ms < of.before_ms)).collect();
    let extremes = omitted.iter().flat_map(|of| [of.min, of.max]).filter(|value| !value.is_nan());
    let scale = Scale::of(values.iter().copied().chain(extremes));
    let integers: Vec<i64> = values.iter().map(|value| scale.to_integer(*value)).collect();

    out.extend([scale.0, u8::from(!series.histograms.is_empty())]);
    [times.len(), omitted.len(), births.len()].into_iter().for_each(|len| put_varint(out, len as u64));
    put_integers(out, neighbours.iter().map(|at| *at as i64));
    put_differences(out, &Vec::from_iter(times.iter().map(|time_ms| time_ms - start_ms)), &neighbours);
    put_differences(out, &integers, &neighbours);
    put_integers(out, births.iter().map(|time_ms| time_ms - start_ms));
    series.histograms.iter().for_each(|histogram| put_histogram(out, histogram.as_deref()));
    put_integers(out, omitted.iter().map(|of| of.count.into()));
    put_integers(out, omitted.iter().map(|of| of.hidden_resets.into()));
    put_floats(out, omitted.iter().map(|of| of.hidden_increase));

    // Counter functions stop reading here.
    put_integers(out, omitted.iter().map(|of| i64::from(of.count) - i64::from(of.hidden_changes)));
    put_floats(out, omitted.iter().map(|of| of.sum));
    put_integers(out, omitted.iter().map(|of| (of.squared_deviations.to_bits() >> DROPPED_BITS) as i64));

    // Extremes are stored relative to the next sample, which keeps them small. Zero encodes an extreme that
    // does not exceed the neighbours.
    for extreme in [|of: &OmittedSamples| of.min, |of: &OmittedSamples| of.max] {
        let distance = |(of, at): (&OmittedSamples, &usize)| match extreme(of) {
            value if value.is_nan() => 0,
            value => scale.to_integer(value).wrapping_sub(integers[*at]),
        };
        put_integers(out, omitted.iter().zip(&neighbours).map(distance));
    }
    if !series.histograms.is_empty() {
        omitted.iter().for_each(|of| put_histogram(out, of.histogram_sum.as_deref()));
    }
}

fn put_histogram(out: &mut Vec<u8>, histogram: Option<&NativeHistogram>) {
    let Some(histogram) = histogram else { return out.push(NO_HISTOGRAM) };
    out.push(if histogram.is_gauge { GAUGE_HISTOGRAM } else { 1 });
    let NativeHistogram { schema, zero_threshold, zero_count, count, sum, positive, negative, .. } =
        histogram;
    put_signed(out, (*schema).into());
    out.extend([zero_threshold, sum].into_iter().flat_map(|value| value.to_le_bytes()));
    put_floats(out, [*zero_count, *count]);
    for buckets in [positive, negative] {
        put_varint(out, buckets.len() as u64);
        put_integers(out, buckets.indexes().map(i64::from));
        put_floats(out, buckets.counts());
    }
    if histogram.has_custom_buckets() {
        put_varint(out, histogram.custom_bounds.len() as u64);
        put_floats(out, histogram.custom_bounds.iter().copied());
    }
}

/// The fields of a series that precede its samples.
struct Layout {
    scale: Scale,
    has_histograms: bool,
    /// The numbers of kept samples and of births.
    samples: usize,
    births: usize,
    neighbours: Vec<i64>,
}

/// One series of a block.
#[derive(Clone)]
pub(super) struct EncodedSeries<'a> {
    reader: Reader<'a>,
    start_ms: i64,
}

impl EncodedSeries<'_> {
    /// Returns the sorted indexes of the samples that follow omitted ones.
    pub(super) fn neighbours(&self) -> Result<Vec<i64>, FormatError> {
        Ok(self.clone().layout()?.neighbours)
    }

    fn layout(&mut self) -> Result<Layout, FormatError> {
        let scale = Scale(self.reader.byte()?);
        let has_histograms = self.reader.byte()? != 0;
        let samples = self.reader.count()?;
        let summaries = self.reader.count()?;
        let births = self.reader.count()?;

        // Each summary lies between two samples. The indexing in `decode` relies on this check.
        let neighbours = self.integers(summaries)?;
        let is_inner = |at: &i64| (1..samples as i64).contains(at);
        if samples == 0 || !neighbours.iter().all(is_inner) || !neighbours.is_sorted_by(|a, b| a < b) {
            return Err(self.reader.invalid());
        }
        Ok(Layout { scale, has_histograms, samples, births, neighbours })
    }

    /// Decodes the series, without setting its `delta`. The summaries have only the fields that `access` reads, and
    /// [`Access::Latest`] reads no summaries.
    pub(super) fn decode(mut self, access: Access) -> Result<LeafSeries, FormatError> {
        let Layout { scale, has_histograms, samples, births, neighbours } = self.layout()?;
        let summaries = neighbours.len();
        let times = self.differences(self.start_ms, samples, &neighbours)?;
        let integers = self.differences(0, samples, &neighbours)?;
        let values = integers.iter().map(|integer| scale.to_float(*integer)).collect();
        let mut births = self.integers(births)?;
        births.iter_mut().for_each(|time_ms| *time_ms = time_ms.wrapping_add(self.start_ms));
        let histograms = (0..samples).take_while(|_| has_histograms).map(|_| self.histogram());
        let histograms = histograms.collect::<Result<_, _>>()?;
        if times[0] < 0 || !times.is_sorted_by(|a, b| a < b) {
            return Err(self.reader.invalid());
        }
        let series = LeafSeries { times, values, births, histograms, ..LeafSeries::default() };
        if access == Access::Latest {
            return Ok(series);
        }

        let times = &series.times;
        let counts = self.integers(summaries)?;
        let resets = self.integers(summaries)?;
        let increases = self.floats(summaries)?;
        let mut omitted = Vec::with_capacity(summaries);
        for (index, at) in neighbours.iter().map(|at| *at as usize).enumerate() {
            // Each omitted sample had its own millisecond in one bucket. This bounds the work of interpolation.
            let gap_ms = times[at] - times[at - 1];
            if gap_ms > Resolution::Hour.millis() || !(OMITTED_MIN as i64..gap_ms).contains(&counts[index]) {
                return Err(self.reader.invalid());
            }
            omitted.push(OmittedSamples {
                before_ms: times[at],
                count: counts[index] as u32,
                hidden_resets: resets[index] as u32,
                hidden_increase: increases[index],
                ..OmittedSamples::default()
            });
        }

        if access != Access::Counter {
            self.gauge_fields(&mut omitted, scale, |index| integers[neighbours[index] as usize])?;
            for of in omitted.iter_mut().take_while(|_| has_histograms) {
                of.histogram_sum = self.histogram()?;
            }
        }
        Ok(LeafSeries { omitted, ..series })
    }

    /// `neighbour` returns the scaled value of a summary's later neighbour.
    fn gauge_fields(
        &mut self,
        omitted: &mut [OmittedSamples],
        scale: Scale,
        neighbour: impl Fn(usize) -> i64,
    ) -> Result<(), FormatError> {
        let len = omitted.len();
        let unchanged = self.integers(len)?;
        let sums = self.floats(len)?;
        let squares = self.integers(len)?;
        let extremes = [self.integers(len)?, self.integers(len)?];
        for (index, of) in omitted.iter_mut().enumerate() {
            of.hidden_changes = of.count.wrapping_sub(unchanged[index] as u32);
            (of.sum, of.squared_deviations) =
                (sums[index], f64::from_bits((squares[index] as u64) << DROPPED_BITS));
            [of.min, of.max] = extremes.each_ref().map(|distances| match distances[index] {
                0 => f64::NAN,
                distance => scale.to_float(neighbour(index).wrapping_add(distance)),
            });
        }
        Ok(())
    }

    fn integers(&mut self, len: usize) -> Result<Vec<i64>, FormatError> {
        if len == 0 { Ok(Vec::new()) } else { integers::decode(&mut self.reader, &Selection::all(len)) }
    }

    fn floats(&mut self, len: usize) -> Result<Vec<f64>, FormatError> {
        floats::decode(&mut self.reader, &Selection::all(len))
    }

    /// Inverse of [`put_differences`]. Adds `origin` to each of the `len` values.
    fn differences(&mut self, origin: i64, len: usize, neighbours: &[i64]) -> Result<Vec<i64>, FormatError> {
        let first = origin.wrapping_add(self.reader.signed()?);
        let large = self.integers(neighbours.len())?;
        let small = self.integers(len - 1 - neighbours.len())?;
        let mut values = Vec::with_capacity(len);
        let mut small = small.into_iter();
        let mut value = first;
        let mut next = |difference: i64| {
            value = value.wrapping_add(difference);
            value
        };
        values.push(first);
        for (at, difference) in neighbours.iter().zip(large) {
            let adjacent = *at as usize - values.len();
            values.extend(small.by_ref().take(adjacent).map(&mut next));
            values.push(next(difference));
        }
        values.extend(small.map(next));
        Ok(values)
    }

    fn histogram(&mut self) -> Result<Option<Arc<NativeHistogram>>, FormatError> {
        let tag = self.reader.byte()?;
        if tag == NO_HISTOGRAM {
            return Ok(None);
        }
        let schema =
            i32::try_from(self.reader.signed()?).ok().filter(|schema| NativeHistogram::is_schema(*schema));
        let schema = schema.ok_or_else(|| self.reader.invalid())?;
        let zero_threshold = f64::from_bits(self.reader.u64()?);
        // Aligning two histograms widens their zero buckets until the thresholds are equal, which NaN never is.
        if zero_threshold.is_nan() {
            return Err(self.reader.invalid());
        }
        let sum = f64::from_bits(self.reader.u64()?);
        let counts = self.floats(2)?;
        let zero_count = counts[0];
        let count = counts[1];
        let positive = self.buckets()?;
        let negative = self.buckets()?;
        let custom_bounds = match schema {
            SparseHistogram::CUSTOM_SCHEMA => self.reader.count().and_then(|len| self.floats(len))?,
            _ => Vec::new(),
        };
        Ok(Some(Arc::new(NativeHistogram {
            schema,
            zero_threshold,
            zero_count,
            count,
            sum,
            positive,
            negative,
            custom_bounds,
            is_gauge: tag == GAUGE_HISTOGRAM,
        })))
    }

    fn buckets(&mut self) -> Result<BucketCounts, FormatError> {
        let len = self.reader.count()?;
        let indexes = self.integers(len)?;
        if !indexes.iter().copied().all(NativeHistogram::is_index) {
            return Err(self.reader.invalid());
        }
        Ok(indexes.into_iter().map(|index| index as i32).zip(self.floats(len)?).collect())
    }
}

/// Decodes all series of a block, and adds up the native histograms of each. The entry point of the fuzz target.
///
/// # Errors
/// Fails if the block is corrupt.
#[cfg(any(test, fuzzing))]
pub fn check_block(bytes: &[u8]) -> Result<(), FormatError> {
    let mut reader = BlockReader::new(bytes)?;
    while let Some((_, encoded)) = reader.next()? {
        let series = encoded.decode(Access::Gauge)?;
        super::downsample::sum_of(series.histograms.iter().flatten().map(|histogram| &**histogram));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Encodes a series of two samples, `gap_ms` apart.
    fn block(gap_ms: i64, omitted: u32, histogram: Option<NativeHistogram>) -> Vec<u8> {
        let summary = OmittedSamples { before_ms: gap_ms, count: omitted, ..OmittedSamples::default() };
        let series = LeafSeries {
            times: vec![0, gap_ms],
            values: vec![1.0, 2.0],
            histograms: histogram.map_or(Vec::new(), |histogram| vec![Some(Arc::new(histogram)); 2]),
            omitted: vec![summary],
            ..LeafSeries::default()
        };
        encode(Header { start_ms: 0, leading_marker_ms: None }, &[(Vec::new(), vec![(Part::Value, series)])])
    }

    #[test]
    fn summary_longer_than_a_bucket_is_corrupt() {
        assert!(check_block(&block(3_600_000, 3_599_999, None)).is_ok());
        assert!(check_block(&block(1 << 31, i32::MAX as u32, None)).is_err());
    }

    #[test]
    fn histogram_that_would_hang_or_overflow_is_corrupt() {
        let check = |zero_threshold, index| {
            let positive = [(index, 1.0)].into();
            let histogram = NativeHistogram { zero_threshold, positive, ..NativeHistogram::default() };
            check_block(&block(1000, 4, Some(histogram)))
        };
        assert!(check(0.5, i32::MAX / 2 + 1).is_ok() && check(0.5, -(i32::MAX / 2)).is_ok());
        assert!(check(0.5, i32::MIN).is_err());
        assert!(check(f64::NAN, 1).is_err());
    }
}
