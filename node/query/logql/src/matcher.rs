//! Compiled label matchers.

use oteld_columnar::scan::{StreamList, ValueTest, retain_by_mask};
use oteld_env::cancellation_point;
use oteld_query_foundation::QueryError;
use oteld_query_foundation::regexp::Regex;
use oteld_query_foundation::text::scalar_text;

use super::ast::{MatchOp, Matcher};
use super::view::{StreamView, label_field};
pub(super) use oteld_query_foundation::regexp::{anywhere as regex, whole as anchored};

/// A label matcher with its regular expression compiled. A missing label is treated as empty.
#[derive(Clone, Debug)]
pub(super) struct CompiledMatcher {
    pub(super) name: String,
    op: MatchOp,
    value: String,
    /// The compiled expression for `=~` and `!~`; `None` for literal comparisons.
    regex: Option<Regex>,
}

impl CompiledMatcher {
    pub(super) fn new(matcher: &Matcher) -> Result<Self, QueryError> {
        let regex = match matcher.op {
            MatchOp::Equal | MatchOp::NotEqual => None,
            MatchOp::Regex | MatchOp::NotRegex => Some(anchored(&matcher.value)?),
        };
        let Matcher { name, op, value } = matcher.clone();
        Ok(CompiledMatcher { name, op, value, regex })
    }

    /// Returns a test that the value of an attribute passes if its label satisfies the matcher.
    pub(super) fn value_test(&self) -> ValueTest<'_> {
        match (self.op, &self.regex) {
            (MatchOp::Equal, _) => ValueTest::Equals(&self.value),
            (MatchOp::Regex, Some(regex)) => ValueTest::Matches(regex.substring_filter()),
            _ => ValueTest::Exists,
        }
    }

    /// Returns whether a label value satisfies the matcher.
    #[inline(always)]
    pub(super) fn matches(&self, value: &str) -> bool {
        // Ids tend to share their length and prefix, so the last bytes save most calls to `memcmp`.
        let is_equal = || {
            self.value.as_bytes().last_chunk::<2>() == value.as_bytes().last_chunk::<2>()
                && self.value == value
        };
        let fits = self.regex.as_ref().map_or_else(is_equal, |regex| regex.is_match(value));
        fits == matches!(self.op, MatchOp::Equal | MatchOp::Regex)
    }
}

/// The compiled matchers of a stream selector.
#[derive(Clone, Debug)]
pub(super) struct CompiledSelector(Vec<CompiledMatcher>);

impl CompiledSelector {
    pub(super) fn new(matchers: &[Matcher]) -> Result<Self, QueryError> {
        Ok(CompiledSelector(matchers.iter().map(CompiledMatcher::new).collect::<Result<_, _>>()?))
    }

    /// Returns whether the stream labels satisfy all matchers.
    pub(super) fn matches(&self, stream: &StreamView) -> bool {
        self.0.iter().all(|matcher| matcher.matches(stream.label(&matcher.name).unwrap_or_default()))
    }

    /// Returns whether each stream matches and is true in `mask`. A matcher sees only the streams that are still candidates.
    pub(super) fn select(&self, streams: StreamList<'_>, mut mask: Vec<bool>) -> Vec<bool> {
        for matcher in &self.0 {
            let mut entries = streams.entries.to_vec();
            retain_by_mask(&mut entries, &mask);
            if entries.is_empty() {
                break;
            }
            let labels = StreamList { entries: &entries, ..streams }.field(label_field(&matcher.name));
            let passes = labels.map(|label| {
                cancellation_point();
                matcher.matches(&scalar_text(label))
            });
            let candidates = mask.iter_mut().filter(|is_candidate| **is_candidate);
            candidates.zip(passes).for_each(|(is_candidate, passes)| *is_candidate = passes);
        }
        mask
    }
}
