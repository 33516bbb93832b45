//! Integer columns, in blocks of [`BLOCK`] values. The encoding is selected per block.
//!
//! A block is a mode byte followed by:
//! - 0, constant: the value (signed varint).
//! - 1, bit-packed: base (signed varint), bit width (byte), and the bit-packed offsets from the base.
//! - 2, bit-packed with exceptions: base, width, exception count (byte), the low bits of the offsets, then
//!   for each exception its position (byte) and its high bits (varint).
//! - 3, delta, and 4, delta with exceptions: the first value (signed varint), then the differences between
//!   consecutive values in mode 1 or 2.
//! - 5, scaled: an exponent `e` (byte), then a block of the values divided by 10^e. Timestamps are in
//!   nanoseconds, but many clocks have millisecond resolution.
//!
//! Bits are packed least significant first. Arithmetic wraps, so every signed or unsigned 64-bit value
//! round-trips. Exceptions work as in PFOR (Zukowski et al., "Super-Scalar RAM-CPU Cache Compression", 2006).

use super::bit_packing::{PADDING, WORD, packed_len, put_bits, unpack};
use super::{Effort, FormatError, Reader, Selection, put_signed, put_varint};

/// Number of values per block. The last block of a column may be shorter.
pub const BLOCK: usize = 128;

/// Returns whether `count` values can possibly fit in `bytes` bytes, given at least two bytes per block.
pub fn may_hold(bytes: u64, count: u64) -> bool {
    count.div_ceil(BLOCK as u64).saturating_mul(2) <= bytes
}

const CONSTANT: u8 = 0;
const PACKED: u8 = 1;
const PACKED_EXCEPTIONS: u8 = 2;
const DELTA: u8 = 3;
const DELTA_EXCEPTIONS: u8 = 4;
const SCALED: u8 = 5;
const EXPONENT_MAX: u8 = 18;

/// Encodes `values` as an integer column and appends it to `out`.
pub fn encode(out: &mut Vec<u8>, effort: Effort, values: impl IntoIterator<Item = i64>) {
    each_block(values, |block| encode_block(out, effort, block));
}

/// Appends a column of unsigned integers.
pub fn encode_u64(out: &mut Vec<u8>, effort: Effort, values: impl IntoIterator<Item = u64>) {
    encode(out, effort, values.into_iter().map(|value| value as i64));
}

/// Appends a column of timestamps, using scaled blocks at any effort.
pub fn encode_scaled(out: &mut Vec<u8>, effort: Effort, values: impl IntoIterator<Item = u64>) {
    each_block(values.into_iter().map(|value| value as i64), |block| put_block(out, effort, block, true));
}

/// Appends a column of dictionary codes, which are numbered by first occurrence. Their deltas are small only if a value
/// repeats the previous one or is new, so delta encoding is tried only for blocks in which that is the rule.
pub(super) fn encode_codes(out: &mut Vec<u8>, effort: Effort, codes: &[u32]) {
    each_block(codes.iter().map(|code| i64::from(*code)), |block| {
        let small_deltas = || block.windows(2).filter(|pair| matches!(pair[1] - pair[0], 0 | 1)).count();
        if effort == Effort::Fast || 2 * small_deltas() >= block.len() {
            encode_block(out, effort, block);
        } else {
            encode_unordered(out, effort, block);
        }
    });
}

/// Appends one block whose neighbouring values are unrelated, so that delta encoding need not be tried.
pub(crate) fn encode_unordered(out: &mut Vec<u8>, effort: Effort, values: &[i64]) {
    let (min, max) = range(values);
    if min == max {
        return encode_block(out, effort, values);
    }
    let plan = Plan::of(effort, values, min, bits(max.wrapping_sub(min) as u64));
    out.push(if plan.exceptions > 0 { PACKED_EXCEPTIONS } else { PACKED });
    plan.put(out, values, min);
}

fn each_block(values: impl IntoIterator<Item = i64>, mut visit: impl FnMut(&[i64])) {
    let mut block = [0; BLOCK];
    let mut values = values.into_iter();
    loop {
        let mut len = 0;
        for (slot, value) in block.iter_mut().zip(&mut values) {
            *slot = value;
            len += 1;
        }
        if len > 0 {
            visit(&block[..len]);
        }
        if len < BLOCK {
            return;
        }
    }
}

/// Reads the selected values of a column.
pub fn decode(reader: &mut Reader<'_>, selection: &Selection) -> Result<Vec<i64>, FormatError> {
    decode_runs(reader, selection, |values, run| {
        values.extend_from_slice(run);
        true
    })
}

