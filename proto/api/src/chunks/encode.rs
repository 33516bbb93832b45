//! Encodes chunks of floats and of float histograms.

use super::bits::{BitWriter, FloatWriter, Integers};
use super::{CUSTOM_SCHEMA, FLOAT_HISTOGRAM, GAUGE_FLAGS, STALE, XOR};
use crate::prompb::{Chunk, GAUGE_HINT, Histogram};

/// The size of Prometheus' own chunks. A reader decodes a chunk from its start to find a time.
pub const CHUNK_SAMPLES_MAX: usize = 120;

/// Encodes pairs of Unix milliseconds and a value, in ascending order of time.
pub fn float_chunks(samples: &[(i64, f64)]) -> impl Iterator<Item = Chunk> {
    samples.chunks(CHUNK_SAMPLES_MAX).map(float_chunk)
}

fn float_chunk(samples: &[(i64, f64)]) -> Chunk {
    let (first_ms, first_value) = samples[0];
    let mut bits = BitWriter::default();
    bits.fixed(samples.len() as u64, 16);
    bits.varint(first_ms);
    let mut times = Integers::new(first_ms);
    let mut values = FloatWriter::first(&mut bits, first_value.to_bits());
    for (index, (time_ms, value)) in samples.iter().enumerate().skip(1) {
        let change = times.change_to(*time_ms);
        if index == 1 {
            bits.uvarint(change as u64);
        } else {
            bits.varbit_ts(change);
        }
        values.advance(&mut bits, value.to_bits());
    }
    Chunk { first_ms, last_ms: times.value, encoding: XOR, data: bits.bytes.into() }
}

/// Encodes histograms in ascending order of time. They must have the float fields, not the integer ones.
pub fn histogram_chunks(histograms: &[Histogram]) -> impl Iterator<Item = Chunk> {
    histograms.chunk_by(may_share_chunk).flat_map(|run| run.chunks(CHUNK_SAMPLES_MAX)).map(histogram_chunk)
}

/// Returns whether two consecutive histograms can be in one chunk, which has only one layout.
fn may_share_chunk(previous: &Histogram, next: &Histogram) -> bool {
    let has_same_layout = previous.schema == next.schema
        && previous.zero_threshold == next.zero_threshold
        && previous.positive_spans == next.positive_spans
        && previous.negative_spans == next.negative_spans
        && previous.custom_bounds == next.custom_bounds
        && is_gauge(previous) == is_gauge(next);
    // Prometheus looks for a counter reset only at the start of a chunk.
    let has_no_reset = is_gauge(next) || counts(previous).zip(counts(next)).all(|(old, new)| old <= new);
    // A reader expects no buckets after a stale marker.
    has_same_layout && has_no_reset && previous.sum_bits != STALE && next.sum_bits != STALE
}

fn is_gauge(histogram: &Histogram) -> bool {
    histogram.reset_hint == GAUGE_HINT
}

fn totals(histogram: &Histogram) -> [f64; 2] {
    [histogram.count.unwrap_or(0.0), histogram.zero_count.unwrap_or(0.0)]
}

fn buckets(histogram: &Histogram) -> impl Iterator<Item = f64> {
    histogram.positive_counts.iter().chain(&histogram.negative_counts).copied()
}

fn counts(histogram: &Histogram) -> impl Iterator<Item = f64> {
    totals(histogram).into_iter().chain(buckets(histogram))
}

/// Returns the bits of the numbers that follow the time of a sample.
fn columns(histogram: &Histogram) -> impl Iterator<Item = u64> {
    let [count, zero_count] = totals(histogram).map(f64::to_bits);
    [count, zero_count, histogram.sum_bits].into_iter().chain(buckets(histogram).map(f64::to_bits))
}

fn histogram_chunk(histograms: &[Histogram]) -> Chunk {
    let first = &histograms[0];
    let mut bits = BitWriter::default();
    bits.fixed(histograms.len() as u64, 16);
    write_layout(&mut bits, first);
    bits.varbit_int(first.time_ms);
    let mut times = Integers::new(first.time_ms);
    let mut writers = Vec::from_iter(columns(first).map(|value| FloatWriter::first(&mut bits, value)));
    for histogram in &histograms[1..] {
        bits.varbit_int(times.change_to(histogram.time_ms));
        for (writer, value) in writers.iter_mut().zip(columns(histogram)) {
            writer.advance(&mut bits, value);
        }
    }
    Chunk {
        first_ms: first.time_ms,
        last_ms: times.value,
        encoding: FLOAT_HISTOGRAM,
        data: bits.bytes.into(),
    }
}

/// Writes the fields that all samples of a chunk share. Of the optional short forms of floats, it uses only that of zero.
fn write_layout(bits: &mut BitWriter, histogram: &Histogram) {
    // Without flags, the reader compares the counts with those of the previous chunk to detect a reset.
    bits.fixed(if is_gauge(histogram) { GAUGE_FLAGS << 6 } else { 0 }, 8);
    if histogram.zero_threshold == 0.0 {
        bits.fixed(0, 8);
    } else {
        bits.fixed(255, 8);
        bits.fixed(histogram.zero_threshold.to_bits(), 64);
    }
    bits.varbit_int(histogram.schema.into());
    for spans in [&histogram.positive_spans, &histogram.negative_spans] {
        bits.varbit_uint(spans.len() as u64);
        for span in spans {
            bits.varbit_uint(span.length.into());
            bits.varbit_int(span.offset.into());
        }
    }
    if histogram.schema == CUSTOM_SCHEMA {
        bits.varbit_uint(histogram.custom_bounds.len() as u64);
        for bound in &histogram.custom_bounds {
            bits.varbit_uint(0);
            bits.fixed(bound.to_bits(), 64);
        }
    }
}
