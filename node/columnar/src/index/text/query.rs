//! Translates searches for substrings into set operations on the text index and the Bloom filters.

use std::cmp::Reverse;
use std::fmt;

use super::{SEPARATOR, is_indexed, words};
use crate::column::tokens::for_each_variable;
use crate::index::field_ngrams::FieldKeys;
use crate::index::{FilterKind, ngrams};

/// Maximum number of n-grams of one search string that are looked up. Each costs a read.
const NGRAMS_MAX: usize = 48;

/// Maximum number of words by which a phrase is looked up in split fragments.
const SPLIT_WORDS_MAX: usize = 2;

/// A condition on a text, such as [that](crate::model::value_text) of a log body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SubstringFilter {
    /// A condition that only the query engine can test.
    Unknown,
    Contains(String),
    /// Same as `Contains`, ignoring ASCII case. A body with the Kelvin sign or the long s is left to the engine.
    ContainsAnyCase(String),
    All(Vec<SubstringFilter>),
    Any(Vec<SubstringFilter>),
    Not(Box<SubstringFilter>),
}

/// A search string for the dictionary. A `SEPARATOR` at either end anchors it there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TermPattern {
    /// Lowercase if `ignores_case` is set.
    pub(super) bytes: Vec<u8>,
    pub(super) ignores_case: bool,
}

/// An expression for a set of rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RowQuery {
    /// All rows, or none.
    Constant(bool),
    /// The rows that have a matching term.
    Terms(TermPattern),
    /// The rows of the pages whose Bloom filter has all keys.
    Filter(FilterKind, Vec<u64>),
    /// The rows of these pages, which are sorted.
    Pages(Vec<usize>),
    /// The rows with a fragment that is indexed only by its words.
    Split,
    /// The rows that are not in the index.
    Unindexed,
    /// Later operands are evaluated only for the pages that earlier ones leave.
    And(Vec<RowQuery>),
    Or(Vec<RowQuery>),
    Not(Box<RowQuery>),
}

impl RowQuery {
    /// Returns the pages in which a string other than a log body may pass `filter`.
    pub fn of_fields(filter: &SubstringFilter) -> Self {
        oteld_env::cancellation_point();
        match filter {
            SubstringFilter::Contains(text) | SubstringFilter::ContainsAnyCase(text) => {
                let FieldKeys { words, identifiers } = FieldKeys::of(text);
                let alignments = identifiers.map(|keys| RowQuery::filter(FilterKind::FieldIdentifiers, keys));
                RowQuery::and([RowQuery::filter(FilterKind::FieldWords, words), RowQuery::or(alignments)])
            }
            SubstringFilter::All(parts) => RowQuery::and(parts.iter().map(RowQuery::of_fields)),
            SubstringFilter::Any(parts) => RowQuery::or(parts.iter().map(RowQuery::of_fields)),
            SubstringFilter::Unknown | SubstringFilter::Not(_) => RowQuery::Constant(true),
        }
    }

    /// Returns the pages from whose bodies a parser may extract `value`, provided that their
    /// [identifiers are literal](crate::index::PageSummary::has_literal_identifiers).
    pub fn of_parsed_value(value: &str) -> Self {
        // Many encoders escape all characters that are not ASCII.
        let ascii_parts = value.split(|character: char| !character.is_ascii());
        RowQuery::filter(FilterKind::Identifiers, ascii_parts.flat_map(ngrams::identifier_keys).collect())
    }

    fn and(parts: impl IntoIterator<Item = Self>) -> Self {
        RowQuery::join(parts, true, RowQuery::And)
    }

    fn or(parts: impl IntoIterator<Item = Self>) -> Self {
        RowQuery::join(parts, false, RowQuery::Or)
    }

    fn join(parts: impl IntoIterator<Item = Self>, neutral: bool, operator: fn(Vec<Self>) -> Self) -> Self {
        let mut parts = Vec::from_iter(parts.into_iter().filter(|part| *part != RowQuery::Constant(neutral)));
        match parts.len() {
            _ if parts.contains(&RowQuery::Constant(!neutral)) => RowQuery::Constant(!neutral),
            0 => RowQuery::Constant(neutral),
            1 => parts.remove(0),
            _ => operator(parts),
        }
    }

