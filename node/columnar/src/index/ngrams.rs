//! The n-grams by which the Bloom filters index log bodies and other strings.
//!
//! Whether an n-gram of a body is indexed depends only on its own bytes. Every n-gram of a substring is therefore an
//! n-gram of the whole text, even if the substring starts or ends inside a token. ASCII case is ignored.
//!
//! - A *word* n-gram is three or four letters, not all of them hexadecimal digits. Non-ASCII bytes count as letters. Of a
//!   log body, only the words that the [text index](super::text) does not cover have them.
//! - An *identifier* n-gram is six letters, digits or `-._`, at least one of them a digit.

use std::borrow::Cow;

use memchr::memchr_iter;

use crate::column::tokens::{BLOCK, bitmask, block_at, classify};

/// Blocks overlap, so that every n-gram lies within one of them.
const STEP: usize = 56;

/// N-grams are reduced to fingerprints of this many bits, which a bitmap can deduplicate.
const FINGERPRINT_BITS: u32 = 22;

const IDENTIFIER_LEN: usize = 6;
const LONG_WORD_NGRAM_LEN: usize = 4;

const IN_IDENTIFIER: u8 = 0;
const DIGIT: u8 = 1;

const LETTER: u8 = 0;
const HEX_LETTER: u8 = 1;

/// Selects all positions of a block.
const EVERYWHERE: u64 = u64::MAX;

/// Calls `visit` with the fingerprint of each identifier n-gram of `text` that starts at one of `positions` in its block.
#[inline]
pub(super) fn for_each_identifier(text: &[u8], positions: u64, mut visit: impl FnMut(u32)) {
    for start in (0..text.len()).step_by(STEP) {
        let block: [u8; BLOCK] = block_at(text, start);
        let classes = classify(&block, |byte| {
            let is_letter = ((byte | 0x20).wrapping_sub(b'a') < 26) | (byte >= 0x80);
            let is_joiner = (byte.wrapping_sub(b'-') < 2) | (byte == b'_');
            u8::from(is_letter | is_joiner | byte.is_ascii_digit()) << IN_IDENTIFIER
                | u8::from(byte.is_ascii_digit()) << DIGIT
        });
        let starts = runs(bitmask(&classes, IN_IDENTIFIER), IDENTIFIER_LEN)
            & !runs(!bitmask(&classes, DIGIT), IDENTIFIER_LEN);
        visit_ngrams(&block, starts & positions, IDENTIFIER_LEN, &mut visit);
    }
}

/// Calls `visit` with the fingerprint of each word n-gram of four letters in `text`.
#[inline]
pub(super) fn for_each_long_word_ngram(text: &[u8], mut visit: impl FnMut(u32)) {
    for start in (0..text.len()).step_by(STEP) {
        let block: [u8; BLOCK] = block_at(text, start);
        let classes = classify(&block, |byte| {
            let letter = (byte | 0x20).wrapping_sub(b'a');
            u8::from((letter < 26) | (byte >= 0x80)) << LETTER | u8::from(letter < 6) << HEX_LETTER
        });
        let starts = runs(bitmask(&classes, LETTER), LONG_WORD_NGRAM_LEN)
            & !runs(bitmask(&classes, HEX_LETTER), LONG_WORD_NGRAM_LEN);
        visit_ngrams(&block, starts, LONG_WORD_NGRAM_LEN, &mut visit);
    }
}

/// Visits the n-grams of `len` bytes at `starts`, except those that the next block has too.
#[inline]
fn visit_ngrams(block: &[u8; BLOCK], mut starts: u64, len: usize, visit: &mut impl FnMut(u32)) {
    starts &= (1 << STEP) - 1;
    while starts != 0 {
        let bytes =
            block[starts.trailing_zeros() as usize..].first_chunk().expect("blocks overlap by 8 bytes");
        visit(fingerprint(u64::from_le_bytes(*bytes), len));
        starts &= starts - 1;
    }
}

/// Returns the positions at which `len` consecutive set bits start.
#[inline]
fn runs(mask: u64, len: usize) -> u64 {
    (1..len).fold(mask, |starts, shift| starts & mask >> shift)
}

/// Yields the fingerprints of the n-grams of `len` letters in a word.
fn word_ngrams(word: &[u8], len: usize) -> impl Iterator<Item = u32> {
    let ngrams = word.windows(len).filter(|ngram| !ngram.iter().all(u8::is_ascii_hexdigit));
    ngrams.map(move |ngram| {
        fingerprint(ngram.iter().rfold(0, |bytes, byte| bytes << 8 | u64::from(*byte)), len)
    })
}

/// Reduces the `len` low bytes of `bytes` to a fingerprint.
#[inline]
fn fingerprint(bytes: u64, len: usize) -> u32 {
    let ngram = (bytes | 0x2020_2020_2020) & ((1 << (8 * len)) - 1);
    (ngram.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (64 - FINGERPRINT_BITS)) as u32
}

/// Expands a fingerprint to a Bloom filter key.
pub(super) fn hash(fingerprint: u32) -> u64 {
    let hash = u64::from(fingerprint + 1).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash ^ hash >> 29
}

