//! The label set of a Prometheus series or an alert, and the operators that match labels.

use std::cmp::Ordering;
use std::sync::Arc;

use oteld_env::cancellation_point;
use serde::{Deserialize, Serialize};

/// The label that holds a metric's name.
pub const METRIC_NAME: &str = "__name__";

/// The labels that describe the metric. An operation that changes the meaning of the values drops all of them.
pub const METADATA_LABELS: [&str; 3] = [METRIC_NAME, "__type__", "__unit__"];

/// Size of the two reference counts of an `Arc`.
const ARC_HEADER_BYTES: usize = 16;

/// Returns the heap size of one label's text.
pub fn label_bytes(name: &str, value: &str) -> usize {
    2 * ARC_HEADER_BYTES + name.len() + value.len()
}

/// Compares label sets for a sort, which takes long if they have a long common prefix.
pub fn cancellable_cmp<L: Ord>(a: &L, b: &L) -> Ordering {
    cancellation_point();
    a.cmp(b)
}

/// The labels of a series, sorted by name and with unique names. An empty value is equivalent to a missing
/// label.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Labels(Vec<(Arc<str>, Arc<str>)>);

impl Labels {
    /// Builds labels from pairs that are already sorted by name and have unique names.
    pub fn from_sorted(pairs: impl Iterator<Item = (Arc<str>, Arc<str>)>) -> Self {
        let labels = Labels(pairs.filter(|(_, value)| !value.is_empty()).collect());
        debug_assert!(labels.0.is_sorted_by(|a, b| a.0 < b.0), "labels are in order");
        labels
    }

    /// Returns the value of label `name`, or an empty string if it is missing.
    pub fn get(&self, name: &str) -> &str {
        match self.0.binary_search_by(|(key, _)| (**key).cmp(name)) {
            Ok(index) => &self.0[index].1,
            Err(_) => "",
        }
    }

    /// Sets `name`, or removes it when `value` is empty.
    pub fn set(&mut self, name: &str, value: &str) {
        match self.0.binary_search_by(|(key, _)| (**key).cmp(name)) {
            Ok(index) if value.is_empty() => drop(self.0.remove(index)),
            Ok(index) => self.0[index].1 = value.into(),
            Err(_) if value.is_empty() => {}
            Err(index) => self.0.insert(index, (name.into(), value.into())),
        }
    }

    /// Sets a label without copying its text. `value` must not be empty.
    pub fn insert(&mut self, name: Arc<str>, value: Arc<str>) {
        match self.0.binary_search_by(|(key, _)| key.cmp(&name)) {
            Ok(index) => self.0[index].1 = value,
            Err(index) => self.0.insert(index, (name, value)),
        }
    }

    /// Same as `self.set(name, source.get(name))`, but shares the text with `source`.
    pub fn copy_from(&mut self, source: &Labels, name: &str) {
        let find = |labels: &Labels| labels.0.binary_search_by(|(key, _)| (**key).cmp(name));
        match (find(self), find(source)) {
            (_, Err(_)) => self.set(name, ""),
            (Ok(to), Ok(from)) => self.0[to] = source.0[from].clone(),
            (Err(to), Ok(from)) => self.0.insert(to, source.0[from].clone()),
        }
    }

    /// Returns the heap size without the text, which clones share.
    pub fn shallow_bytes(&self) -> usize {
        self.0.capacity() * size_of::<(Arc<str>, Arc<str>)>()
    }

    /// Returns the heap size including all text.
    pub fn bytes(&self) -> usize {
        self.shallow_bytes() + self.iter().map(|(name, value)| label_bytes(name, value)).sum::<usize>()
    }

    /// Returns the size of the text, with each string divided among its owners.
    pub fn text_share_bytes(&self) -> usize {
        let share = |text: &Arc<str>| (ARC_HEADER_BYTES + text.len()) / Arc::strong_count(text);
        self.0.iter().map(|(name, value)| share(name) + share(value)).sum()
    }

    /// Returns a copy without the labels listed in `drop`.
    pub fn without<S: AsRef<str>>(&self, drop: &[S]) -> Labels {
        let keep = |name: &str| !drop.iter().any(|dropped| dropped.as_ref() == name);
        let mut pairs = Vec::with_capacity(self.0.len());
        pairs.extend(self.0.iter().filter(|(name, _)| keep(name)).cloned());
        Labels(pairs)
    }

    /// Returns a copy with only the labels listed in `keep`.
    pub fn only<S: AsRef<str>>(&self, keep: &[S]) -> Labels {
        let kept = |name: &str| keep.iter().any(|kept| kept.as_ref() == name);
        Labels(self.0.iter().filter(|(name, _)| kept(name)).cloned().collect())
    }

    /// Returns a copy without the metric name.
    pub fn without_name(&self) -> Labels {
        self.without(&[METRIC_NAME])
    }

    /// Returns a copy without the [`METADATA_LABELS`].
    pub fn without_metadata(&self) -> Labels {
        self.without(&METADATA_LABELS)
    }

    /// Iterates over (name, value) pairs in name order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (&**name, &**value))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl<N: Into<Arc<str>>, V: Into<Arc<str>>> FromIterator<(N, V)> for Labels {
    /// Collects labels. If a name repeats, the first non-empty value wins.
    fn from_iter<I: IntoIterator<Item = (N, V)>>(pairs: I) -> Self {
        let mut pairs: Vec<(Arc<str>, Arc<str>)> =
            pairs.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
        pairs.retain(|(_, value)| !value.is_empty());
        pairs.sort_by(|a, b| a.0.cmp(&b.0));
        pairs.dedup_by(|later, earlier| later.0 == earlier.0);
        Labels(pairs)
    }
}

impl std::fmt::Display for Labels {
    /// Writes a series as Prometheus does: `name{a="1", b="2"}`.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.get(METRIC_NAME))?;
        f.write_str("{")?;
        for (index, (name, value)) in self.iter().filter(|(name, _)| *name != METRIC_NAME).enumerate() {
            let comma = if index == 0 { "" } else { ", " };
            write!(f, "{comma}{name}={value:?}")?;
        }
        f.write_str("}")
    }
}

/// The operator of a label matcher in PromQL and LogQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MatchOp {
    Equal,
    NotEqual,
    /// `=~`: the regular expression must match the whole value.
    Regex,
    NotRegex,
}

impl MatchOp {
    /// Returns the operator as a query writes it.
    pub fn symbol(self) -> &'static str {
        match self {
            MatchOp::Equal => "=",
            MatchOp::NotEqual => "!=",
            MatchOp::Regex => "=~",
            MatchOp::NotRegex => "!~",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn setting_an_empty_value_removes_the_label() {
        let mut labels: Labels = [("b", "2"), ("a", "1")].into_iter().collect();
        assert_eq!(labels.to_string(), r#"{a="1", b="2"}"#);
        labels.set("a", "");
        labels.set("__name__", "up");
        assert_eq!(labels.to_string(), r#"up{b="2"}"#);
    }
}
