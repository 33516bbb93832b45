//! Holds the histograms and summaries of a head in a compact form with random access. Batches store them as columns,
//! from which a single series is expensive to read.

use std::sync::Arc;

use indexmap::IndexMap;
use oteld_columnar::column::{FormatError, Reader, put_signed, put_varint};
use oteld_columnar::model::{
    ExponentialBuckets, ExponentialHistogram, Histogram, PointValue, Quantile, ResetHint, SparseHistogram,
    Summary,
};
use oteld_columnar::page::{Cell, PointProjection, ValueColumn};

const HISTOGRAM: u8 = 0;
const EXPONENTIAL_HISTOGRAM: u8 = 1;
const SUMMARY: u8 = 2;
const NATIVE_HISTOGRAM: u8 = 3;

/// A location has the index of an arena above this many bits, and an offset within that arena below them.
const OFFSET_BITS: u32 = 32;

/// Append-only arenas of values. Each series has its own, so that a scan reads memory sequentially. The encoding is never
/// stored or transmitted.
#[derive(Debug, Default)]
pub(super) struct Distributions {
    arenas: Vec<Vec<u8>>,
    /// The total capacity of the arenas.
    arena_bytes: usize,
    /// The value that is being added.
    encoded: Vec<u8>,
    /// The distinct lists of bucket bounds by their bits, and their total size in bytes.
    bounds: IndexMap<Box<[u64]>, Arc<[f64]>, foldhash::fast::RandomState>,
    bounds_bytes: usize,
    scratch: Vec<u64>,
}

impl Distributions {
    pub(super) fn memory_bytes(&self) -> usize {
        self.arena_bytes + size_of_val(&self.arenas[..]) + self.bounds_bytes
    }

    /// Appends a value and returns its location. `previous` is the location of another value of the same series.
    ///
    /// # Panics
    /// If the value is a scalar.
    pub(super) fn push(&mut self, value: &PointValue, previous: Option<u64>) -> u64 {
        self.encode(value);
        let has_room = |index: &usize| (self.arenas[*index].len() as u64) < 1 << OFFSET_BITS;
        let index = previous
            .map(|location| (location >> OFFSET_BITS) as usize)
            .filter(has_room)
            .unwrap_or_else(|| {
                self.arenas.push(Vec::new());
                self.arenas.len() - 1
            });
        let arena = &mut self.arenas[index];
        let offset = arena.len();
        let capacity = arena.capacity();
        if capacity - offset < self.encoded.len() {
            // Doubling would waste more memory.
            arena.reserve_exact(self.encoded.len() + offset / 4);
            self.arena_bytes += arena.capacity() - capacity;
        }
        arena.extend_from_slice(&self.encoded);
        (index as u64) << OFFSET_BITS | offset as u64
    }

    fn encode(&mut self, value: &PointValue) {
        self.encoded.clear();
        match value {
            PointValue::Histogram(histogram) => {
                let Histogram { count, sum, min, max, bucket_counts, explicit_bounds } = &**histogram;
                let bounds = self.intern_bounds(explicit_bounds);
                let out = &mut self.encoded;
                out.push(HISTOGRAM);
                put_totals(out, *count, [*sum, *min, *max]);
                put_counts(out, bucket_counts);
                put_varint(out, bounds as u64);
            }
            PointValue::ExponentialHistogram(histogram) => {
                let ExponentialHistogram {
                    count,
                    sum,
                    min,
                    max,
                    scale,
                    zero_count,
                    zero_threshold,
                    positive,
                    negative,
                } = &**histogram;
                let out = &mut self.encoded;
                out.push(EXPONENTIAL_HISTOGRAM);
                put_totals(out, *count, [*sum, *min, *max]);
                put_signed(out, (*scale).into());
                put_varint(out, *zero_count);
                out.extend(zero_threshold.to_le_bytes());
                for ExponentialBuckets { offset, bucket_counts } in [positive, negative] {
                    put_signed(out, (*offset).into());
                    put_counts(out, bucket_counts);
                }
            }
            PointValue::Summary(summary) => {
                let Summary { count, sum, quantiles } = &**summary;
                let out = &mut self.encoded;
                out.push(SUMMARY);
                put_varint(out, *count);
                out.extend(sum.to_le_bytes());
                put_varint(out, quantiles.len() as u64);
                out.extend(
                    quantiles.iter().flat_map(|one| [one.quantile, one.value]).flat_map(f64::to_le_bytes),
                );
            }
            PointValue::NativeHistogram(histogram) => self.encode_native(histogram),
            PointValue::None | PointValue::Int(_) | PointValue::Double(_) => {
                panic!("a scalar is not a distribution")
            }
        }
    }