/// Decodes the selected values in runs of at most one block. `take` appends each run to the result and
/// returns false if it contains an invalid value.
fn decode_runs<T: Copy>(
    reader: &mut Reader<'_>,
    selection: &Selection,
    take: impl Fn(&mut Vec<T>, &[i64]) -> bool,
) -> Result<Vec<T>, FormatError> {
    reader.check_count(selection.count() as u64)?;
    let mut values = Vec::with_capacity(selection.len());
    let mut decoded = Vec::with_capacity(BLOCK);
    let mut is_valid = true;
    for block in selection.blocks(BLOCK) {
        if block.is_unselected() {
            skip_block(reader, block.len)?;
            continue;
        }
        if reader.peek() == Some(CONSTANT) {
            reader.byte()?;
            is_valid &= take(&mut values, &[reader.signed()?]);
            if let Some(value) = values.last().copied() {
                let wanted: usize = block.selected().map(|run| run.len()).sum();
                values.resize(values.len() + wanted - 1, value);
            }
            continue;
        }
        decoded.clear();
        decode_block(reader, block.len, &mut decoded)?;
        block.selected().for_each(|run| is_valid &= take(&mut values, &decoded[run]));
    }
    if is_valid { Ok(values) } else { Err(reader.invalid()) }
}

/// Reads a column of unsigned integers.
pub fn decode_u64(reader: &mut Reader<'_>, selection: &Selection) -> Result<Vec<u64>, FormatError> {
    decode_runs(reader, selection, |values, run| {
        values.extend(run.iter().map(|value| *value as u64));
        true
    })
}

/// An integer type that decoded `i64` values can be narrowed to.
pub trait Narrow: Copy {
    const MIN: i64;
    const MAX: i64;

    /// Casts `value` to this type. The result is unspecified if `value` is out of range.
    fn truncate_from(value: i64) -> Self;
}

macro_rules! narrow {
    ($($type:ty: $min:expr, $max:expr;)*) => {
        $(impl Narrow for $type {
            const MIN: i64 = $min;
            const MAX: i64 = $max;

            fn truncate_from(value: i64) -> Self {
                value as $type
            }
        })*
    };
}
narrow! {
    u8: 0, u8::MAX as i64;
    u16: 0, u16::MAX as i64;
    u32: 0, u32::MAX as i64;
    i32: i32::MIN as i64, i32::MAX as i64;
    usize: 0, i64::MAX;
}

/// Decodes the selected values as `T`. Fails if a value does not fit.
pub fn decode_as<T: Narrow>(reader: &mut Reader<'_>, selection: &Selection) -> Result<Vec<T>, FormatError> {
    decode_between(reader, selection, T::MIN, T::MAX)
}

/// Decodes the selected values as indices. Fails if any is not below `limit`.
pub fn decode_indices(
    reader: &mut Reader<'_>,
    selection: &Selection,
    limit: usize,
) -> Result<Vec<usize>, FormatError> {
    match limit {
        0 if selection.is_empty() => decode_as(reader, selection),
        0 => Err(reader.invalid()),
        _ => decode_between(reader, selection, 0, limit as i64 - 1),
    }
}

/// Decodes the selected values and fails if one is outside `min..=max`. The range check is branch-free.
fn decode_between<T: Narrow>(
    reader: &mut Reader<'_>,
    selection: &Selection,
    min: i64,
    max: i64,
) -> Result<Vec<T>, FormatError> {
    decode_runs(reader, selection, |values, run| {
        values.extend(run.iter().map(|value| T::truncate_from(*value)));
        run.iter().fold(true, |fits, value| fits & (*value >= min) & (*value <= max))
    })
}

/// Decodes the per-row lengths of a list column. Returns the lengths of the selected rows, and a selection of
/// their elements among all rows' elements. Fails if the remaining input is too short for that many elements.
pub fn decode_counts(
    reader: &mut Reader<'_>,
    selection: &Selection,
) -> Result<(Vec<usize>, Selection), FormatError> {
    let counts: Vec<usize> = decode_as(reader, &Selection::all(selection.count()))?;
    let total = counts.iter().fold(0_u64, |sum, count| sum.saturating_add(*count as u64));
    reader.check_count(total)?;
    let items = selection.nested(counts.iter().copied());
    Ok((selection.take(counts), items))
}

pub(super) fn encode_block(out: &mut Vec<u8>, effort: Effort, values: &[i64]) {
    put_block(out, effort, values, effort == Effort::Compressed);
}