    fn complement(self) -> Self {
        match self {
            RowQuery::Constant(is_all) => RowQuery::Constant(!is_all),
            rows => RowQuery::Not(Box::new(rows)),
        }
    }

    fn filter(kind: FilterKind, keys: Vec<u64>) -> Self {
        // A matching page has all keys, so probing a subset can add only false positives.
        let sample = Vec::from_iter(keys.iter().copied().step_by(keys.len().div_ceil(NGRAMS_MAX).max(1)));
        if sample.is_empty() { RowQuery::Constant(true) } else { RowQuery::Filter(kind, sample) }
    }

    /// Returns the rows that may have `word` outside the dictionary.
    fn uncovered(word: &[u8]) -> Self {
        RowQuery::filter(FilterKind::Words, ngrams::word_keys(word))
    }

    /// Visits the operands that are no operators.
    pub fn for_each_leaf(&self, visit: &mut impl FnMut(&RowQuery)) {
        match self {
            RowQuery::And(parts) | RowQuery::Or(parts) => {
                parts.iter().for_each(|part| part.for_each_leaf(visit))
            }
            RowQuery::Not(part) => part.for_each_leaf(visit),
            leaf => visit(leaf),
        }
    }
}

/// Two bounds of the rows that satisfy a [`SubstringFilter`].
#[derive(Clone, Debug)]
pub struct IndexQuery {
    /// A subset of the matching rows.
    pub certain: RowQuery,
    /// A superset of them.
    pub possible: RowQuery,
}

impl IndexQuery {
    pub fn new(filter: &SubstringFilter) -> Self {
        oteld_env::cancellation_point();
        let of_parts = |parts: &[SubstringFilter]| -> (Vec<_>, Vec<_>) {
            parts.iter().map(IndexQuery::new).map(|part| (part.certain, part.possible)).unzip()
        };
        let (certain, possible) = match filter {
            SubstringFilter::Unknown => (RowQuery::Constant(false), RowQuery::Constant(true)),
            SubstringFilter::Contains(text) => Needle { text, ignores_case: false }.bounds(),
            SubstringFilter::ContainsAnyCase(text) => {
                Needle { text: &text.to_ascii_lowercase(), ignores_case: true }.bounds()
            }
            SubstringFilter::All(parts) => {
                let (certain, possible) = of_parts(parts);
                (RowQuery::and(certain), RowQuery::and(possible))
            }
            SubstringFilter::Any(parts) => {
                let (certain, possible) = of_parts(parts);
                (RowQuery::or(certain), RowQuery::or(possible))
            }
            SubstringFilter::Not(part) => return IndexQuery::new(part).complement(),
        };
        IndexQuery { certain, possible }
    }

    /// Returns the bounds of the rows that do not match.
    #[must_use]
    pub fn complement(self) -> Self {
        IndexQuery { certain: self.possible.complement(), possible: self.certain.complement() }
    }

    /// Returns the bounds of the rows that match both queries.
    #[must_use]
    pub fn intersection(self, other: Self) -> Self {
        IndexQuery {
            certain: RowQuery::and([self.certain, other.certain]),
            possible: RowQuery::and([self.possible, other.possible]),
        }
    }

    /// Makes all rows of `pages`, which are sorted, possible matches.
    #[must_use]
    pub fn or_any_row_of(self, pages: Vec<usize>) -> Self {
        IndexQuery { possible: RowQuery::or([RowQuery::Pages(pages), self.possible]), ..self }
    }
}

#[derive(Clone, Copy)]
struct Needle<'a> {
    text: &'a str,
    ignores_case: bool,
}

