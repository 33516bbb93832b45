//! Decodes chunks of floats, of integer histograms and of float histograms.

use super::bits::{Bits, ChunkError, Column, Floats, Integers, OUT_OF_RANGE};
use super::{CUSTOM_SCHEMA, FLOAT_HISTOGRAM, GAUGE_FLAGS, HISTOGRAM, STALE, XOR};
use crate::prompb::{BucketSpan, GAUGE_HINT, Histogram, Sample, TimeSeries};

/// Receives the samples of a chunk in order. An error stops the decoder.
pub trait SampleSink {
    fn add_float(&mut self, time_ms: i64, value_bits: u64) -> Result<(), ChunkError>;
    fn add_histogram(&mut self, histogram: Histogram) -> Result<(), ChunkError>;
}

impl SampleSink for TimeSeries {
    fn add_float(&mut self, time_ms: i64, value_bits: u64) -> Result<(), ChunkError> {
        self.samples.push(Sample { value_bits: Some(value_bits), time_ms });
        Ok(())
    }

    fn add_histogram(&mut self, histogram: Histogram) -> Result<(), ChunkError> {
        self.histograms.push(histogram);
        Ok(())
    }
}

/// A function that adds the samples in the data of a chunk to a series.
pub type Decoder<S> = fn(&[u8], &mut S) -> Result<(), ChunkError>;

/// Returns the decoder for the encoding of a chunk; `None` if the encoding is unknown.
pub fn decoder<S: SampleSink>(encoding: i32) -> Option<Decoder<S>> {
    match encoding {
        XOR => Some(floats::<S>),
        HISTOGRAM => Some(histograms::<Integers, S>),
        FLOAT_HISTOGRAM => Some(histograms::<Floats, S>),
        _ => None,
    }
}

fn floats<S: SampleSink>(data: &[u8], series: &mut S) -> Result<(), ChunkError> {
    let bits = &mut Bits::new(data);
    let samples = bits.fixed(16)?;
    if samples == 0 {
        return Ok(());
    }
    let mut time_ms = Integers::new(bits.varint()?);
    let mut value = Floats::first(bits)?;
    series.add_float(time_ms.value, value.value_bits)?;
    for index in 1..samples {
        time_ms.add(if index == 1 { bits.uvarint()? as i64 } else { bits.varbit_ts()? });
        value.advance(bits)?;
        series.add_float(time_ms.value, value.value_bits)?;
    }
    Ok(())
}

/// The type of the counts in a histogram chunk.
trait Counts: Column {
    /// Reads the first total or zero count.
    fn first_total(bits: &mut Bits<'_>) -> Result<Self, ChunkError>;
    /// Sets the total, the zero count, and the positive and negative buckets.
    fn fill(histogram: &mut Histogram, totals: &[Self; 2], buckets: &[Vec<Self>; 2]);
}

impl Counts for Integers {
    fn first_total(bits: &mut Bits<'_>) -> Result<Self, ChunkError> {
        Ok(Integers::new(bits.varbit_uint()? as i64))
    }

    fn fill(histogram: &mut Histogram, totals: &[Self; 2], buckets: &[Vec<Self>; 2]) {
        [histogram.integer_count, histogram.integer_zero_count] =
            totals.each_ref().map(|total| Some(total.value as u64));
        [histogram.positive_deltas, histogram.negative_deltas] =
            buckets.each_ref().map(|side| side.iter().map(|bucket| bucket.value).collect());
    }
}

impl Counts for Floats {
    fn first_total(bits: &mut Bits<'_>) -> Result<Self, ChunkError> {
        Floats::first(bits)
    }

