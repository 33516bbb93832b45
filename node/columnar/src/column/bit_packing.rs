//! Packs integers of a fixed bit width, least significant bit first.

use super::integers::BLOCK;

pub(super) fn packed_len(len: usize, width: u32) -> usize {
    (len * width as usize).div_ceil(8)
}

/// Appends at most one block of values.
#[inline]
pub(super) fn put_bits(out: &mut Vec<u8>, values: impl Iterator<Item = u64>, width: u32) {
    // Whole words are stored, and the next store overwrites their unused bytes.
    let mut packed = [0; (BLOCK + 1) * WORD];
    let mut len = 0;
    let mut store = |word: u64, bits: u32| {
        packed[len..len + WORD].copy_from_slice(&word.to_le_bytes());
        len += bits.div_ceil(8) as usize;
    };
    if width.is_multiple_of(8) {
        values.for_each(|value| store(value, width));
    } else {
        let mut pending = 0;
        let mut filled = 0;
        for value in values {
            pending |= value << filled;
            filled += width;
            if filled >= u64::BITS {
                store(pending, u64::BITS);
                filled -= u64::BITS;
                pending = value >> (width - filled);
            }
        }
        store(pending, filled);
    }
    out.extend_from_slice(&packed[..len]);
}

/// Size in bytes of the unaligned load that extracts one bit-packed value.
pub(super) const WORD: usize = size_of::<u64>();
/// Number of bytes that [`unpack`] may load past the last value.
pub(super) const PADDING: usize = 8 * WORD;

pub(super) fn unpack(padded: &[u8], width: u32, base: i64, values: &mut [i64]) {
    macro_rules! unpack_width {
        ($($width:literal)*) => {
            match width {
                0 => values.fill(base),
                $($width => unpack_groups(padded, $width, base, values),)*
                // A value this wide can span nine bytes.
                58..64 => unpack_wide(padded, width, base, values),
                width => unpack_groups(padded, width.min(57) as usize, base, values),
            }
        };
    }
    unpack_width!(1 2 3 4 5 6 7 8 9 10 11 12 16 24 32 40 48 64);
}

/// Unpacks values in groups of eight, which start at byte boundaries. If `width` is a constant, so are all
/// shifts.
#[inline(always)]
fn unpack_groups(padded: &[u8], width: usize, base: i64, values: &mut [i64]) {
    let value = |group: &[u8; PADDING], index: usize| {
        let bit = index * width;
        let word: [u8; WORD] = group[bit / 8..][..WORD].try_into().expect("a slice of that length");
        base.wrapping_add((u64::from_le_bytes(word) >> (bit % 8) & u64::MAX >> (64 - width)) as i64)
    };
    let group = |number: usize| padded[number * width..].first_chunk().expect("the input is padded");
    let (groups, rest) = values.as_chunks_mut::<8>();
    for (number, targets) in groups.iter_mut().enumerate() {
        let group = group(number);
        for (index, target) in targets.iter_mut().enumerate() {
            *target = value(group, index);
        }
    }
    for (index, target) in rest.iter_mut().enumerate() {
        *target = value(group(groups.len()), index);
    }
}

fn unpack_wide(packed: &[u8], width: u32, base: i64, values: &mut [i64]) {
    let mask = (1 << width) - 1;
    let mut pending = 0_u128;
    let mut filled = 0;
    let mut bytes = packed.iter();
    for value in values {
        while filled < width {
            let byte = bytes.next().copied().unwrap_or_default();
            pending |= u128::from(byte) << filled;
            filled += 8;
        }
        *value = base.wrapping_add((pending as u64 & mask) as i64);
        pending >>= width;
        filled -= width;
    }
}
