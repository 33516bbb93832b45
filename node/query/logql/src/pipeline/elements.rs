//! The filter `any()`, which tests a label and, if it comes from an array in an attribute or a JSON line, each element.

use oteld_columnar::model::{AnyValue, LogRow};
use oteld_env::cancellation_point;
use oteld_query_foundation::text::value_text;

use super::super::view::may_become;
use super::filter::{CompiledFilter, compare, convert, operand};
use super::json_scanner::{self, Scanner};

/// A compiled `any()`.
pub(super) struct ElementFilter {
    pub(super) name: String,
    /// A matcher or a comparison of the label `name`.
    pub(super) test: Box<CompiledFilter>,
    pub(super) negative: bool,
    /// Whether the label can be an array of the line.
    pub(super) follows_json: bool,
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

    /// Returns whether `label` is the text of an array of `row` that has an accepted element. An attribute that only looks like
    /// an array has no elements, because the indexes would not find them.
    pub(super) fn accepts_array(&self, label: &str, row: &LogRow) -> bool {
        if !label.starts_with('[') {
            return false;
        }
        let sources = [&row.record.attributes, &row.stream.scope.attributes, &row.stream.resource.attributes];
        let attributes = sources.into_iter().flat_map(|source| source.iter());
        let mut candidates = attributes.filter(|(key, _)| may_become(key, &self.name));
        match candidates.find_map(|(_, value)| find_text(value, label)) {
            Some(AnyValue::Array(elements)) => self.accepts_element(elements),
            Some(_) => false,
            None => self.follows_json && self.accepts_json(&mut Scanner::new(label)) == Ok(true),
        }
    }

    /// Tests the next value or, if that is an array, its elements at any depth.
    fn accepts_json(&self, scanner: &mut Scanner<'_>) -> json_scanner::Result<bool> {
        if !scanner.enter(b'[') {
            return Ok(self.accepts(&json_scanner::text(scanner.lenient_value()?)));
        }
        while scanner.has_next(b']')? {
            cancellation_point();
            if self.accepts_json(scanner)? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Returns `value` or the member of its maps that is printed as `text`.
fn find_text<'a>(value: &'a AnyValue, text: &str) -> Option<&'a AnyValue> {
    match value {
        AnyValue::KeyValues(members) => members.iter().find_map(|(_, member)| find_text(member, text)),
        _ => (value_text(value) == text).then_some(value),
    }
}