    fn fill(histogram: &mut Histogram, totals: &[Self; 2], buckets: &[Vec<Self>; 2]) {
        let value = |count: &Floats| f64::from_bits(count.value_bits);
        [histogram.count, histogram.zero_count] = totals.each_ref().map(|total| Some(value(total)));
        [histogram.positive_counts, histogram.negative_counts] =
            buckets.each_ref().map(|side| side.iter().map(value).collect());
    }
}

fn histograms<C: Counts, S: SampleSink>(data: &[u8], series: &mut S) -> Result<(), ChunkError> {
    let bits = &mut Bits::new(data);
    let samples = bits.fixed(16)?;
    if samples == 0 {
        return Ok(());
    }
    let layout = layout(bits)?;
    let mut time_ms = Integers::first(bits)?;
    let mut totals = [C::first_total(bits)?, C::first_total(bits)?];
    let mut sum = Floats::first(bits)?;
    let mut buckets =
        [first_buckets::<C>(bits, &layout.positive_spans)?, first_buckets(bits, &layout.negative_spans)?];
    for index in 0..samples {
        if index > 0 {
            time_ms.advance(bits)?;
            totals.iter_mut().try_for_each(|total| total.advance(bits))?;
            sum.advance(bits)?;
        }
        // A stale marker has no buckets.
        let mut histogram = Histogram::default();
        if sum.value_bits != STALE {
            if index > 0 {
                buckets.iter_mut().flatten().try_for_each(|bucket| bucket.advance(bits))?;
            }
            histogram = layout.clone();
            C::fill(&mut histogram, &totals, &buckets);
        }
        series.add_histogram(Histogram { time_ms: time_ms.value, sum_bits: sum.value_bits, ..histogram })?;
    }
    Ok(())
}

/// Reads the fields that all samples of a chunk share.
fn layout(bits: &mut Bits<'_>) -> Result<Histogram, ChunkError> {
    // The other hints depend on where the source has cut the chunk, and oteld detects resets from the counts.
    let reset_hint = if bits.fixed(8)? >> 6 == GAUGE_FLAGS { GAUGE_HINT } else { 0 };
    let zero_threshold = match bits.fixed(8)? {
        0 => 0.0,
        255 => f64::from_bits(bits.fixed(64)?),
        // 2^-243 to 2^10. The exponent of a double has the bias 1023.
        code => f64::from_bits((code + 1023 - 244) << 52),
    };
    let schema = narrow(bits.varbit_int()?)?;
    let positive_spans = list(bits, span)?;
    let negative_spans = list(bits, span)?;
    let custom_bounds = if schema == CUSTOM_SCHEMA { list(bits, custom_bound)? } else { Vec::new() };
    Ok(Histogram {
        reset_hint,
        zero_threshold,
        schema,
        positive_spans,
        negative_spans,
        custom_bounds,
        ..Histogram::default()
    })
}

fn span(bits: &mut Bits<'_>) -> Result<BucketSpan, ChunkError> {
    let length = narrow(bits.varbit_uint()?)?;
    Ok(BucketSpan { length, offset: narrow(bits.varbit_int()?)? })
}

fn custom_bound(bits: &mut Bits<'_>) -> Result<f64, ChunkError> {
    match bits.varbit_uint()? {
        0 => bits.fixed(64).map(f64::from_bits),
        thousandths => Ok((thousandths - 1) as f64 / 1000.0),
    }
}

fn first_buckets<C: Column>(bits: &mut Bits<'_>, spans: &[BucketSpan]) -> Result<Vec<C>, ChunkError> {
    repeat(spans.iter().map(|span| u64::from(span.length)).sum(), bits, C::first)
}

fn list<T>(
    bits: &mut Bits<'_>,
    item: fn(&mut Bits<'_>) -> Result<T, ChunkError>,
) -> Result<Vec<T>, ChunkError> {
    repeat(bits.varbit_uint()?, bits, item)
}

fn repeat<T>(
    count: u64,
    bits: &mut Bits<'_>,
    item: fn(&mut Bits<'_>) -> Result<T, ChunkError>,
) -> Result<Vec<T>, ChunkError> {
    // The finest schema has about half a million buckets for all doubles of one sign.
    const ITEMS_MAX: u64 = 1 << 20;
    if count > ITEMS_MAX {
        return Err(OUT_OF_RANGE);
    }
    (0..count).map(|_| item(bits)).collect()
}

fn narrow<T>(number: impl TryInto<T>) -> Result<T, ChunkError> {
    number.try_into().map_err(|_| OUT_OF_RANGE)
}
