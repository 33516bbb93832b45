//! Evaluates a line filter on the columns of structured bodies, which is several times faster than printing their lines.
//!
//! Text without the punctuation of a format can occur in a line only within one key or one value.

use std::cmp::Reverse;

use oteld_columnar::model::{AnyValue, value_text};
use oteld_columnar::scan::{
    BodyFields, BodyFormat, ColumnBatch, FormatError, Scalar, SubstringFilter, Vector,
};
use oteld_env::cancellation_point;
use oteld_query_foundation::regexp::{self, Regex};
use oteld_query_foundation::vectorized::{SCANNED_COLUMNS_MAX, combine};

/// The characters of numbers in a line, including `+Inf` and `NaN`.
const NUMBER_CHARACTERS: &str = "0123456789+-.einfa";

/// Maximum number of words that are searched one after the other.
const SEARCHES_MAX: usize = 3;

/// Searches that every matching line passes.
pub(super) struct FieldSearch {
    searches: Vec<WordSearch>,
    /// Whether a line matches if one of its keys or values does. There is then one search.
    is_decided_by_fields: bool,
}

/// A search for any of some words.
struct WordSearch {
    /// Ignores case.
    words: Regex,
    may_be_in_number: bool,
}

impl FieldSearch {
    pub(super) fn new(filter: &SubstringFilter) -> Self {
        let searches = required_words(filter).into_iter().filter_map(|words| WordSearch::new(&words));
        FieldSearch {
            searches: searches.take(SEARCHES_MAX).collect(),
            is_decided_by_fields: is_any_word(filter),
        }
    }

    /// Returns whether the line of each row matches; `None` if that takes the line. `matches` is the filter.
    pub(super) fn run(
        &self,
        batch: &ColumnBatch<'_>,
        matches: &dyn Fn(&str) -> bool,
    ) -> Result<Vec<Option<bool>>, FormatError> {
        let mut results = vec![None; batch.len()];
        for search in &self.searches {
            let remaining = batch.subset(&Vec::from_iter(results.iter().map(Option::is_none)));
            let mut of_remaining = vec![None; remaining.len()];
            for bodies in remaining.body_fields()? {
                // The line of a map has only the last of equal keys.
                let is_decided = self.is_decided_by_fields && bodies.format() != BodyFormat::Map;
                let rows = bodies.rows()?;
                let verify = if is_decided { matches } else { &|_: &str| true };
                let Some(found) = search.find(&bodies, &rows, verify)? else { continue };
                for row in (0..rows.len()).filter(|row| rows[*row] && (is_decided || !found[*row])) {
                    of_remaining[row] = Some(found[row]);
                }
            }
            results
                .iter_mut()
                .filter(|result| result.is_none())
                .zip(of_remaining)
                .for_each(|(result, new)| *result = new);
        }
        Ok(results)
    }
}

impl WordSearch {
    fn new(words: &[&str]) -> Option<Self> {
        let is_of_number =
            |word: &&str| word.chars().all(|c| NUMBER_CHARACTERS.contains(c.to_ascii_lowercase()));
        let alternatives = Vec::from_iter(words.iter().map(|word| regexp::escape(word))).join("|");
        Some(WordSearch {
            words: regexp::anywhere(&format!("(?i){alternatives}")).ok()?,
            may_be_in_number: words.iter().any(is_of_number),
        })
    }

    /// Returns whether each of the `rows` that have such a body has a key or value with a word, and that passes `verify`.
    /// Returns `None` if there are no such rows, if a row repeats a key, or if the columns are too many.
    fn find(
        &self,
        bodies: &BodyFields<'_, '_>,
        rows: &[bool],
        verify: &dyn Fn(&str) -> bool,
    ) -> Result<Option<Vec<bool>>, FormatError> {
        let mut columns = if rows.contains(&true) { bodies.columns(|_| true) } else { return Ok(None) };
        if columns.len() > SCANNED_COLUMNS_MAX {
            return Ok(None);
        }
        let is_map = bodies.format() == BodyFormat::Map;
        let is_in = |value: Scalar<'_>| {
            if is_map {
                return self.is_in_json(value);
            }
            let text = value.text();
            self.words.is_match(&text) && verify(&text)
        };
        let with_word =
            Vec::from_iter(columns.extract_if(.., |column| is_in(Scalar::Text(bodies.key(column)))));
        let mut found = bodies.have_any(&with_word)?;
        combine(&mut found, rows, |is_found, has_body| is_found | !has_body);