fn put_block(out: &mut Vec<u8>, effort: Effort, values: &[i64], may_scale: bool) {
    let (min, max) = range(values);
    if min == max {
        out.push(CONSTANT);
        put_signed(out, min);
        return;
    }
    if may_scale {
        let mut scaled = [0; BLOCK];
        let scaled = &mut scaled[..values.len()];
        let exponent = (scale::<9>(values, scaled).or_else(|| scale::<6>(values, scaled)))
            .or_else(|| scale::<3>(values, scaled));
        if let Some(exponent) = exponent {
            out.extend([SCALED, exponent]);
            return encode_varied(out, effort, scaled, range(scaled));
        }
    }
    encode_varied(out, effort, values, (min, max));
}

/// Fills `scaled` with the values divided by 10^`EXPONENT` and returns the exponent, if all are multiples. Dividing by
/// a constant is several times faster than by a variable.
fn scale<const EXPONENT: u8>(values: &[i64], scaled: &mut [i64]) -> Option<u8> {
    let power = const { 10_i64.pow(EXPONENT as u32) };
    let divide = |(value, scaled): (&i64, &mut i64)| {
        *scaled = value / power;
        *scaled * power == *value
    };
    values.iter().zip(scaled).all(divide).then_some(EXPONENT)
}

/// Appends a bit-packed or delta block (modes 1 to 4). Requires `min != max`.
fn encode_varied(out: &mut Vec<u8>, effort: Effort, values: &[i64], (min, max): (i64, i64)) {
    let widest = bits(max.wrapping_sub(min) as u64);

    // Fast encoding skips the size estimates and uses byte-aligned widths.
    if effort == Effort::Fast {
        out.push(PACKED);
        put_packed(out, values.iter().copied(), min, widest.next_multiple_of(8));
        return;
    }

    // Estimate frame-of-reference packing of both the values and their deltas, and write only the smaller.
    let plain = Plan::of(effort, values, min, widest);
    let mut deltas = [0; BLOCK];
    let deltas = &mut deltas[..values.len() - 1];
    for (delta, pair) in deltas.iter_mut().zip(values.windows(2)) {
        *delta = pair[1].wrapping_sub(pair[0]);
    }
    let (min_delta, max_delta) = range(deltas);
    let widest_delta = bits(max_delta.wrapping_sub(min_delta) as u64);
    let mut delta = Plan::of(effort, deltas, min_delta, widest_delta);
    let mut base = min_delta;

    // Timestamps jump back at series boundaries. A base above these deltas turns them into exceptions.
    let mut ordered = [0; BLOCK];
    let ordered = &mut ordered[..deltas.len()];
    ordered.copy_from_slice(deltas);
    let above = *ordered.select_nth_unstable(deltas.len() / 16).1;
    if above > min_delta {
        let plan = Plan::of(effort, deltas, above, u64::BITS);
        if plan.bytes < delta.bytes {
            (delta, base) = (plan, above);
        }
    }

    // Delta encoding spends up to ten bytes on the first value; five is a good enough estimate.
    if delta.bytes + 5 < plain.bytes {
        out.push(if delta.exceptions > 0 { DELTA_EXCEPTIONS } else { DELTA });
        put_signed(out, values[0]);
        delta.put(out, deltas, base);
    } else {
        out.push(if plain.exceptions > 0 { PACKED_EXCEPTIONS } else { PACKED });
        plain.put(out, values, min);
    }
}

/// Reads the exponent `e` of a block whose values were divided by 10^e, and returns 10^e. Fails if the block
/// is scaled twice.
fn read_power(reader: &mut Reader<'_>) -> Result<i64, FormatError> {
    let exponent = reader.byte()?;
    if exponent > EXPONENT_MAX || reader.peek() == Some(SCALED) {
        return Err(reader.invalid());
    }
    Ok(10_i64.pow(u32::from(exponent)))
}

pub(super) fn decode_block(
    reader: &mut Reader<'_>,
    len: usize,
    values: &mut Vec<i64>,
) -> Result<(), FormatError> {
    let mode = reader.byte()?;
    let start = values.len();
    match mode {
        SCALED => {
            let power = read_power(reader)?;
            decode_block(reader, len, values)?;
            values[start..].iter_mut().for_each(|value| *value = value.wrapping_mul(power));
        }
        CONSTANT => {
            let value = reader.signed()?;
            values.resize(start + len, value);
        }
        PACKED | PACKED_EXCEPTIONS => {
            values.resize(start + len, 0);
            read_packed(reader, mode == PACKED_EXCEPTIONS, &mut values[start..])?;
        }
        DELTA | DELTA_EXCEPTIONS => {
            let mut value = reader.signed()?;
            values.resize(start + len, value);
            let values = &mut values[start + 1..];
            read_packed(reader, mode == DELTA_EXCEPTIONS, values)?;
            for next in values {
                value = value.wrapping_add(*next);
                *next = value;
            }
        }
        _ => return Err(reader.invalid()),
    }
    Ok(())
}

