//! Line filters, and the literals by which they search the text index and skip lines.

use std::sync::OnceLock;

use memchr::memmem::Finder;
use oteld_columnar::scan::{ColumnBatch, FormatError, SubstringFilter, TextFilter};
use oteld_env::cancellation_point;
use oteld_query_foundation::QueryError;
use oteld_query_foundation::regexp::{Regex, sequence};
use oteld_query_foundation::text::scalar_text;
use regex_syntax::hir::{Hir, HirKind};

use super::super::ast::{LineFilter, LineOp};
use super::super::matcher;
use super::field_search::FieldSearch;
use super::ip::IpRange;
use super::pattern::LinePattern;

/// A line filter with its expressions compiled.
pub(super) struct CompiledLine {
    negative: bool,
    values: Vec<LineValue>,
    /// For each value, a substring of every line that matches it.
    needles: Vec<Option<Finder<'static>>>,
    /// Compiled for the first page with structured bodies.
    field_search: OnceLock<FieldSearch>,
}

enum LineValue {
    Text(Box<Finder<'static>>),
    Regex(Regex),
    Pattern(LinePattern),
    Ip(IpRange),
}

impl CompiledLine {
    pub(super) fn new(filter: &LineFilter) -> Result<Self, QueryError> {
        use LineOp::{NotContains, NotIp, NotMatch, NotPattern};
        let negative = matches!(filter.op, NotContains | NotMatch | NotPattern | NotIp);
        let values = filter.values.iter().map(|value| match filter.op {
            LineOp::Contains | LineOp::NotContains => {
                Ok(LineValue::Text(Box::new(Finder::new(value).into_owned())))
            }
            LineOp::Match | LineOp::NotMatch => Ok(LineValue::Regex(matcher::regex(value)?)),
            LineOp::Pattern | LineOp::NotPattern => Ok(LineValue::Pattern(LinePattern::new(value)?)),
            LineOp::Ip | LineOp::NotIp => Ok(LineValue::Ip(IpRange::new(value)?)),
        });
        let values: Vec<LineValue> = values.collect::<Result<_, QueryError>>()?;
        let needles = values.iter().map(LineValue::needle).collect();
        Ok(CompiledLine { negative, values, needles, field_search: OnceLock::new() })
    }

    pub(super) fn matches(&self, line: &str) -> bool {
        self.has_any_value(line) != self.negative
    }

    fn has_any_value(&self, text: &str) -> bool {
        self.values.iter().any(|value| value.matches(text))
    }

    /// Returns whether each stored body passes.
    pub(super) fn evaluate(&self, batch: &ColumnBatch<'_>) -> Result<Vec<bool>, FormatError> {
        if !batch.has_body_fields()? {
            return self.evaluate_lines(batch);
        }
        let search = self.field_search.get_or_init(|| FieldSearch::new(&self.any_value()));
        let results = search.run(batch, &|text| self.has_any_value(text))?;
        let undecided = batch.subset(&Vec::from_iter(results.iter().map(Option::is_none)));
        let mut of_lines = self.evaluate_lines(&undecided)?.into_iter();
        let passes = |result: Option<bool>| {
            result.map(|is_match| is_match != self.negative).or_else(|| of_lines.next())
        };
        Ok(results.into_iter().filter_map(passes).collect())
    }

    fn evaluate_lines(&self, batch: &ColumnBatch<'_>) -> Result<Vec<bool>, FormatError> {
        match self.search(batch)? {
            Some(passes) => Ok(passes),
            None => Ok(batch.bodies()?.map(|line| self.matches(&scalar_text(line)))),
        }
    }

    fn any_value(&self) -> SubstringFilter {
        SubstringFilter::Any(self.values.iter().map(LineValue::body_filter).collect())
    }

    /// Evaluates the filter on encoded bodies; `None` if the batch has a body that is not a string.
    fn search(&self, batch: &ColumnBatch<'_>) -> Result<Option<Vec<bool>>, FormatError> {
        let ([value], [Some(needle)]) = (&self.values[..], &self.needles[..]) else {
            let matches = &|line: &str| self.matches(line);
            return batch.search_bodies(TextFilter { needle: None, needle_decides: false, matches });
        };
        let needle_decides = matches!(value, LineValue::Text(_));
        let matches = &|line: &str| value.matches(line);
        let mut mask = batch.search_bodies(TextFilter { needle: Some(needle), needle_decides, matches })?;
        mask.iter_mut().flatten().for_each(|is_match| *is_match ^= self.negative);
        Ok(mask)
    }

    /// Returns the same filter in the terms of the text index.
    pub(super) fn body_filter(&self) -> SubstringFilter {
        if self.negative { SubstringFilter::Not(self.any_value().into()) } else { self.any_value() }
    }
}

impl LineValue {
    fn matches(&self, line: &str) -> bool {
        cancellation_point();
        match self {
            LineValue::Text(text) => text.find(line.as_bytes()).is_some(),
            LineValue::Regex(regex) => regex.is_match(line),
            LineValue::Pattern(pattern) => pattern.matches(line),
            LineValue::Ip(range) => range.is_in(line),
        }
    }

    /// Returns the longest literal that a match must contain, which is usually the most selective.
    fn needle(&self) -> Option<Finder<'static>> {
        let literals: Vec<Vec<u8>> = match self {
            LineValue::Text(text) => vec![text.needle().to_vec()],
            LineValue::Regex(regex) => {
                let literal = |part: &Hir| {
                    if let HirKind::Literal(text) = part.kind() { Some(text.0.to_vec()) } else { None }
                };
                sequence(&regex_syntax::parse(regex.as_str()).ok()?).iter().filter_map(literal).collect()
            }
            LineValue::Pattern(pattern) => pattern.literals().map(|text| text.clone().into_bytes()).collect(),
            LineValue::Ip(_) => Vec::new(),
        };
        literals.iter().max_by_key(|literal| literal.len()).map(|literal| Finder::new(literal).into_owned())
    }

    fn body_filter(&self) -> SubstringFilter {
        cancellation_point();
        match self {
            LineValue::Text(text) => {
                SubstringFilter::Contains(String::from_utf8_lossy(text.needle()).into_owned())
            }
            LineValue::Regex(regex) => regex.substring_filter(),
            LineValue::Pattern(pattern) => {
                let literals = pattern.literals().map(|text| SubstringFilter::Contains(text.clone()));
                SubstringFilter::All(literals.chain([SubstringFilter::Unknown]).collect())
            }
            LineValue::Ip(_) => SubstringFilter::Unknown,
        }
    }
}
