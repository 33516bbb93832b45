//! The n-grams by which log bodies are indexed.
//!
//! Whether an n-gram is indexed depends only on its own bytes. Every n-gram of a substring is therefore an
//! n-gram of the whole text, even if the substring starts or ends inside a token. ASCII case is ignored.
//!
//! - A *word* n-gram is four letters. Non-ASCII bytes count as letters.
//! - An *identifier* n-gram is six letters, digits or `-._`, at least one of them a digit.

use super::FilterKind;

/// Texts are classified in blocks of this many bytes, one bit of a `u64` each.
const BLOCK: usize = 64;
/// Blocks overlap, so that every n-gram lies within one of them.
const STEP: usize = 56;

/// N-grams are reduced to fingerprints of this many bits, which a bitmap can deduplicate.
const FINGERPRINT_BITS: u32 = 22;

const LETTER: u8 = 0;
const DIGIT: u8 = 1;
const JOINER: u8 = 2;

/// Calls `word` and `identifier` with the fingerprint of each n-gram of `text`.
#[inline]
fn for_each(text: &[u8], mut word: impl FnMut(u32), mut identifier: impl FnMut(u32)) {
    for start in (0..text.len()).step_by(STEP) {
        let block = text[start..].first_chunk().copied().unwrap_or_else(|| {
            let mut padded = [0; BLOCK];
            padded[..text.len() - start].copy_from_slice(&text[start..]);
            padded
        });
        let mut classes = [0; BLOCK];
        for (class, byte) in classes.iter_mut().zip(block) {
            let is_letter = ((byte | 0x20).wrapping_sub(b'a') < 26) | (byte >= 0x80);
            let is_joiner = (byte.wrapping_sub(b'-') < 2) | (byte == b'_');
            *class = u8::from(is_letter) << LETTER
                | u8::from(byte.is_ascii_digit()) << DIGIT
                | u8::from(is_joiner) << JOINER;
        }
        let letters = bitmask(&classes, LETTER);
        let digits = bitmask(&classes, DIGIT);
        let joiners = bitmask(&classes, JOINER);
        emit(&block, runs(letters, 4), 4, &mut word);
        emit(&block, runs(letters | digits | joiners, 6) & !runs(!digits, 6), 6, &mut identifier);
    }
}

/// Collects bit `class` of every byte.
#[inline]
fn bitmask(classes: &[u8; BLOCK], class: u8) -> u64 {
    classes.as_chunks::<8>().0.iter().rfold(0, |mask, bytes| {
        let bits = u64::from_le_bytes(*bytes) >> class & 0x0101_0101_0101_0101;
        mask << 8 | bits.wrapping_mul(0x0102_0408_1020_4080) >> 56
    })
}

/// Returns the positions at which `len` consecutive set bits start.
#[inline]
fn runs(mask: u64, len: u32) -> u64 {
    (1..len).fold(mask, |starts, shift| starts & mask >> shift)
}

#[inline]
fn emit(block: &[u8; BLOCK], starts: u64, len: u32, visit: &mut impl FnMut(u32)) {
    let mut starts = starts & ((1 << STEP) - 1);
    while starts != 0 {
        let bytes =
            block[starts.trailing_zeros() as usize..].first_chunk().expect("blocks overlap by 8 bytes");
        let ngram = (u64::from_le_bytes(*bytes) | 0x2020_2020_2020) & ((1 << (8 * len)) - 1);
        visit((ngram.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (64 - FINGERPRINT_BITS)) as u32);
        starts &= starts - 1;
    }
}

/// Expands a fingerprint to a Bloom filter key.
fn hash(fingerprint: u32) -> u64 {
    let hash = u64::from(fingerprint + 1).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash ^ hash >> 29
}

/// Returns the filter keys that every text containing `needle` has, words first.
pub(crate) fn keys_of(needle: &str) -> Vec<(FilterKind, u64)> {
    let mut words = Vec::new();
    let mut identifiers = Vec::new();
    for_each(
        needle.as_bytes(),
        |ngram| words.push((FilterKind::Words, hash(ngram))),
        |ngram| identifiers.push((FilterKind::Identifiers, hash(ngram))),
    );
    words.extend(identifiers);
    words
}

/// Adds the n-grams of `text` to the two sets.
pub(super) fn add(text: &str, words: &mut NgramSet, identifiers: &mut NgramSet) {
    let mut add = |text: &str| {
        for_each(text.as_bytes(), |ngram| words.insert_common(ngram), |ngram| identifiers.insert(ngram))
    };
    add(text);
    // Case-insensitive patterns match the Kelvin sign as `k` and the long s as `s`.
    if !text.is_ascii() && text.contains(['\u{212a}', '\u{17f}']) {
        add(&text.replace('\u{212a}', "k").replace('\u{17f}', "s"));
    }
}

/// The distinct n-grams of one page.
#[derive(Debug)]
pub(super) struct NgramSet {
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
    fn insert(&mut self, fingerprint: u32) {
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

    /// Same as `insert`, but faster if most n-grams are already members.
    #[inline]
    fn insert_common(&mut self, fingerprint: u32) {
        if self.bitmap[fingerprint as usize / 64] & 1 << (fingerprint % 64) == 0 {
            self.insert(fingerprint);
        }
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
        let (mut words, mut identifiers) = Default::default();
        add(text, &mut words, &mut identifiers);
        keys_of(needle).into_iter().all(|(kind, key)| {
            if kind == FilterKind::Words { &words } else { &identifiers }.hashes().any(|hash| hash == key)
        })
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
    fn words_and_identifiers_have_keys() {
        assert_eq!(["abc de", "error", "10.0.0.1", "12345"].map(|text| keys_of(text).len()), [0, 2, 3, 0]);
        assert!(!has_all_keys("connection refused", "connection reset"));
        assert!(has_all_keys("di\u{17f}\u{212a} full", "disk"));
    }
}