/// If the next block is constant or has one byte per value, consumes it and returns its base and offsets.
pub(super) fn read_byte_block<'a>(reader: &mut Reader<'a>, len: usize) -> Option<(i64, &'a [u8])> {
    let mut rest = reader.clone();
    let block = match rest.byte().ok()? {
        CONSTANT => (rest.signed().ok()?, &[0; BLOCK][..len]),
        PACKED => {
            let base = rest.signed().ok()?;
            rest.byte().ok().filter(|width| *width == 8)?;
            (base, rest.take(len).ok()?)
        }
        _ => return None,
    };
    *reader = rest;
    Some(block)
}

/// Skips a block of `len` values without decoding it.
pub(super) fn skip_block(reader: &mut Reader<'_>, len: usize) -> Result<(), FormatError> {
    let mode = reader.byte()?;
    if mode == SCALED {
        read_power(reader)?;
        return skip_block(reader, len);
    }
    reader.signed()?;
    let offsets = match mode {
        CONSTANT => return Ok(()),
        PACKED | PACKED_EXCEPTIONS => len,
        DELTA | DELTA_EXCEPTIONS => {
            reader.signed()?;
            len - 1
        }
        _ => return Err(reader.invalid()),
    };
    let width = u32::from(reader.byte()?);
    let exceptions = if matches!(mode, PACKED_EXCEPTIONS | DELTA_EXCEPTIONS) { reader.byte()? } else { 0 };
    reader.take(packed_len(offsets, width))?;
    for _ in 0..exceptions {
        reader.byte()?;
        reader.varint()?;
    }
    Ok(())
}

fn range(values: &[i64]) -> (i64, i64) {
    let first = values.first().copied().unwrap_or_default();
    // Most blocks are constant, and this test is much cheaper than a minimum and a maximum.
    if values.last() == Some(&first) && values.iter().fold(0, |bits, value| bits | value ^ first) == 0 {
        return (first, first);
    }
    values.iter().fold((first, first), |(min, max), value| (min.min(*value), max.max(*value)))
}

fn bits(value: u64) -> u32 {
    u64::BITS - value.leading_zeros()
}

/// A candidate bit width for a block, with the resulting exception count and encoded size.
struct Plan {
    width: u32,
    exceptions: usize,
    bytes: usize,
}

impl Plan {
    /// Finds the bit width that minimizes the encoded size. `widest` is the width of the largest offset from
    /// `base`.
    fn of(effort: Effort, values: &[i64], base: i64, widest: u32) -> Self {
        let len = values.len();
        // zstd only finds repetitions in byte-aligned values.
        let step = if effort == Effort::Compressed { 8 } else { 1 };
        let widest = widest.next_multiple_of(step);
        // Consecutive values increment different counters, so that they do not wait for each other.
        let mut of_width = [[0_u8; 4]; 65];
        let width_of = |value: &i64| bits(value.wrapping_sub(base) as u64) as usize;
        let (groups, rest) = values.as_chunks::<4>();
        for group in groups {
            group.iter().enumerate().for_each(|(lane, value)| of_width[width_of(value)][lane] += 1);
        }
        rest.iter().for_each(|value| of_width[width_of(value)][0] += 1);

        let mut best = Plan { width: widest, exceptions: 0, bytes: packed_len(len, widest) };
        let mut exceptions = 0;
        for width in (0..widest).rev() {
            exceptions += usize::from(of_width[width as usize + 1].iter().sum::<u8>());
            if step > 1 && !width.is_multiple_of(8) {
                continue;
            }
            let exception_bytes = 1 + exceptions * (1 + ((widest - width) as usize).div_ceil(7));
            if exception_bytes >= best.bytes {
                break;
            }
            let bytes = packed_len(len, width) + exception_bytes;
            if bytes < best.bytes {
                best = Plan { width, exceptions, bytes };
            }
        }
        best
    }

