//! Line filters, and the literals by which they prune pages and skip lines.

use memchr::memmem::Finder;
use oteld_env::cancellation_point;
use oteld_store::scan::{ColumnBatch, FormatError, Predicate, TextFilter};
use regex_syntax::hir::{Class, Hir, HirKind};

use super::super::ast::{LineFilter, LineOp};
use super::super::matcher;
use super::ip::IpRange;
use super::pattern::LinePattern;
use crate::QueryError;
use crate::regexp::Regex;

/// A line filter with its expressions compiled.
pub(super) struct CompiledLine {
    negative: bool,
    values: Vec<LineValue>,
    /// For each value, a substring of every line that matches it.
    needles: Vec<Option<Finder<'static>>>,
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
        Ok(CompiledLine { negative, needles: values.iter().map(LineValue::needle).collect(), values })
    }

    pub(super) fn matches(&self, line: &str) -> bool {
        self.values.iter().any(|value| value.matches(line)) != self.negative
    }

    /// Evaluates the filter on encoded bodies; `None` if the batch has a body that is not a string.
    pub(super) fn search(&self, batch: &ColumnBatch<'_>) -> Result<Option<Vec<bool>>, FormatError> {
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

    pub(super) fn predicate(&self) -> Predicate<'static> {
        if self.negative {
            Predicate::True
        } else {
            Predicate::any(self.values.iter().map(LineValue::predicate))
        }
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

    fn predicate(&self) -> Predicate<'static> {
        match self {
            LineValue::Text(text) => contains(text.needle()),
            LineValue::Regex(regex) => {
                regex_syntax::parse(regex.as_str()).map_or(Predicate::True, |hir| required(&hir))
            }
            LineValue::Pattern(pattern) => {
                Predicate::all(pattern.literals().map(|text| contains(text.as_bytes())))
            }
            LineValue::Ip(_) => Predicate::True,
        }
    }
}

fn contains(literal: &[u8]) -> Predicate<'static> {
    match str::from_utf8(literal) {
        Ok("") | Err(_) => Predicate::True,
        Ok(text) => Predicate::BodyContains(text.to_owned()),
    }
}

/// Returns the parts of a concatenation.
fn sequence(hir: &Hir) -> &[Hir] {
    match hir.kind() {
        HirKind::Concat(parts) => parts,
        _ => std::slice::from_ref(hir),
    }
}

/// Derives the literals that every match of a regular expression contains, ignoring case.
fn required(hir: &Hir) -> Predicate<'static> {
    let mut parts = Vec::new();
    let mut literal = Vec::new();
    for part in sequence(hir) {
        if let Some(bytes) = folded_literal(part) {
            literal.extend(bytes);
            continue;
        }
        parts.push(contains(&std::mem::take(&mut literal)));
        parts.push(match part.kind() {
            HirKind::Capture(capture) => required(&capture.sub),
            HirKind::Repetition(repetition) if repetition.min > 0 => required(&repetition.sub),
            HirKind::Alternation(branches) => Predicate::any(branches.iter().map(required)),
            _ => Predicate::True,
        });
    }
    Predicate::all(parts.into_iter().chain([contains(&literal)]))
}

/// Returns the text of a literal, or of a class that holds only the cases of one ASCII letter.
fn folded_literal(hir: &Hir) -> Option<Vec<u8>> {
    // The index folds the Kelvin sign and the long s in the same way.
    let fold = |c: char| match c {
        '\u{212a}' => 'k',
        '\u{17f}' => 's',
        c => c.to_ascii_lowercase(),
    };
    match hir.kind() {
        HirKind::Literal(text) => {
            Some(str::from_utf8(&text.0).ok()?.chars().map(fold).collect::<String>().into())
        }
        HirKind::Class(Class::Unicode(class)) => {
            let mut letters = class.iter().flat_map(|range| range.start()..=range.end()).map(fold);
            let first = letters.next().filter(char::is_ascii)?;
            letters.all(|letter| letter == first).then(|| vec![first as u8])
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regular_expressions_require_their_literals() {
        for (pattern, expected) in [
            ("(?i)Disk full", r#""disk full""#),
            ("pay-[0-9]+ (lock|circuit)s?", r#"("pay-" and " " and ("lock" or "circuit"))"#),
            ("(ab)*(cd)+", r#""cd""#),
            ("[Ee]rror|[ab]", "true"),
            ("abc|", "true"),
        ] {
            let filter =
                CompiledLine::new(&LineFilter { op: LineOp::Match, values: vec![pattern.to_owned()] });
            assert_eq!(filter.unwrap().predicate().to_string().replace("body contains ", ""), expected);
        }
    }
}