/// Returns the keys that every text containing `needle` has in the identifier filter.
pub(super) fn identifier_keys(needle: &str) -> Vec<u64> {
    let mut keys = Vec::new();
    for_each_identifier(needle.as_bytes(), EVERYWHERE, |ngram| keys.push(hash(ngram)));
    keys
}

/// Returns the keys that every word containing the letters `word` has in the word filter.
pub(super) fn word_keys(word: &[u8]) -> Vec<u64> {
    word_ngrams(word, word.len().clamp(3, 4)).map(hash).collect()
}

pub(super) fn add_word(word: &[u8], words: &mut NgramSet) {
    word_ngrams(word, 3).chain(word_ngrams(word, 4)).for_each(|ngram| words.insert(ngram));
}

pub(super) fn add_identifiers(text: &str, identifiers: &mut NgramSet) {
    let mut add =
        |text: &str| for_each_identifier(text.as_bytes(), EVERYWHERE, |ngram| identifiers.insert(ngram));
    add(text);
    if has_folding_letter(text) {
        add(&fold_letters(text));
    }
}

/// Replaces the [folding letters](has_folding_letter) of `text`.
#[inline]
pub(super) fn fold_letters(text: &str) -> Cow<'_, str> {
    if has_folding_letter(text) {
        text.replace('\u{212a}', "k").replace('\u{17f}', "s").into()
    } else {
        text.into()
    }
}

/// Returns false if decoding the escapes of a JSON or logfmt line can yield an identifier that the line does not have.
pub(super) fn has_literal_identifiers(line: &str) -> bool {
    let escaped = |backslash: usize| {
        let digits = line.get(backslash + 1..backslash + 6)?.strip_prefix('u')?;
        u8::from_str_radix(digits, 16).ok()
    };
    let mut escaped = memchr_iter(b'\\', line.as_bytes()).filter_map(escaped);
    !escaped.any(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
}

/// Returns whether `text` has the Kelvin sign or the long s, which case-insensitive patterns match as `k` and `s`.
#[inline]
pub(super) fn has_folding_letter(text: &str) -> bool {
    !text.is_ascii() && text.contains(['\u{212a}', '\u{17f}'])
}

/// The distinct n-grams of one page.
#[derive(Debug)]
pub(crate) struct NgramSet {
    bitmap: Vec<u64>,
    /// The members are the first `len` elements.
    members: Vec<u32>,
    len: usize,
}

impl Default for NgramSet {
    fn default() -> Self {
        NgramSet { bitmap: vec![0; 1 << (FINGERPRINT_BITS - 6)], members: Vec::new(), len: 0 }
    }
}

impl NgramSet {
    #[inline]
    pub(super) fn insert(&mut self, fingerprint: u32) {
        if self.len == self.members.len() {
            self.members.resize(2 * self.len + 1024, 0);
        }
        let word = &mut self.bitmap[fingerprint as usize / 64];
        let bit = 1 << (fingerprint % 64);
        // Branch-free, because it is unpredictable whether an n-gram is new.
        self.members[self.len] = fingerprint;
        self.len += usize::from(*word & bit == 0);
        *word |= bit;
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn hashes(&self) -> impl Iterator<Item = u64> {
        self.members[..self.len].iter().copied().map(hash)
    }

    pub(super) fn clear(&mut self) {
        if self.len < self.bitmap.len() / 8 {
            self.members[..self.len].iter().for_each(|member| self.bitmap[*member as usize / 64] = 0)
        } else {
            self.bitmap.fill(0)
        }
        self.len = 0;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn has_all_keys(text: &str, needle: &str) -> bool {
        let mut identifiers = NgramSet::default();
        add_identifiers(text, &mut identifiers);
        identifier_keys(needle).into_iter().all(|key| identifiers.hashes().any(|hash| hash == key))
    }

    proptest! {
        #[test]
        fn a_text_has_all_keys_of_its_substrings(
            before in "[a-fX0-9 é._-]{0,130}",
            needle in "[a-fX0-9 é._-]{0,130}",
            after in "[a-fX0-9 é._-]{0,70}",
        ) {
            let text = format!("{before}{needle}{after}");
            prop_assert!(has_all_keys(&text, &needle) && has_all_keys(&text, &needle.to_ascii_uppercase()));
        }
    }

    #[test]
    fn only_escapes_of_ascii_identifiers_hide_them() {
        let lines = [r"u\u00617", r"u\u+0617", r"a\u002db", r"\u003c\u00e9\u0161", r"C:\users\n\u006", r"\é"];
        assert_eq!(lines.map(has_literal_identifiers), [false, false, false, true, true, true]);
    }

    #[test]
    fn words_and_identifiers_have_keys() {
        assert_eq!(
            ["of", "get", "error", "added"].map(|word| word_keys(word.as_bytes()).len()),
            [0, 1, 2, 0]
        );
        assert_eq!(["error", "10.0.0.1", "12345"].map(|text| identifier_keys(text).len()), [0, 3, 0]);
        assert!(!has_all_keys("10.0.0.1", "10.0.0.2"));
        assert!(has_all_keys("di\u{17f}\u{212a}-17 full", "disk-17"));
    }
}
