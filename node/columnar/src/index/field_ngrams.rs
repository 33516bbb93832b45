//! The n-grams of a page's *fields*: all its strings other than the log bodies (`docs/design/storage.md`).
//!
//! Fields have fewer n-grams than bodies, to keep flushes cheap. A word has only those of four letters. An identifier has only
//! those at every fourth position, so a search tries each of the four alignments.

use foldhash::HashSet;

use super::ngrams::{self, NgramSet};
use crate::attributes::AttributeValues;

const STRIDE: usize = 4;
const EVERY_STRIDE: u64 = 0x1111_1111_1111_1111;

/// Short strings are joined into texts of this many bytes, because n-grams are extracted from whole blocks.
const PENDING_BYTES_MAX: usize = 16 << 10;

/// Adds strings to the sets of word and identifier n-grams.
pub(super) struct FieldNgrams<'a> {
    words: &'a mut NgramSet,
    identifiers: &'a mut NgramSet,
    /// The strings that are not in the sets yet, each followed by a space.
    pending: String,
}

impl<'a> FieldNgrams<'a> {
    /// Empties both sets.
    pub(super) fn new(words: &'a mut NgramSet, identifiers: &'a mut NgramSet) -> Self {
        words.clear();
        identifiers.clear();
        FieldNgrams { words, identifiers, pending: String::new() }
    }

    /// Adds a column that has few distinct strings, such as the names of spans.
    pub(super) fn add_names(&mut self, names: &[&str]) {
        let mut seen = HashSet::default();
        for name in names.iter().filter(|name| !name.is_empty() && seen.insert(**name)) {
            self.add_text(name);
        }
    }

    /// Adds the strings in attribute columns, at any depth.
    pub(super) fn add_attributes(&mut self, columns: &[AttributeValues<'_>]) {
        columns.iter().for_each(|column| column.for_each_string(&mut |text| self.add_text(text)));
    }

    #[inline]
    fn add_text(&mut self, text: &str) {
        self.pending.push_str(text);
        self.pending.push(' ');
        if self.pending.len() >= PENDING_BYTES_MAX {
            self.flush();
        }
    }

    /// Completes the sets.
    pub(super) fn flush(&mut self) {
        let text = ngrams::fold_letters(&self.pending);
        ngrams::for_each_long_word_ngram(text.as_bytes(), |ngram| self.words.insert(ngram));
        ngrams::for_each_identifier(text.as_bytes(), EVERY_STRIDE, |ngram| self.identifiers.insert(ngram));
        self.pending.clear();
    }
}

/// The keys that a page has in its filters if a field contains some text.
pub(super) struct FieldKeys {
    pub(super) words: Vec<u64>,
    /// The page has all keys of at least one of these lists.
    pub(super) identifiers: [Vec<u64>; STRIDE],
}

impl FieldKeys {
    pub(super) fn of(needle: &str) -> Self {
        let needle = ngrams::fold_letters(needle);
        let mut keys = FieldKeys { words: Vec::new(), identifiers: Default::default() };
        ngrams::for_each_long_word_ngram(needle.as_bytes(), |ngram| keys.words.push(ngrams::hash(ngram)));
        for (offset, keys) in keys.identifiers.iter_mut().enumerate() {
            let positions = EVERY_STRIDE << offset;
            ngrams::for_each_identifier(needle.as_bytes(), positions, |ngram| keys.push(ngrams::hash(ngram)));
        }
        keys
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn has_keys(texts: &[&str], needle: &str) -> bool {
        let (mut words, mut identifiers) = Default::default();
        let mut fields = FieldNgrams::new(&mut words, &mut identifiers);
        fields.add_names(texts);
        fields.flush();
        let has_all =
            |set: &NgramSet, keys: &[u64]| keys.iter().all(|key| set.hashes().any(|hash| hash == *key));
        let keys = FieldKeys::of(needle);
        has_all(&words, &keys.words) && keys.identifiers.iter().any(|keys| has_all(&identifiers, keys))
    }

    proptest! {
        #[test]
        fn a_text_has_the_keys_of_its_substrings(
            earlier_bytes in prop_oneof![0..100_usize, PENDING_BYTES_MAX - 100..PENDING_BYTES_MAX],
            before in "[a-fkX\u{212a}\u{17f}0-9 é._-]{0,130}",
            needle in "([a-fkX\u{212a}\u{17f}é]{0,9}[0-9 ._-]{0,3}){0,19}",
            after in "[a-fkX0-9 é._-]{0,70}",
        ) {
            let earlier = "x".repeat(earlier_bytes);
            let text = format!("{before}{needle}{after}");
            for needle in [needle.to_ascii_uppercase(), needle.replace('\u{212a}', "k"), needle] {
                prop_assert!(has_keys(&[&earlier, &text], &needle));
            }
        }
    }

    #[test]
    fn other_words_and_identifiers_are_absent() {
        let texts = ["refund of order-4711-0815", "declined"];
        assert!(!has_keys(&texts, "refuse") && !has_keys(&texts, "order-4712-0815"));
        assert!(!has_keys(&texts, "0815declined"), "strings do not run into each other");
    }
}
