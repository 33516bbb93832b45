//! Rules out map bodies for a line filter by their columns, which is several times faster than writing them as JSON lines.
//!
//! Text without JSON's punctuation can occur in such a line only within one key or one value.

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
pub(super) struct MapSearch(Vec<WordSearch>);

/// A search for any of some words.
struct WordSearch {
    /// Ignores case.
    words: Regex,
    may_be_in_number: bool,
}

impl MapSearch {
    pub(super) fn new(filter: &SubstringFilter) -> Self {
        let searches = required_words(filter).into_iter().filter_map(|words| WordSearch::new(&words));
        MapSearch(searches.take(SEARCHES_MAX).collect())
    }

    /// Returns whether the line of each row may match.
    pub(super) fn candidates(&self, batch: &ColumnBatch<'_>) -> Result<Vec<bool>, FormatError> {
        let mut candidates = vec![true; batch.len()];
        for search in &self.0 {
            let remaining = batch.subset(&candidates);
            let maps = remaining.body_fields()?.into_iter().find(|bodies| bodies.format() == BodyFormat::Map);
            let Some(maps) = maps.filter(|_| !remaining.is_empty()) else { break };
            let Some(found) = search.find(&maps)? else { break };
            let tested = candidates.iter_mut().filter(|is_candidate| **is_candidate);
            tested.zip(found).for_each(|(is_candidate, is_found)| *is_candidate = is_found);
        }
        Ok(candidates)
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

    /// Returns whether each row may have a word. Returns `None` if a row repeats a key, or if the columns are too many.
    fn find(&self, maps: &BodyFields<'_, '_>) -> Result<Option<Vec<bool>>, FormatError> {
        let mut columns = maps.columns(|_| true);
        if columns.len() > SCANNED_COLUMNS_MAX {
            return Ok(None);
        }
        let is_in_key = |column: &mut _| self.is_in(Scalar::Text(maps.key(column)));
        let mut found = maps.have_any(&Vec::from_iter(columns.extract_if(.., is_in_key)))?;
        combine(&mut found, &maps.rows()?, |is_found, is_group| is_found | !is_group);

        columns.retain(|column| !column.is_group() && (self.may_be_in_number || !column.is_numeric()));
        for column in &columns {
            cancellation_point();
            let test = |values: &Vector| values.map(|value| self.is_in(value.unwrap_or(Scalar::EMPTY)));
            if found.contains(&false) && !maps.search(column, test, &mut found)? {
                return Ok(None);
            }
        }
        Ok(Some(found))
    }

    /// Searches the JSON form of a key or value.
    fn is_in(&self, value: Scalar<'_>) -> bool {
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

/// Returns lists of texts without JSON's punctuation. A line that passes `filter` has a text of each list, in any case. The
/// longest texts come first, because they are usually the rarest.
fn required_words(filter: &SubstringFilter) -> Vec<Vec<&str>> {
    let mut lists: Vec<Vec<&str>> = match filter {
        SubstringFilter::Contains(text) | SubstringFilter::ContainsAnyCase(text) => {
            let words = text.split(['"', '\\', '{', '}', '[', ']', ':', ',']);
            words.filter(|word| !word.is_empty()).map(|word| vec![word]).collect()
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