    fn encode_native(&mut self, histogram: &SparseHistogram) {
        let bounds = self.intern_bounds(&histogram.custom_bounds);
        let out = &mut self.encoded;
        out.extend([NATIVE_HISTOGRAM, histogram.reset_hint as u8]);
        put_signed(out, histogram.schema.into());
        for number in [histogram.count, histogram.sum, histogram.zero_threshold, histogram.zero_count] {
            put_short_float(out, number);
        }
        for buckets in [&histogram.positive, &histogram.negative] {
            put_varint(out, buckets.len() as u64);
            for (index, count) in buckets {
                put_signed(out, (*index).into());
                put_short_float(out, *count);
            }
        }
        put_varint(out, bounds as u64);
    }

    fn intern_bounds(&mut self, bounds: &[f64]) -> usize {
        self.scratch.clear();
        self.scratch.extend(bounds.iter().map(|bound| bound.to_bits()));
        self.bounds.get_index_of(&self.scratch[..]).unwrap_or_else(|| {
            self.bounds_bytes += 4 * size_of::<Box<[u64]>>() + 2 * size_of_val(bounds);
            self.bounds.insert_full(self.scratch[..].into(), bounds.into()).0
        })
    }

    /// Stores the value at a location that [`Distributions::push`] returned in `values`, and returns its cell.
    #[inline]
    pub(super) fn get(&self, location: u64, projection: PointProjection, values: &mut ValueColumn) -> Cell {
        let arena = &self.arenas[(location >> OFFSET_BITS) as usize];
        let offset = location as u32;
        let reader = &mut Reader::new(&arena[offset as usize..], "distribution");
        self.read(reader, projection, values).expect("`push` wrote the value")
    }

    #[inline]
    fn read(
        &self,
        reader: &mut Reader<'_>,
        projection: PointProjection,
        values: &mut ValueColumn,
    ) -> Result<Cell, FormatError> {
        let value = match reader.byte()? {
            HISTOGRAM => {
                let histograms = &mut values.histograms;
                histograms.counts.push(reader.varint()?);
                if projection >= PointProjection::Sum {
                    let [sum, min, max] = read_optionals(reader)?;
                    histograms.sums.push(sum);
                    if projection >= PointProjection::Values {
                        histograms.mins.push(min);
                        histograms.maxs.push(max);
                    }
                }
                if projection >= PointProjection::Buckets {
                    read_counts(reader, &mut histograms.bucket_counts)?;
                    histograms.finish_buckets(&self.bounds[reader.varint()? as usize]);
                }
                return Ok(Cell::Histogram(histograms.counts.len() - 1));
            }
            EXPONENTIAL_HISTOGRAM => {
                let count = reader.varint()?;
                let [sum, min, max] = read_optionals(reader)?;
                let scale = reader.signed()? as i32;
                let zero_count = reader.varint()?;
                let zero_threshold = read_float(reader)?;
                let mut buckets = || {
                    let offset = reader.signed()? as i32;
                    let mut bucket_counts = Vec::new();
                    read_counts(reader, &mut bucket_counts)
                        .map(|()| ExponentialBuckets { offset, bucket_counts })
                };
                let positive = buckets()?;
                let negative = buckets()?;
                let histogram = ExponentialHistogram {
                    count,
                    sum,
                    min,
                    max,
                    scale,
                    zero_count,
                    zero_threshold,
                    positive,
                    negative,
                };
                PointValue::ExponentialHistogram(Box::new(histogram))
            }
            NATIVE_HISTOGRAM => PointValue::NativeHistogram(Box::new(self.read_native(reader)?)),
            _ => {
                let count = reader.varint()?;
                let sum = read_float(reader)?;
                let len = reader.varint()?;
                let quantile = |_| Ok(Quantile { quantile: read_float(reader)?, value: read_float(reader)? });
                let quantiles = (0..len).map(quantile).collect::<Result<_, FormatError>>()?;
                PointValue::Summary(Box::new(Summary { count, sum, quantiles }))
            }
        };
        Ok(values.add_boxed(value))
    }

