//! The matchers that select label sets.

use std::sync::{Arc, LazyLock};

use oteld_columnar::ByteCache;
use oteld_columnar::model::Metric;
use oteld_query_foundation::QueryError;
use oteld_query_foundation::regexp::Regex;
use serde::{Deserialize, Serialize};

use super::translate::{is_untyped_prometheus, normalize_name};
pub use oteld_query_foundation::labels::{Labels, METRIC_NAME, MatchOp};
pub(super) use oteld_query_foundation::labels::{METADATA_LABELS, label_bytes};

/// Read access to a label set that need not be materialized.
pub(crate) trait LabelView {
    /// Passes the value of label `name` to `read`; an empty string if it is missing.
    fn with<T>(&self, name: &str, read: impl FnOnce(&str) -> T) -> T;

    /// Same as [`LabelView::with`], but falls back to the label to which `name` translates.
    fn with_either_name<T>(&self, name: &str, read: impl FnOnce(&str) -> T) -> T {
        if self.with(name, str::is_empty) {
            self.with(&normalize_name(name), read)
        } else {
            self.with(name, read)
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

const REGEX_CACHE_BYTES_MAX: u64 = 4 << 20;
/// A larger expression would evict many others.
const CACHED_REGEX_BYTES_MAX: usize = 32 << 10;

/// A query compiles its matchers several times, which takes longer than reading a few series, and rules repeat their queries.
static REGEXES: LazyLock<ByteCache<Box<str>, Regex>> =
    LazyLock::new(|| ByteCache::new(REGEX_CACHE_BYTES_MAX));

/// Compiles a label matcher's regular expression, which the parser has already translated and anchored.
fn compile(pattern: &str) -> Result<Regex, QueryError> {
    // A clone shares the automata, but not the caches of searches, which thus end with the query.
    if let Some(known) = REGEXES.get(pattern) {
        return Ok(Regex::clone(&known));
    }
    let regex =
        Regex::new(pattern).map_err(|error| QueryError::bad(format!("error parsing regexp: {error}")))?;
    let bytes = 2 * pattern.len() + regex.memory_bytes();
    if bytes <= CACHED_REGEX_BYTES_MAX {
        REGEXES.insert(pattern.into(), Arc::new(regex.clone()), bytes);
    }
    Ok(regex)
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

    /// Returns whether labels that are not those of a stored series match, by their names as written or as translated.
    pub fn matches_labels(&self, labels: &Labels) -> bool {
        self.matches_either_name(labels)
    }

    /// Returns whether `value` satisfies all matchers, whatever their names.
    pub fn matches_value(&self, value: &str) -> bool {
        self.predicates.iter().all(|(_, predicate)| predicate.matches(value))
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
}
