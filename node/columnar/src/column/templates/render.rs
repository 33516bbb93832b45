//! Appends the pieces of a string. They are a few bytes long, so each is written as a block of constant size, which needs no
//! call to `memcpy`, and the excess is cut off.

use super::NUMBER;

/// The block size for text.
pub(super) const PADDING: usize = 32;

const ONES: u64 = 0x0101_0101_0101_0101;

/// Appends the first `len` bytes of `source`. That is fast if it has at least [`PADDING`] bytes.
#[inline(always)]
pub(super) fn text(source: &[u8], len: usize, out: &mut Vec<u8>) {
    match source.first_chunk::<PADDING>() {
        Some(block) if len <= PADDING => prefix(*block, len, out),
        _ => out.extend_from_slice(&source[..len]),
    }
}

#[inline(always)]
fn prefix<const N: usize>(block: [u8; N], len: usize, out: &mut Vec<u8>) {
    let end = out.len() + len;
    out.extend_from_slice(&block);
    out.truncate(end);
}

/// Appends the value of a numeric variable exactly as it was in the original string.
#[inline(always)]
pub(super) fn number(kind: u8, number: i64, out: &mut Vec<u8>) {
    let number = number as u64;
    if kind != NUMBER {
        let width = u32::from(kind - NUMBER);
        let aligned = number << (64 - 4 * width);
        let digits =
            u128::from(hex_digits((aligned >> 32) as u32)) << 64 | u128::from(hex_digits(aligned as u32));
        prefix(digits.to_be_bytes(), width as usize, out);
    } else if number < 100_000_000 {
        let digits = decimal_digits(number);
        let zeros = (digits | 1 << 56).trailing_zeros() / 8;
        prefix(((digits | (0x30 * ONES)) >> (8 * zeros)).to_le_bytes(), 8 - zeros as usize, out);
    } else {
        out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
    }
}

/// Returns the eight hexadecimal digits of `number` in ASCII, the first in the highest byte.
#[inline(always)]
fn hex_digits(number: u32) -> u64 {
    let halves = (u64::from(number) << 16 | u64::from(number)) & 0x0000_ffff_0000_ffff;
    let bytes = (halves << 8 | halves) & 0x00ff_00ff_00ff_00ff;
    let nibbles = (bytes << 4 | bytes) & (0x0f * ONES);
    let letters = (nibbles + 6 * ONES) >> 4 & ONES;
    nibbles + u64::from(b'0') * ONES + u64::from(b'a' - b'9' - 1) * letters
}

/// Returns the values of the eight decimal digits of `number`, the first in the lowest byte. Each step divides all lanes by a
/// power of ten, with a multiplication and a shift.
#[inline(always)]
fn decimal_digits(number: u64) -> u64 {
    let fours = (number / 10_000) | (number % 10_000) << 32;
    let hundreds = (fours * 10_486) >> 20 & 0x0000_007f_0000_007f;
    let twos = (fours - 100 * hundreds) << 16 | hundreds;
    let tens = (twos * 103) >> 10 & 0x000f_000f_000f_000f;
    (twos - 10 * tens) << 8 | tens
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn rendered(kind: u8, value: u64) -> String {
        let mut out = Vec::new();
        number(kind, value as i64, &mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn every_group_of_four_digits_is_rendered() {
        for value in (0..10_000).flat_map(|four| [four, four * 10_001]).chain([100_000_000]) {
            assert_eq!(rendered(NUMBER, value), value.to_string());
        }
    }

    proptest! {
        #[test]
        fn hexadecimal_numbers_keep_their_width(value: u64, width in 1..=16_u8) {
            prop_assert_eq!(rendered(NUMBER + width, value), &format!("{value:016x}")[usize::from(16 - width)..]);
        }
    }
}