    #[inline(never)]
    fn read_native(&self, reader: &mut Reader<'_>) -> Result<SparseHistogram, FormatError> {
        let buckets = |reader: &mut Reader<'_>| {
            let len = reader.varint()? as usize;
            let mut buckets = Vec::with_capacity(len);
            for _ in 0..len {
                buckets.push((reader.signed()? as i32, read_short_float(reader)?));
            }
            Ok::<_, FormatError>(buckets)
        };
        Ok(SparseHistogram {
            reset_hint: ResetHint::from_code(reader.byte()?.into()).ok_or_else(|| reader.invalid())?,
            schema: reader.signed()? as i32,
            count: read_short_float(reader)?,
            sum: read_short_float(reader)?,
            zero_threshold: read_short_float(reader)?,
            zero_count: read_short_float(reader)?,
            positive: buckets(reader)?,
            negative: buckets(reader)?,
            custom_bounds: self.bounds[reader.varint()? as usize].to_vec(),
        })
    }
}

/// Appends a float as a varint of its reversed bits, which is short for whole numbers.
fn put_short_float(out: &mut Vec<u8>, number: f64) {
    put_varint(out, number.to_bits().reverse_bits());
}

fn read_short_float(reader: &mut Reader<'_>) -> Result<f64, FormatError> {
    reader.varint().map(|bits| f64::from_bits(bits.reverse_bits()))
}

fn put_totals(out: &mut Vec<u8>, count: u64, optional: [Option<f64>; 3]) {
    put_varint(out, count);
    for number in optional {
        out.push(number.is_some().into());
        out.extend(number.iter().flat_map(|number| number.to_le_bytes()));
    }
}

#[inline]
fn read_optionals(reader: &mut Reader<'_>) -> Result<[Option<f64>; 3], FormatError> {
    let mut optional = || (reader.byte()? == 1).then(|| read_float(reader)).transpose();
    Ok([optional()?, optional()?, optional()?])
}

fn read_float(reader: &mut Reader<'_>) -> Result<f64, FormatError> {
    reader.array().map(f64::from_le_bytes)
}

fn put_counts(out: &mut Vec<u8>, counts: &[u64]) {
    put_varint(out, counts.len() as u64);
    counts.iter().for_each(|count| put_varint(out, *count));
}

#[inline]
fn read_counts(reader: &mut Reader<'_>, counts: &mut Vec<u64>) -> Result<(), FormatError> {
    let len = reader.varint()? as usize;
    counts.reserve(len);
    (0..len).try_for_each(|_| reader.varint().map(|count| counts.push(count)))
}

#[cfg(test)]
mod tests {
    use oteld_columnar::column::canonical::row_bytes;
    use oteld_columnar::model::sample::Sample;
    use oteld_columnar::model::{RequestId, Rows, Signal, Tenant};
    use oteld_env::Random;

    use super::*;

    proptest::proptest! {
        #[test]
        fn every_field_of_a_distribution_round_trips(seed: u64) {
            let sample = Sample { tenant: Tenant::default(), time_unix_nano: 1..100, request: RequestId(1) };
            let Rows::Metrics(mut rows) = sample.rows(&Random::from_seed(seed), Signal::Metrics, 40) else { unreachable!() };
            rows.retain(|row| !matches!(row.point.value, PointValue::None | PointValue::Int(_) | PointValue::Double(_)));
            let mut arena = Distributions::default();
            let mut locations = Vec::new();
            for row in &rows {
                let previous = locations.len().checked_sub(3).map(|index| locations[index]);
                locations.push(arena.push(&row.point.value, previous));
            }
            for (mut row, location) in rows.into_iter().zip(locations) {
                let expected = row_bytes(&row);
                let mut values = ValueColumn::default();
                let cell = arena.get(location, PointProjection::All, &mut values);
                row.point.value = values.get(cell).into();
                proptest::prop_assert_eq!(row_bytes(&row), expected);
            }
        }
    }
}
