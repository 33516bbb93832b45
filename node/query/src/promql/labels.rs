//! Label sets and the matchers that select them.

use std::sync::Arc;

use oteld_store::model::Metric;
use regex::Regex;
use serde::{Deserialize, Serialize};

use super::translate::{is_untyped_prometheus, normalize_name};
use crate::{QueryError, regexp};

/// The label that holds a metric's name.
pub const METRIC_NAME: &str = "__name__";

/// The labels that describe the metric. An operation that changes the meaning of the values drops all of them.
pub(crate) const METADATA_LABELS: [&str; 3] = [METRIC_NAME, "__type__", "__unit__"];

/// Size of the two reference counts of an `Arc`.
const ARC_HEADER_BYTES: usize = 16;

/// Returns the heap size of one label's text.
pub(crate) fn label_bytes(name: &str, value: &str) -> usize {
    2 * ARC_HEADER_BYTES + name.len() + value.len()
}

/// The labels of a series, sorted by name and with unique names. An empty value is equivalent to a missing
/// label.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Labels(Vec<(Arc<str>, Arc<str>)>);

impl Labels {
    /// Builds labels from pairs that are already sorted by name and have unique names.
    pub(crate) fn from_sorted(pairs: impl Iterator<Item = (Arc<str>, Arc<str>)>) -> Self {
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
    pub(crate) fn insert(&mut self, name: Arc<str>, value: Arc<str>) {
        match self.0.binary_search_by(|(key, _)| key.cmp(&name)) {
            Ok(index) => self.0[index].1 = value,
            Err(index) => self.0.insert(index, (name, value)),
        }
    }

    /// Same as `self.set(name, source.get(name))`, but shares the text with `source`.
    pub(crate) fn copy_from(&mut self, source: &Labels, name: &str) {
        let find = |labels: &Labels| labels.0.binary_search_by(|(key, _)| (**key).cmp(name));
        match (find(self), find(source)) {
            (_, Err(_)) => self.set(name, ""),
            (Ok(to), Ok(from)) => self.0[to] = source.0[from].clone(),
            (Err(to), Ok(from)) => self.0.insert(to, source.0[from].clone()),
        }
    }

    /// Returns the heap size without the text, which clones share.
    pub(crate) fn shallow_bytes(&self) -> usize {
        self.0.capacity() * size_of::<(Arc<str>, Arc<str>)>()
    }

    /// Returns the heap size including all text.
    pub(crate) fn bytes(&self) -> usize {
        self.shallow_bytes() + self.iter().map(|(name, value)| label_bytes(name, value)).sum::<usize>()
    }

    /// Returns the size of the text, with each string divided among its owners.
    pub(crate) fn text_share_bytes(&self) -> usize {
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
    pub(crate) fn without_metadata(&self) -> Labels {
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

/// Read access to a label set that need not be materialized.
pub(crate) trait LabelView {
    /// Passes the value of label `name` to `read`; an empty string if it is missing.
    fn with<T>(&self, name: &str, read: impl FnOnce(&str) -> T) -> T;

    /// Same as [`LabelView::with`], but falls back to the label to which `name` translates.
    fn with_either_name<T>(&self, name: &str, read: impl FnOnce(&str) -> T) -> T {
        match self.with(name, str::is_empty) {
            true => self.with(&normalize_name(name), read),
            false => self.with(name, read),
        }
    }

    /// Visits the labels in name order.
    fn each(&self, visit: impl FnMut(&str, &str));

    fn materialize(&self) -> Labels;
}

impl LabelView for Labels {
    fn with<T>(&self, name: &str, read: impl FnOnce(&str) -> T) -> T {
        read(self.get(name))
    }

    fn each(&self, mut visit: impl FnMut(&str, &str)) {
        self.iter().for_each(|(name, value)| visit(name, value));
    }

    fn materialize(&self) -> Labels {
        self.clone()
    }
}

/// The operator of a label matcher.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MatchOp {
    Equal,
    NotEqual,
    Regex,
    NotRegex,
}

impl MatchOp {
    pub(crate) fn symbol(self) -> &'static str {
        match self {
            MatchOp::Equal => "=",
            MatchOp::NotEqual => "!=",
            MatchOp::Regex => "=~",
            MatchOp::NotRegex => "!~",
        }
    }
}

/// A label matcher such as `job="api"`. A missing label is treated as empty.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Matcher {
    pub name: String,
    pub op: MatchOp,
    /// The literal to compare with, or a fully anchored regular expression in the syntax of the `regex`
    /// crate.
    pub value: String,
}

impl Matcher {
    /// Creates a matcher on the metric name.
    pub(crate) fn of_name(op: MatchOp, value: &str) -> Self {
        Matcher { name: METRIC_NAME.to_owned(), op, value: value.to_owned() }
    }
}

/// The compiled matchers of a selector. A series must satisfy all of them.
///
/// Names are translated, so that `{"http.method"="GET"}` tests `http_method`. Remote-written series need the
/// names as written; see [`Matchers::for_metric`].
#[derive(Debug)]
pub struct Matchers {
    predicates: Vec<(String, LabelPredicate)>,
    /// The matchers with the names as written, if translation changed any.
    verbatim: Option<Box<Matchers>>,
}

#[derive(Clone, Debug)]
pub(crate) enum LabelPredicate {
    Equal(String),
    NotEqual(String),
    Regex(Regex),
    NotRegex(Regex),
}

impl LabelPredicate {
    pub(crate) fn matches(&self, value: &str) -> bool {
        match self {
            LabelPredicate::Equal(text) => text == value,
            LabelPredicate::NotEqual(text) => text != value,
            LabelPredicate::Regex(regex) => regex.is_match(value),
            LabelPredicate::NotRegex(regex) => !regex.is_match(value),
        }
    }
}

/// Compiles a label matcher's regular expression. For compatibility with requests from older front nodes, `.`
/// also matches newlines.
fn compile(pattern: &str) -> Result<Regex, QueryError> {
    regexp::build(&format!("(?s:{pattern})"))
        .map_err(|error| QueryError::bad(format!("error parsing regexp: {error}")))
}

impl Matchers {
    pub fn new(matchers: &[Matcher]) -> Result<Self, QueryError> {
        let compiled = matchers.iter().map(|matcher| {
            let condition = match matcher.op {
                MatchOp::Equal => LabelPredicate::Equal(matcher.value.clone()),
                MatchOp::NotEqual => LabelPredicate::NotEqual(matcher.value.clone()),
                MatchOp::Regex => LabelPredicate::Regex(compile(&matcher.value)?),
                MatchOp::NotRegex => LabelPredicate::NotRegex(compile(&matcher.value)?),
            };
            Ok((matcher.name.clone(), condition))
        });
        let written: Vec<(String, LabelPredicate)> = compiled.collect::<Result<_, QueryError>>()?;
        let mut is_changed = false;
        let mut translate = |name: &mut String| {
            let translated = normalize_name(name).into_owned();
            is_changed |= translated != *name;
            *name = translated;
        };
        let mut predicates = written.clone();
        for (name, predicate) in &mut predicates {
            match predicate {
                LabelPredicate::Equal(metric) | LabelPredicate::NotEqual(metric) if name == METRIC_NAME => {
                    translate(metric);
                }
                _ => translate(name),
            }
        }
        let verbatim = is_changed.then(|| Box::new(Matchers { predicates: written, verbatim: None }));
        Ok(Matchers { predicates, verbatim })
    }

