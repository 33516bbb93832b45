//! The labels of a series in one allocation.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;

use oteld_query_foundation::vectorized::{TERMINATOR, compare_keys, key_fields};

use super::view::Labels;

/// An immutable label set that is ordered like [`Labels`]. It must be built in order of names, and has the form of a group key.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct SeriesLabels(Vec<u8>);

impl SeriesLabels {
    fn push(&mut self, text: &str) {
        self.0.reserve((text.len() + 1).max(32_usize.saturating_sub(self.0.len())));
        self.0.extend_from_slice(text.as_bytes());
        self.0.push(TERMINATOR);
    }

    /// Replaces the labels with those of a group key; `None` if it is malformed.
    pub(super) fn set(&mut self, key: &[u8]) -> Option<()> {
        let is_ascii = key.iter().fold(true, |is_ascii, byte| is_ascii & (byte.wrapping_add(1) <= 0x80));
        self.0.clear();
        self.0.extend_from_slice(key);
        (is_ascii || key_fields(key).all(|field| field.is_some())).then_some(())
    }

    /// Yields the names and values.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        let texts = self.0.split(|byte| *byte == TERMINATOR);
        let mut texts = texts.map(|text| str::from_utf8(text).expect("labels are strings"));
        std::iter::from_fn(move || texts.next().zip(texts.next()))
    }

    /// Returns the value of a label, or an empty string.
    pub(super) fn get(&self, name: &str) -> &str {
        self.iter().find(|(other, _)| *other == name).map_or("", |(_, value)| value)
    }

    /// Returns the labels that are among the sorted `names` if `is_listed`, and otherwise the rest.
    pub(super) fn project(&self, names: &[String], is_listed: bool) -> Self {
        if is_listed && names.is_empty() {
            return SeriesLabels::default();
        }
        self.iter()
            .filter(|(name, _)| names.binary_search_by_key(name, String::as_str).is_ok() == is_listed)
            .collect()
    }

    /// Returns a copy with the given labels set. An empty value removes a label.
    pub(super) fn with<'a>(&'a self, changes: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        let labels: BTreeMap<&str, &str> = self.iter().chain(changes).collect();
        labels.into_iter().filter(|(_, value)| !value.is_empty()).collect()
    }

    pub fn to_labels(&self) -> Labels {
        self.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    /// The memory size in bytes.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>() + self.0.capacity()
    }
}

impl<T: AsRef<str>> FromIterator<(T, T)> for SeriesLabels {
    fn from_iter<I: IntoIterator<Item = (T, T)>>(pairs: I) -> Self {
        let mut labels = SeriesLabels::default();
        pairs.into_iter().flat_map(<[T; 2]>::from).for_each(|text| labels.push(text.as_ref()));
        labels
    }
}

impl fmt::Debug for SeriesLabels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl Ord for SeriesLabels {
    fn cmp(&self, other: &Self) -> Ordering {
        compare_keys(&self.0, &other.0)
    }
}

impl PartialOrd for SeriesLabels {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn labels() -> impl Strategy<Value = Labels> {
        prop::collection::btree_map("a{1,2}", "[\0aé]{0,2}", 0..3)
    }

    proptest! {
        #[test]
        fn order_is_that_of_a_map(a in labels(), b in labels()) {
            let compact = SeriesLabels::from_iter(&a);
            prop_assert_eq!(compact.cmp(&b.iter().collect()), a.cmp(&b));
            let mut copy = SeriesLabels::default();
            prop_assert_eq!((copy.set(&compact.0), copy.to_labels()), (Some(()), a));
            prop_assert_eq!(copy.set(&[0xc3, TERMINATOR]), None);
        }
    }
}