        columns.retain(|column| !column.is_group() && (self.may_be_in_number || !column.is_numeric()));
        for column in &columns {
            cancellation_point();
            let test = |values: &Vector| {
                if self.may_be_in(values, is_map) {
                    values.map(|value| value.is_some_and(is_in))
                } else {
                    Vec::new()
                }
            };
            if found.contains(&false) && !bodies.search(column, test, &mut found)? {
                return Ok(None);
            }
        }
        Ok(Some(found))
    }

    /// Returns false if no value has a word. One search of all strings is much faster than a search of each short one.
    fn may_be_in(&self, values: &Vector, is_map: bool) -> bool {
        let joined = values.joined_text().filter(|joined| self.words.searches_at_once(joined));
        joined.is_none_or(|joined| self.words.is_match(joined) || is_map && has_control_character(joined))
    }

    /// Searches the JSON form of a key or value of a map.
    fn is_in_json(&self, value: Scalar<'_>) -> bool {
        match value {
            // Only the escapes of control characters add letters or digits.
            Scalar::Text(text) if !has_control_character(text) => self.words.is_match(text),
            Scalar::Int(_) => self.words.is_match(&value.text()),
            _ => self.words.is_match(&value_text(&AnyValue::Array(vec![value.to_value().into_owned()]))),
        }
    }
}

fn has_control_character(text: &str) -> bool {
    text.bytes().fold(false, |found, byte| found | (byte < b' '))
}

/// Returns whether a character can be between a key and its value, or between members, in JSON or logfmt.
fn is_punctuation(character: char) -> bool {
    matches!(character, '"' | '\\' | '{' | '}' | '[' | ']' | ':' | ',' | '=' | ..=' ')
}

/// Returns whether `filter` passes exactly the texts that have one of some words without punctuation.
fn is_any_word(filter: &SubstringFilter) -> bool {
    match filter {
        SubstringFilter::Contains(text) | SubstringFilter::ContainsAnyCase(text) => {
            !text.is_empty() && !text.contains(is_punctuation)
        }
        SubstringFilter::All(filters) => matches!(&filters[..], [only] if is_any_word(only)),
        SubstringFilter::Any(filters) => !filters.is_empty() && filters.iter().all(is_any_word),
        SubstringFilter::Not(_) | SubstringFilter::Unknown => false,
    }
}

/// Returns lists of texts without punctuation. A line that passes `filter` has a text of each list, in any case. The longest
/// texts come first, because they are usually the rarest.
fn required_words(filter: &SubstringFilter) -> Vec<Vec<&str>> {
    let mut lists: Vec<Vec<&str>> = match filter {
        SubstringFilter::Contains(text) | SubstringFilter::ContainsAnyCase(text) => {
            text.split(is_punctuation).filter(|word| !word.is_empty()).map(|word| vec![word]).collect()
        }
        SubstringFilter::All(filters) => filters.iter().flat_map(required_words).collect(),
        SubstringFilter::Any(filters) if filters.len() == 1 => required_words(&filters[0]),
        SubstringFilter::Any(filters) => {
            let best = filters.iter().map(|filter| required_words(filter).into_iter().next());
            best.collect::<Option<Vec<_>>>().into_iter().map(|lists| lists.concat()).collect()
        }
        SubstringFilter::Not(_) | SubstringFilter::Unknown => Vec::new(),
    };
    lists.sort_by_key(|words| Reverse(words.iter().map(|word| word.len()).min()));
    lists
}
