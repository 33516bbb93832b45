//! Tests that encoded chunks decode to their samples. The tests of `otelctl migrate` compare both directions with chunks
//! that Prometheus wrote.

use super::bits::{BitWriter, Bits};
use super::*;
use crate::prompb::{BucketSpan, Chunk, GAUGE_HINT, Histogram, TimeSeries};

const START_MS: i64 = 1_700_000_000_000;

fn decode_all(chunks: &[Chunk]) -> TimeSeries {
    let mut series = TimeSeries::default();
    for chunk in chunks {
        decoder::<TimeSeries>(chunk.encoding).unwrap()(&chunk.data, &mut series).unwrap();
    }
    series
}

#[test]
fn integers_round_trip_at_the_bounds_of_every_width() {
    let around_powers = (0..63).flat_map(|shift| [-1, 0, 1].map(|offset| (1_i64 << shift) + offset));
    for value in around_powers.flat_map(|value| [value, -value]).chain([i64::MIN, i64::MAX]) {
        let mut writer = BitWriter::default();
        writer.varbit_int(value);
        writer.varbit_ts(value);
        writer.varint(value);
        writer.varbit_uint(value as u64);
        let mut bits = Bits::new(&writer.bytes);
        assert_eq!([bits.varbit_int(), bits.varbit_ts(), bits.varint()], [Ok(value); 3]);
        assert_eq!(bits.varbit_uint(), Ok(value as u64));
    }
}

#[test]
fn floats_round_trip_bit_for_bit() {
    let special = [1.0, 1.0, -0.0, f64::INFINITY, f64::from_bits(STALE), f64::MIN_POSITIVE, 0.1, 0.3];
    // The differences of these bits have the smallest and the largest width.
    let extreme = [0, 1, u64::MAX - 1].map(f64::from_bits);
    let values = extreme.into_iter().chain(special).chain((0..230).map(|step| f64::from(step) * 1.5));
    let times =
        (0_i64..).map(|index| START_MS + index * 15_000 + index * index % 7 + index / 50 * 86_400_000);
    let samples = Vec::from_iter(times.zip(values));

    let chunks = Vec::from_iter(float_chunks(&samples));
    let bounds = Vec::from_iter(chunks.iter().map(|chunk| (chunk.first_ms, chunk.last_ms)));
    assert_eq!(
        bounds,
        [(0, 119), (120, 239), (240, 240)].map(|(first, last)| (samples[first].0, samples[last].0))
    );
    let decoded = decode_all(&chunks).samples.into_iter().map(|sample| (sample.time_ms, sample.value_bits));
    let expected = samples.iter().map(|(time_ms, value)| (*time_ms, Some(value.to_bits())));
    assert_eq!(Vec::from_iter(decoded), Vec::from_iter(expected));
}

fn exponential(buckets: [f64; 3]) -> Histogram {
    let count = buckets.iter().sum::<f64>() + 1.0;
    Histogram {
        count: Some(count),
        zero_count: Some(1.0),
        sum_bits: (count * -0.7).to_bits(),
        schema: 3,
        zero_threshold: 1e-9,
        positive_spans: vec![BucketSpan { offset: -2, length: 1 }, BucketSpan { offset: 300, length: 1 }],
        positive_counts: buckets[..2].to_vec(),
        negative_spans: vec![BucketSpan { offset: 4, length: 1 }],
        negative_counts: buckets[2..].to_vec(),
        ..Histogram::default()
    }
}

fn custom(last_bound: f64, count: f64) -> Histogram {
    Histogram {
        count: Some(count),
        zero_count: Some(0.0),
        schema: CUSTOM_SCHEMA,
        positive_spans: vec![BucketSpan { offset: 1, length: 1 }],
        positive_counts: vec![count],
        custom_bounds: vec![-1.0, 0.005, last_bound],
        ..Histogram::default()
    }
}

#[test]
fn histograms_round_trip_and_resets_and_layouts_start_chunks() {
    let gauge = |buckets| Histogram { reset_hint: GAUGE_HINT, ..exponential(buckets) };
    let runs = [
        vec![exponential([1.0, 2.0, 3.0]), exponential([1.0, 2.5, 3.0]), exponential([9.0, 4.0, 3.0])],
        // One bucket decreases, although the total rises.
        vec![exponential([50.0, 4.0, 2.0])],
        vec![gauge([60.0, 5.0, 5.0]), gauge([1.0, 1.0, 1.0])],
        vec![custom(1.0 / 3.0, 2.0), custom(1.0 / 3.0, 7.0)],
        vec![custom(10.0, 8.0)],
    ];
    let mut histograms = runs.concat();
    for (index, histogram) in (0_i64..).zip(&mut histograms) {
        histogram.time_ms = START_MS + index * index * 1000;
    }
    let chunks = Vec::from_iter(histogram_chunks(&histograms));
    let lengths = Vec::from_iter(chunks.chunks(1).map(|chunk| decode_all(chunk).histograms.len()));
    assert_eq!(lengths, runs.map(|run| run.len()));
    assert_eq!((chunks[0].first_ms, chunks[0].last_ms), (START_MS, START_MS + 4000));
    assert_eq!(format!("{:?}", decode_all(&chunks).histograms), format!("{histograms:?}"));
}