impl Needle<'_> {
    /// Returns the rows that certainly contain the needle, and those that possibly do.
    fn bounds(self) -> (RowQuery, RowQuery) {
        let text = self.text.as_bytes();

        // A variable of the needle is within a variable of the body, so the text between two is a whole fragment.
        let mut parts = Vec::new();
        let mut end = 0;
        for_each_variable(text, |variable, _| {
            parts.push(self.piece(&text[end..variable.start], end == 0, false));
            end = variable.end;
            parts.extend(words(&text[variable]).map(RowQuery::uncovered));
        });
        parts.push(self.piece(&text[end..], end == 0, true));
        // Further parts would hardly narrow the rows.
        parts.truncate(NGRAMS_MAX);

        let identifiers = RowQuery::filter(FilterKind::Identifiers, ngrams::identifier_keys(self.text));
        let possible =
            RowQuery::and([identifiers, RowQuery::or([RowQuery::Unindexed, RowQuery::and(parts)])]);
        let certain = if end == 0 && is_indexed(text) {
            self.terms(text, false, false)
        } else {
            RowQuery::Constant(text.is_empty())
        };
        (certain, possible)
    }

    /// Returns the rows that may have `piece`, a part of the needle without variables. At an end of the needle, its letters
    /// can belong to a variable of the body: `disk full` is in `disk fullness7`.
    fn piece(self, piece: &[u8], is_first: bool, is_last: bool) -> RowQuery {
        let head =
            if is_first { piece.iter().take_while(|byte| byte.is_ascii_alphabetic()).count() } else { 0 };
        let tail = if is_last {
            piece.iter().rev().take_while(|byte| byte.is_ascii_alphabetic()).count()
        } else {
            0
        };
        if head == piece.len() {
            return self.word(piece);
        }
        let cuts = |len: usize| [0].into_iter().chain((len > 0).then_some(len));
        let alternative = |(head, tail): (usize, usize)| {
            let end = piece.len() - tail;
            RowQuery::and([
                RowQuery::uncovered(&piece[..head]),
                RowQuery::uncovered(&piece[end..]),
                self.fragment(&piece[head..end], !is_first || head > 0, !is_last || tail > 0),
            ])
        };
        RowQuery::or(cuts(head).flat_map(|head| cuts(tail).map(move |tail| (head, tail))).map(alternative))
    }

    /// Returns the rows that may have a fragment with `text` in it, or at its start or end.
    fn fragment(self, text: &[u8], is_at_start: bool, is_at_end: bool) -> RowQuery {
        if !is_indexed(text) {
            return RowQuery::Constant(true);
        }
        // Long words are the rarest, so they narrow the most and have the shortest lists.
        let mut words = Vec::from_iter(words(text));
        words.sort_by_key(|word| Reverse(word.len()));
        let by_words = words.into_iter().take(SPLIT_WORDS_MAX).map(|word| self.word(word));
        let by_words = [RowQuery::Split].into_iter().chain(by_words);
        RowQuery::or([self.terms(text, is_at_start, is_at_end), RowQuery::and(by_words)])
    }

    /// Returns the rows that may have a run of letters anywhere.
    fn word(self, word: &[u8]) -> RowQuery {
        RowQuery::or([self.terms(word, false, false), RowQuery::uncovered(word)])
    }

    fn terms(self, text: &[u8], is_at_start: bool, is_at_end: bool) -> RowQuery {
        let anchor = |is_anchored: bool| &[SEPARATOR][..usize::from(is_anchored)];
        let bytes = [anchor(is_at_start), text, anchor(is_at_end)].concat();
        RowQuery::Terms(TermPattern { bytes, ignores_case: self.ignores_case })
    }
}

impl fmt::Display for SubstringFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let joined =
            |parts: &[Self], operator| parts.iter().map(Self::to_string).collect::<Vec<_>>().join(operator);
        match self {
            SubstringFilter::Unknown => f.write_str("passes a filter"),
            SubstringFilter::Contains(text) => write!(f, "contains {text:?}"),
            SubstringFilter::ContainsAnyCase(text) => write!(f, "contains {text:?} in any case"),
            SubstringFilter::All(parts) | SubstringFilter::Any(parts) if parts.len() == 1 => parts[0].fmt(f),
            SubstringFilter::All(parts) => write!(f, "({})", joined(parts, " and ")),
            SubstringFilter::Any(parts) => write!(f, "({})", joined(parts, " or ")),
            SubstringFilter::Not(part) => write!(f, "not {part}"),
        }
    }
}
