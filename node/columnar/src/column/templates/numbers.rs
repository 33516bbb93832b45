//! The values of one numeric variable of a template.
//!
//! Layout: the payload length times four plus the mode (varint), and the payload. Bit packing is best for random numbers.
//! Clocks, process ids and counters are far from random, and zstd exploits that only if their values are whole bytes.

use crate::column::integers::{self, BLOCK};
use crate::column::{Effort, FormatError, Reader, put_signed, put_varint};

/// An integer column.
const PACKED: u64 = 0;
/// The minimum (signed varint), and each value's distance from it (varints).
const OFFSETS: u64 = 1;
/// Each value's difference from the previous one, or from 0 (signed varints).
const DELTAS: u64 = 2;
const MODES: u64 = 4;

/// The entropy of fewer bytes says little about their compressed size.
const SAMPLE_BYTES_MIN: usize = 32;

pub(super) fn encode(out: &mut Vec<u8>, effort: Effort, values: &[i64]) {
    let mut best = (PACKED, Vec::new());
    integers::encode(&mut best.1, Effort::Small, values.iter().copied());
    if effort == Effort::Compressed && values.iter().any(|value| *value != values[0]) {
        let mut best_bytes = best.1.len();
        for (mode, payload) in [(OFFSETS, offsets(values)), (DELTAS, deltas(values))] {
            let bytes = compressed_len(&payload);
            if bytes < best_bytes {
                (best, best_bytes) = ((mode, payload), bytes);
            }
        }
    }
    let (mode, payload) = best;
    put_varint(out, payload.len() as u64 * MODES + mode);
    out.extend(payload);
}

fn offsets(values: &[i64]) -> Vec<u8> {
    let min = values.iter().copied().min().unwrap_or_default();
    let mut out = Vec::with_capacity(2 * values.len());
    put_signed(&mut out, min);
    values.iter().for_each(|value| put_varint(&mut out, value.wrapping_sub(min) as u64));
    out
}

fn deltas(values: &[i64]) -> Vec<u8> {
    let mut out = Vec::with_capacity(2 * values.len());
    let mut previous = 0;
    values
        .iter()
        .for_each(|value| put_signed(&mut out, value.wrapping_sub(std::mem::replace(&mut previous, *value))));
    out
}

/// Estimates the size of `bytes` after entropy coding, with a margin because other variables share the code.
fn compressed_len(bytes: &[u8]) -> usize {
    if bytes.len() < SAMPLE_BYTES_MIN {
        return bytes.len();
    }
    let mut counts = [0_u32; 256];
    bytes.iter().for_each(|byte| counts[usize::from(*byte)] += 1);
    // Sixteen times the logarithm, interpolated between powers of two. Integers give the same result on every machine.
    let log = |count: usize| 16 * count.ilog2() as usize + ((16 * count) >> count.ilog2()) - 16;
    let cost = |count: usize| count * (log(bytes.len()) - log(count)) + 4 * 16;
    let bits: usize = counts.into_iter().filter(|count| *count > 0).map(|count| cost(count as usize)).sum();
    bits / (16 * 7)
}

/// Appends `count` values to `values`, or as many zeros unless `is_needed`.
pub(super) fn decode(
    reader: &mut Reader<'_>,
    count: usize,
    is_needed: bool,
    values: &mut Vec<i64>,
) -> Result<(), FormatError> {
    let header = reader.varint()?;
    let mut payload = reader.part(usize::try_from(header / MODES).unwrap_or(usize::MAX))?;
    let end = values.len() + count;
    match header % MODES {
        _ if !is_needed => {
            values.resize(end, 0);
            return Ok(());
        }
        PACKED => {
            while values.len() < end {
                integers::decode_block(&mut payload, BLOCK.min(end - values.len()), values)?;
            }
        }
        OFFSETS => {
            let min = payload.signed()?;
            for _ in 0..count {
                values.push(min.wrapping_add(payload.varint()? as i64));
            }
        }
        DELTAS => {
            let mut sum = 0_i64;
            for _ in 0..count {
                sum = sum.wrapping_add(payload.signed()?);
                values.push(sum);
            }
        }
        _ => return Err(payload.invalid()),
    }
    payload.finish()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn round_trip(values: &[i64]) -> u64 {
        let mut bytes = Vec::new();
        encode(&mut bytes, Effort::Compressed, values);
        let mut decoded = Vec::new();
        decode(&mut Reader::new(&bytes, "test"), values.len(), true, &mut decoded).unwrap();
        assert_eq!(decoded, values);
        u64::from(bytes[0]) % MODES
    }

    proptest! {
        #[test]
        fn any_values_round_trip(
            values in prop::collection::vec(prop_oneof![any::<i64>(), Just(i64::MIN), Just(7), 0..99_i64], 1..300),
        ) {
            round_trip(&values);
        }
    }

    #[test]
    fn the_mode_suits_the_values() {
        let random = |row: u64| (xxhash_rust::xxh3::xxh3_64(&row.to_le_bytes()) >> 16) as i64;
        let mode = |value: &dyn Fn(u64) -> i64| round_trip(&Vec::from_iter((0..1000).map(value)));
        assert_eq!(mode(&random), PACKED);
        assert_eq!(mode(&|row| random(row) % 256), PACKED);
        assert_eq!(mode(&|row| [200, 200, 200, 204, 304, 500][random(row) as usize % 6]), OFFSETS);
        assert_eq!(mode(&|row| random(row / 9) % 100_000), DELTAS);
    }
}
