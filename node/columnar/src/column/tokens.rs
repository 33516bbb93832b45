//! Finds the *variables* of a text: the runs of ASCII letters and digits that contain a digit. What lies between them is
//! mostly the constant text of a format string.

use std::ops::Range;

/// Texts are classified in blocks of this many bytes, one bit of a `u64` each.
pub(crate) const BLOCK: usize = 64;

const ALPHANUMERIC: u8 = 0;
const DIGIT: u8 = 1;
const LATE_LETTER: u8 = 2;

/// Calls `visit` with the byte range of each variable, and with whether it has only hexadecimal digits.
#[inline]
pub(crate) fn for_each_variable(text: &[u8], mut visit: impl FnMut(Range<usize>, bool)) {
    // The run that is open at the start of a block: its first byte, and whether it has a digit or a letter after `f`.
    let mut open_start = 0;
    let mut has_digit = false;
    let mut has_late_letter = false;
    for base in (0..=text.len()).step_by(BLOCK) {
        let classes = classify(&block_at(text, base), |byte| {
            let letter = (byte | 0x20).wrapping_sub(b'a');
            u8::from((letter < 26) | byte.is_ascii_digit()) << ALPHANUMERIC
                | u8::from(byte.is_ascii_digit()) << DIGIT
                | u8::from(letter.wrapping_sub(6) < 20) << LATE_LETTER
        });
        let runs = bitmask(&classes, ALPHANUMERIC);
        let mut ends = ends_of_runs(runs, bitmask(&classes, DIGIT), &mut has_digit);
        let late_ends = ends_of_runs(runs, bitmask(&classes, LATE_LETTER), &mut has_late_letter);
        let start_before = |gaps: u64| match gaps.checked_ilog2() {
            Some(gap) => base + gap as usize + 1,
            None => open_start,
        };
        while ends != 0 {
            let end = ends.trailing_zeros();
            visit(start_before(!runs & ((1 << end) - 1))..base + end as usize, late_ends >> end & 1 == 0);
            ends &= ends - 1;
        }
        open_start = start_before(!runs);
    }
}

/// Returns the bit after each run of `runs` that has a bit of `marks`: adding a mark to a run of ones carries into that
/// bit. `carry` stands for a marked run that continues from the previous block, and then for one that continues in the next.
#[inline]
fn ends_of_runs(runs: u64, marks: u64, carry: &mut bool) -> u64 {
    let sum = u128::from(runs) + u128::from(marks) + u128::from(*carry);
    *carry = sum >> BLOCK != 0;
    sum as u64 & !runs
}

/// Returns the block of `text` at `start`, padded with zeros.
#[inline]
pub(crate) fn block_at(text: &[u8], start: usize) -> [u8; BLOCK] {
    text[start..].first_chunk().copied().unwrap_or_else(|| {
        let mut padded = [0; BLOCK];
        padded[..text.len() - start].copy_from_slice(&text[start..]);
        padded
    })
}

/// Same as `block.map(class_of)`, which is vectorized only if the compiler happens to inline it.
#[inline(always)]
pub(crate) fn classify(block: &[u8; BLOCK], class_of: impl Fn(u8) -> u8) -> [u8; BLOCK] {
    let mut classes = [0; BLOCK];
    for index in 0..BLOCK {
        classes[index] = class_of(block[index]);
    }
    classes
}

/// Collects bit `class` of every byte.
#[inline]
pub(crate) fn bitmask(classes: &[u8; BLOCK], class: u8) -> u64 {
    classes.as_chunks::<8>().0.iter().rfold(0, |mask, bytes| {
        let bits = u64::from_le_bytes(*bytes) >> class & 0x0101_0101_0101_0101;
        mask << 8 | bits.wrapping_mul(0x0102_0408_1020_4080) >> 56
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn variables_are_the_runs_with_a_digit(text in "([afF]{0,70}|[09]{1,3}|[gZ]|[ é`@{/:]){0,12}") {
            let mut expected = Vec::new();
            let mut end = 0;
            for run in text.as_bytes().chunk_by(|a, b| a.is_ascii_alphanumeric() && b.is_ascii_alphanumeric()) {
                end += run.len();
                if run.iter().any(u8::is_ascii_digit) {
                    expected.push((end - run.len()..end, run.iter().all(u8::is_ascii_hexdigit)));
                }
            }
            let mut found = Vec::new();
            for_each_variable(text.as_bytes(), |range, is_hex| found.push((range, is_hex)));
            prop_assert_eq!(found, expected);
        }
    }
}
