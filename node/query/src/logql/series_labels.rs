//! The labels of a series in one allocation. A metric query can have 100,000 series before `topk` keeps ten.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;

use oteld_env::cancellation_point;
use serde::de::{DeserializeSeed, Error, MapAccess, Visitor};
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::view::Labels;

/// Terminates each name and value. It cannot occur in UTF-8.
const TERMINATOR: u8 = 0xff;

/// An immutable label set that is ordered and serialized like [`Labels`]. It must be built in order of names.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct SeriesLabels(Vec<u8>);

impl SeriesLabels {
    fn push(&mut self, text: &str) {
        self.0.reserve((text.len() + 1).max(32_usize.saturating_sub(self.0.len())));
        self.0.extend_from_slice(text.as_bytes());
        self.0.push(TERMINATOR);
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
        // The terminator wraps to zero, so that a string sorts before its extensions.
        match self.0.iter().zip(&other.0).find(|(a, b)| a != b) {
            Some((a, b)) => a.wrapping_add(1).cmp(&b.wrapping_add(1)),
            None => self.0.len().cmp(&other.0.len()),
        }
    }
}

impl PartialOrd for SeriesLabels {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Serialize for SeriesLabels {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let texts = self.0.iter().filter(|byte| **byte == TERMINATOR).count();
        let mut map = serializer.serialize_map(Some(texts / 2))?;
        self.iter().try_for_each(|(name, value)| map.serialize_entry(name, value))?;
        map.end()
    }
}

impl<'de> Deserialize<'de> for SeriesLabels {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut labels = SeriesLabels::default();
        deserializer.deserialize_map(Appender(&mut labels))?;
        Ok(labels)
    }
}

/// Appends a string, or the strings of a map.
struct Appender<'a>(&'a mut SeriesLabels);

impl<'de> DeserializeSeed<'de> for Appender<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl<'de> Visitor<'de> for Appender<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("labels")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<(), E> {
        self.0.push(text);
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        cancellation_point();
        while map.next_key_seed(Appender(self.0))?.is_some() {
            map.next_value_seed(Appender(self.0))?;
        }
        Ok(())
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
        fn order_and_serialization_are_those_of_a_map(a in labels(), b in labels()) {
            let compact = SeriesLabels::from_iter(&a);
            let wire = rmp_serde::to_vec(&a).unwrap();
            prop_assert_eq!(compact.cmp(&b.iter().collect()), a.cmp(&b));
            prop_assert_eq!(&rmp_serde::to_vec(&compact).unwrap(), &wire);
            prop_assert_eq!(rmp_serde::from_slice::<SeriesLabels>(&wire).unwrap().to_labels(), a);
        }
    }
}
