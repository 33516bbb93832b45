//! A Bloom filter of the words in a metric's name, with which a scan skips most metrics without reading their names.

use xxhash_rust::xxh3::xxh3_64;

/// A set of runs of ASCII letters and digits. It may contain further ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NameWords(u64);

impl NameWords {
    pub const ALL: NameWords = NameWords(u64::MAX);

    pub fn of(name: &str) -> Self {
        NameWords::default().with(name)
    }

    /// Adds the words of `name`.
    #[must_use]
    pub fn with(self, name: &str) -> Self {
        let words =
            name.as_bytes().split(|byte| !byte.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
        NameWords(words.fold(self.0, |bits, word| bits | 1 << (xxh3_64(word) % 64)))
    }

    /// Returns false only if `other` has a word that this set lacks.
    #[inline]
    pub fn may_include(self, other: NameWords) -> bool {
        other.0 & !self.0 == 0
    }
}
