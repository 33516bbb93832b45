//! The filter `any()`, which tests a label and, if it comes from an array attribute, each element of that array.

use oteld_columnar::model::{AnyValue, LogRow};
use oteld_query_foundation::text::value_text;

use super::super::view::may_become;
use super::filter::{CompiledFilter, compare, convert, operand};

/// A compiled `any()`.
pub(super) struct ElementFilter {
    pub(super) name: String,
    /// A matcher or a comparison of the label `name`.
    pub(super) test: Box<CompiledFilter>,
    pub(super) negative: bool,
}

impl ElementFilter {
    /// Returns whether a label or an element passes the test. A text that is no number fails a comparison, without an error.
    #[inline]
    pub(super) fn accepts(&self, text: &str) -> bool {
        match &*self.test {
            CompiledFilter::Matches(matcher) => matcher.matches(text),
            CompiledFilter::Compare { op, value, .. } => {
                let (conversion, operand) = operand(value);
                convert(text, conversion).is_some_and(|number| compare(*op, number, operand))
            }
            // An empty regular expression.
            _ => true,
        }
    }

    pub(super) fn accepts_element(&self, elements: &[AnyValue]) -> bool {
        elements.iter().any(|element| match element {
            AnyValue::Array(inner) => self.accepts_element(inner),
            _ => self.accepts(&value_text(element)),
        })
    }

    /// Returns whether `label` is the text of an array of `row` that has an accepted element. A string that only looks like an
    /// array has no elements, because the indexes would not find them.
    pub(super) fn accepts_stored_element(&self, label: &str, row: &LogRow) -> bool {
        let sources = [&row.record.attributes, &row.stream.scope.attributes, &row.stream.resource.attributes];
        let mut attributes = sources.into_iter().flat_map(|source| source.iter());
        label.starts_with('[')
            && attributes.any(|(key, value)| may_become(key, &self.name) && self.has_array(value, label))
    }

    fn has_array(&self, value: &AnyValue, label: &str) -> bool {
        match value {
            AnyValue::Array(elements) => self.accepts_element(elements) && value_text(value) == label,
            AnyValue::KeyValues(members) => members.iter().any(|(_, member)| self.has_array(member, label)),
            _ => false,
        }
    }
}