    fn put(&self, out: &mut Vec<u8>, values: &[i64], base: i64) {
        if self.exceptions == 0 {
            return put_packed(out, values.iter().copied(), base, self.width);
        }
        put_signed(out, base);
        out.extend([self.width as u8, self.exceptions as u8]);
        let low = (1_u64 << self.width) - 1;
        put_bits(out, values.iter().map(|value| value.wrapping_sub(base) as u64 & low), self.width);
        for (position, value) in values.iter().enumerate() {
            let offset = value.wrapping_sub(base) as u64;
            if offset > low {
                out.push(position as u8);
                put_varint(out, offset >> self.width);
            }
        }
    }
}

fn put_packed(out: &mut Vec<u8>, values: impl Iterator<Item = i64>, base: i64, width: u32) {
    put_signed(out, base);
    out.push(width as u8);
    put_bits(out, values.map(|value| value.wrapping_sub(base) as u64), width);
}

/// Decodes the values of a bit-packed block, or the differences of a delta block.
fn read_packed(reader: &mut Reader<'_>, exceptions: bool, values: &mut [i64]) -> Result<(), FormatError> {
    let base = reader.signed()?;
    let width = u32::from(reader.byte()?);
    if width > u64::BITS {
        return Err(reader.invalid());
    }
    let exceptions = if exceptions { reader.byte()? } else { 0 };
    let rest = reader.rest();
    let packed = reader.take(packed_len(values.len(), width))?;
    if reader.remaining() >= PADDING {
        unpack(rest, width, base, values);
    } else {
        let mut padded = [0; BLOCK * WORD + PADDING];
        padded[..packed.len()].copy_from_slice(packed);
        unpack(&padded, width, base, values);
    }
    for _ in 0..exceptions {
        let position = usize::from(reader.byte()?);
        let high = reader.varint()?;
        if position >= values.len() || width + bits(high) > u64::BITS {
            return Err(reader.invalid());
        }
        // With a width of 64 there are no high bits, and `high` is 0.
        values[position] = values[position].wrapping_add(high.checked_shl(width).unwrap_or(0) as i64);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn encoded(effort: Effort, values: &[i64]) -> Vec<u8> {
        let mut out = Vec::new();
        encode(&mut out, effort, values.iter().copied());
        out
    }

    #[test]
    fn regular_timestamps_cost_under_a_byte_across_series() {
        let values: Vec<i64> =
            (0..4096).map(|n| 1_800_000_000_000_000_000 + (n % 150) * 15_000_000_000 + n / 150).collect();
        let bytes = encoded(Effort::Small, &values);
        assert!(bytes.len() < values.len() * 3 / 4, "{} bytes", bytes.len());
    }

    #[test]
    fn millisecond_timestamps_are_stored_as_ticks() {
        let values: Vec<i64> = (0..BLOCK as i64)
            .map(|n| 1_800_000_000_000_000_000 + (n * 15_000 + n * n % 7) * 1_000_000)
            .collect();
        let bytes = encoded(Effort::Compressed, &values);
        assert!(bytes.len() < values.len() + 16, "{} bytes", bytes.len());
    }

    proptest! {
        #[test]
        fn any_integers_round_trip(
            values in prop_oneof![
                proptest::collection::vec(any::<i64>(), 0..300),
                proptest::collection::vec(-5_i64..5, 0..300),
                proptest::collection::vec(prop_oneof![9 => 0_i64..9, 1 => any::<i64>()], 0..300),
                (0..19_u32).prop_flat_map(|exponent| proptest::collection::vec(
                    any::<i64>().prop_map(move |value| value / 10_i64.pow(exponent) * 10_i64.pow(exponent)), 0..300)),
            ],
            sorted: bool,
        ) {
            let mut values = values;
            if sorted {
                values.sort_unstable();
            }
            for effort in [Effort::Fast, Effort::Small, Effort::Compressed] {
                let bytes = encoded(effort, &values);
                let mut reader = Reader::new(&bytes, "integers");
                prop_assert_eq!(&decode(&mut reader, &Selection::all(values.len()))?, &values);
                reader.finish()?;
                let some = Selection::patchy(values.len());
                let mut reader = Reader::new(&bytes, "integers");
                prop_assert_eq!(&decode(&mut reader, &some)?, &some.take(values.clone()));
                reader.finish()?;
            }
        }

        #[test]
        fn integer_decoding_never_panics(bytes: Vec<u8>, count in 0_usize..1000) {
            let _ = decode(&mut Reader::new(&bytes, "integers"), &Selection::all(count));
            let _ = decode(&mut Reader::new(&bytes, "integers"), &Selection::patchy(count));
        }
    }
}