    /// Returns the matchers that apply to the series of `metric`.
    pub fn for_metric(&self, metric: &Metric) -> &Matchers {
        self.verbatim.as_deref().filter(|_| is_untyped_prometheus(metric)).unwrap_or(self)
    }

    /// Returns whether the labels of a series with an unknown naming rule match. Each matcher tests the label
    /// with the name as written, or else the label with the translated name.
    pub(crate) fn matches_either_name(&self, labels: &impl LabelView) -> bool {
        self.as_written().iter().zip(&self.predicates).all(|((written, predicate), (translated, _))| {
            let name = if labels.with(written, str::is_empty) { translated } else { written };
            labels.with(name, |value| predicate.matches(value))
        })
    }

    /// Returns the matchers with their names as written in the query.
    pub(crate) fn as_written(&self) -> &[(String, LabelPredicate)] {
        &self.verbatim.as_deref().unwrap_or(self).predicates
    }

    /// Returns whether `metric_name` satisfies all `__name__` matchers.
    pub fn matches_name(&self, metric_name: &str) -> bool {
        self.predicates.iter().filter(|(name, _)| name == METRIC_NAME).all(|(_, c)| c.matches(metric_name))
    }

    /// Returns whether `labels` match, ignoring matchers on the labels in `open`, whose values are not yet
    /// known.
    pub fn matches_ignoring(&self, labels: &Labels, open: &[&str]) -> bool {
        self.predicates
            .iter()
            .filter(|(name, _)| !open.contains(&name.as_str()))
            .all(|(name, condition)| condition.matches(labels.get(name)))
    }

    pub(crate) fn matches(&self, labels: &impl LabelView) -> bool {
        self.predicates.iter().all(|(name, predicate)| labels.with(name, |value| predicate.matches(value)))
    }

    /// Returns whether `labels` match, considering only matchers on the labels in `names`.
    pub(crate) fn matches_on(&self, labels: &impl LabelView, names: &[&str]) -> bool {
        let requested = self.predicates.iter().filter(|(name, _)| names.contains(&name.as_str()));
        requested.into_iter().all(|(name, condition)| labels.with(name, |value| condition.matches(value)))
    }

    /// Returns the matchers as (label name, predicate) pairs.
    pub(crate) fn predicates(&self) -> &[(String, LabelPredicate)] {
        &self.predicates
    }

    /// Returns whether any matcher applies to `label`.
    pub fn references(&self, label: &str) -> bool {
        self.predicates.iter().any(|(name, _)| name == label)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matcher(op: MatchOp, value: &str) -> Matchers {
        Matchers::new(&[Matcher { name: "a".into(), op, value: value.into() }]).expect("a matcher")
    }

    #[test]
    fn a_missing_label_is_empty_to_every_matcher() {
        let none = Labels::default();
        assert!(matcher(MatchOp::Equal, "").matches(&none));
        assert!(matcher(MatchOp::NotEqual, "x").matches(&none));
        assert!(matcher(MatchOp::Regex, "^(?:.*)$").matches(&none));
        assert!(!matcher(MatchOp::Regex, "^(?:.+)$").matches(&none));
        assert!(matcher(MatchOp::NotRegex, "^(?:.+)$").matches(&none));
    }

    #[test]
    fn setting_an_empty_value_removes_the_label() {
        let mut labels: Labels = [("b", "2"), ("a", "1")].into_iter().collect();
        assert_eq!(labels.to_string(), r#"{a="1", b="2"}"#);
        labels.set("a", "");
        labels.set("__name__", "up");
        assert_eq!(labels.to_string(), r#"up{b="2"}"#);
    }
}
