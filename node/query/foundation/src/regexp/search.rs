//! A compiled regular expression whose searches can be cancelled.
//!
//! A search takes up to the product of the expression's size and the text's length, which for a long line can be minutes,
//! and `regex-automata` cannot interrupt it. Such a text is instead passed in chunks to `regex-cursor`, which has the same
//! automata, with a cancellation point between the chunks.

use std::sync::{Arc, OnceLock};

use oteld_columnar::scan::SubstringFilter;
use oteld_env::cancellation_point;
use regex_automata::util::captures::Captures as Groups;
use regex_automata::{Input, meta};
use regex_cursor::Cursor;
use regex_cursor::engines::meta as chunked;
use regex_syntax::hir::{Dot, Hir, HirKind, Look};

use super::literals::{sequence, substring_filter};
use super::value_list::ValueList;
use super::{SHORT_TEXT_BYTES_MAX, budget};

/// Base size limit of a compiled regular expression, extended by [`COMPILED_BYTES_EACH`] per pattern byte. A
/// query holds all its expressions in memory at once, on the front node and on each storage node.
const COMPILED_BYTES_MAX: usize = 1 << 20;

/// Additional compiled size allowed per pattern byte, so that long alternations of literals still compile.
const COMPILED_BYTES_EACH: usize = 256;

/// Maximum product of automaton states and bytes of text between two cancellation points: some tens of milliseconds.
const STEPS_MAX: usize = 1 << 22;

/// A search for groups copies their positions with each state. This many groups cost as much as the state itself.
const GROUPS_PER_STEP: usize = 4;

/// A regular expression. Every search is a cancellation point, however long the text.
#[derive(Clone, Debug)]
pub struct Regex {
    syntax: Box<str>,
    /// If the expression is a long list of values, this decides what matches, and the automata only find the groups.
    list: Option<Arc<ValueList>>,
    whole: meta::Regex,
    /// The same without `^.*` and `.*$`, if it has these. Only an unanchored search skips ahead to a literal.
    trimmed: Option<meta::Regex>,
    /// The longest text that `whole` may search, and the length of the chunks of a longer one.
    chunk_bytes: usize,
    chunked: OnceLock<chunked::Regex>,
}

/// A match, and the text of its groups.
pub struct Captures<'t> {
    text: &'t str,
    groups: Groups,
}

/// The reason why a pattern does not compile.
#[derive(Debug, thiserror::Error)]
pub enum CompileError {
    // The last line has the reason; earlier lines quote the pattern.
    #[error("{}", .0.to_string().lines().last().unwrap_or_default().trim())]
    Syntax(Box<regex_syntax::Error>),
    #[error("expression too large")]
    TooLarge,
}

impl Regex {
    /// Compiles a pattern in the syntax of `regex-syntax`.
    pub fn new(syntax: &str) -> Result<Self, CompileError> {
        cancellation_point();
        if syntax.len() > SHORT_TEXT_BYTES_MAX
            && let Some(list) = ValueList::parse(syntax)
        {
            let of_groups = Regex::new(list.groups_syntax)?;
            let list = Some(Arc::new(list));
            return Ok(Regex { syntax: syntax.into(), list, chunk_bytes: usize::MAX, ..of_groups });
        }
        let hir = regex_syntax::parse(syntax).map_err(|error| CompileError::Syntax(Box::new(error)))?;
        let bytes_max =
            budget::COMPILED_BYTES_MAX.min(COMPILED_BYTES_MAX + COMPILED_BYTES_EACH * syntax.len());
        let config = meta::Config::new().nfa_size_limit(Some(bytes_max));
        let build = |hir: &Hir| {
            meta::Builder::new()
                .configure(config.clone())
                .build_from_hir(hir)
                .map_err(|_| CompileError::TooLarge)
        };
        let whole = build(&hir)?;
        let trimmed = without_wildcard_ends(&hir).as_ref().map(build).transpose()?;
        let steps_per_byte = states(&hir) * (1 + whole.captures_len() / GROUPS_PER_STEP);
        let chunk_bytes = (STEPS_MAX / steps_per_byte).max(1);
        Ok(Regex { syntax: syntax.into(), list: None, whole, trimmed, chunk_bytes, chunked: OnceLock::new() })
    }

    /// Returns the pattern in the syntax of `regex-syntax`.
    pub fn as_str(&self) -> &str {
        &self.syntax
    }

    /// Returns the size of the automata, without the caches of searches.
    pub fn memory_bytes(&self) -> usize {
        let list_bytes = self.list.as_deref().map_or(0, ValueList::memory_bytes);
        list_bytes + self.whole.memory_usage() + self.trimmed.as_ref().map_or(0, meta::Regex::memory_usage)
    }

    /// Returns the same search in the terms of the skip indexes.
    pub fn substring_filter(&self) -> SubstringFilter {
        if self.list.is_some() {
            // Searching the indexes for so many values would cost more than it saves.
            return SubstringFilter::Unknown;
        }
        regex_syntax::parse(&self.syntax).map_or(SubstringFilter::Unknown, |hir| substring_filter(&hir))
    }

    #[inline]
    pub fn is_match(&self, text: &str) -> bool {
        cancellation_point();
        if let Some(list) = &self.list {
            list.contains(text)
        } else if text.len() <= self.chunk_bytes {
            self.trimmed.as_ref().unwrap_or(&self.whole).is_match(text)
        } else {
            self.is_match_in_chunks(text)
        }
    }

    /// Returns whether a search of `text` needs no chunks, which are several times slower.
    pub fn searches_at_once(&self, text: &str) -> bool {
        text.len() <= self.chunk_bytes
    }

    /// Returns the leftmost match.
    pub fn captures<'t>(&self, text: &'t str) -> Option<Captures<'t>> {
        self.captures_from(text, 0)
    }

    /// Yields the matches that do not overlap. As in Go, an empty match directly after another match is skipped.
    pub fn captures_iter<'t>(&self, text: &'t str) -> impl Iterator<Item = Captures<'t>> {
        let mut previous_end = None;
        std::iter::from_fn(move || {
            let mut found = self.captures_from(text, previous_end.unwrap_or(0))?;
            if let Some(end) = previous_end.filter(|end| found.range().end == *end) {
                found = self.captures_from(text, end + text[end..].chars().next()?.len_utf8())?;
            }
            previous_end = Some(found.range().end);
            Some(found)
        })
    }

    /// Yields the names of the named groups.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.whole.group_info().all_names().filter_map(|(_, _, name)| name)
    }

    fn captures_from<'t>(&self, text: &'t str, start: usize) -> Option<Captures<'t>> {
        cancellation_point();
        if self.list.as_ref().is_some_and(|list| !list.contains(text)) {
            return None;
        }
        let mut groups = self.whole.create_captures();
        if text.len() - start <= self.chunk_bytes {
            self.whole.search_captures(&Input::new(text).range(start..), &mut groups);
        } else {
            self.chunked().search_captures(self.chunks(text, start), &mut groups);
        }
        groups.is_match().then_some(Captures { text, groups })
    }

    #[inline(never)]
    fn is_match_in_chunks(&self, text: &str) -> bool {
        self.chunked().is_match(self.chunks(text, 0))
    }

    fn chunked(&self) -> &chunked::Regex {
        self.chunked.get_or_init(|| {
            // A prefilter restarts the automaton, and could pass the same chunk many times.
            let config = chunked::Config::new().nfa_size_limit(None).auto_prefilter(false);
            let compiled = chunked::Builder::new().configure(config).build(&self.syntax);
            compiled.expect("the pattern compiled within a size limit")
        })
    }

    fn chunks<'t>(&self, text: &'t str, start: usize) -> regex_cursor::Input<Chunks<'t>> {
        let end = text.ceil_char_boundary(start + self.chunk_bytes);
        regex_cursor::Input::new(Chunks { text, chunk_bytes: self.chunk_bytes, start, end }).range(start..)
    }
}

impl<'t> Captures<'t> {
    /// Returns the byte range of the whole match.
    pub fn range(&self) -> std::ops::Range<usize> {
        self.groups.get_match().expect("only matches become captures").range()
    }

    /// Yields the name and the text of each named group. The text is empty if the group took no part in the match.
    pub fn named(&self) -> impl Iterator<Item = (&str, &'t str)> {
        let groups = self.groups.group_info().all_names().zip(self.groups.iter());
        groups.filter_map(|((_, _, name), span)| {
            Some((name?, span.map_or("", |span| &self.text[span.range()])))
        })
    }

    /// Appends `replacement` to `out`, with `$1`, `$name` and `${name}` replaced by the text of the groups.
    pub fn expand(&self, replacement: &str, out: &mut String) {
        self.groups.interpolate_string_into(self.text, replacement, out);
    }
}

/// Removes a leading `^.*` and a trailing `.*$` in which `.` matches any character. The result finds a match in the same texts.
/// Returns `None` if there is neither.
fn without_wildcard_ends(hir: &Hir) -> Option<Hir> {
    let is_wildcard = |part: &Hir| match part.kind() {
        HirKind::Repetition(repeated) => {
            (repeated.min, repeated.max) == (0, None) && *repeated.sub == Hir::dot(Dot::AnyChar)
        }
        _ => false,
    };
    let all = sequence(hir);
    let mut parts = all;
    if let [start, wildcard, rest @ ..] = parts
        && *start == Hir::look(Look::Start)
        && is_wildcard(wildcard)
    {
        parts = rest;
    }
    if let [rest @ .., wildcard, end] = parts
        && *end == Hir::look(Look::End)
        && is_wildcard(wildcard)
    {
        parts = rest;
    }
    // An empty match can fall within a character.
    let trimmed = Hir::concat(parts.to_vec());
    (parts.len() < all.len() && trimmed.properties().minimum_len() > Some(0)).then_some(trimmed)
}

/// Estimates how many states of the expression's automaton can be active at once.
fn states(hir: &Hir) -> usize {
    match hir.kind() {
        HirKind::Empty | HirKind::Class(_) | HirKind::Look(_) => 1,
        HirKind::Literal(literal) => literal.0.len(),
        HirKind::Repetition(repeated) => {
            1 + states(&repeated.sub) * repeated.max.unwrap_or(repeated.min).max(1) as usize
        }
        HirKind::Capture(group) => 2 + states(&group.sub),
        HirKind::Concat(parts) | HirKind::Alternation(parts) => parts.iter().map(states).sum(),
    }
}

/// A text in chunks that end at character boundaries. Each move to another chunk is a cancellation point.
struct Chunks<'t> {
    text: &'t str,
    chunk_bytes: usize,
    /// The byte range of the current chunk.
    start: usize,
    end: usize,
}

impl Cursor for Chunks<'_> {
    fn chunk(&self) -> &[u8] {
        &self.text.as_bytes()[self.start..self.end]
    }

    fn advance(&mut self) -> bool {
        cancellation_point();
        if self.end == self.text.len() {
            return false;
        }
        (self.start, self.end) = (self.end, self.text.ceil_char_boundary(self.end + self.chunk_bytes));
        true
    }

    fn backtrack(&mut self) -> bool {
        cancellation_point();
        if self.start == 0 {
            return false;
        }
        let start = self.text.floor_char_boundary(self.start.saturating_sub(self.chunk_bytes));
        (self.start, self.end) = (start, self.start);
        true
    }

    fn total_bytes(&self) -> Option<usize> {
        Some(self.text.len())
    }

    fn offset(&self) -> usize {
        self.start
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn patterns() -> impl Strategy<Value = String> {
        let leaves =
            ["a", "b", "ab", "é", ".", "[^a]", "^", "$", "(?m:^)", "(?m:$)", r"(?-u:\b)", r"(?-u:\B)", ""];
        prop::sample::select(leaves.to_vec()).prop_map(String::from).prop_recursive(3, 12, 3, |inner| {
            let repeats = prop::sample::select(vec!["", "*", "+", "?", "*?", "{2}"]);
            prop_oneof![
                prop::collection::vec(inner.clone(), 2..4).prop_map(|parts| parts.concat()),
                prop::collection::vec(inner.clone(), 2..4)
                    .prop_map(|parts| format!("(?:{})", parts.join("|"))),
                (inner, repeats).prop_map(|(part, repeat)| format!("({part}){repeat}")),
            ]
        })
    }

    #[test]
    fn a_label_matcher_for_a_substring_is_unanchored() {
        let is_trimmed = |pattern| crate::regexp::whole(pattern).unwrap().trimmed.is_some();
        assert_eq!(
            [".*a.*", "(?s).*a", "(?i)a.*", "a.*b", ".*"].map(is_trimmed),
            [true, true, true, false, false]
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2000))]
        #[test]
        fn wildcard_ends_do_not_change_what_matches(
            pattern in patterns(),
            ends in prop::array::uniform2(prop::sample::select(vec!["", "(?s:.*)", "(?s:.*?)", ".*", "(?s:.+)"])),
            text in "[ab é\n😀]{0,12}",
        ) {
            let pattern = format!("^{}{pattern}{}$", ends[0], ends[1]);
            let expected = regex::Regex::new(&pattern).unwrap().is_match(&text);
            prop_assert_eq!(Regex::new(&pattern).unwrap().is_match(&text), expected);
        }

        #[test]
        fn chunks_of_any_size_match_like_the_whole_text(
            pattern in patterns(),
            text in "[ab é\n😀]{0,12}",
            chunk_bytes in 1..16_usize,
        ) {
            const GROUPS: &str = "<$0|$1|$2|$3>";
            let reference = regex::Regex::new(&pattern).unwrap();
            let expected = reference.captures_iter(&text).map(|found| {
                let mut groups = String::new();
                found.expand(GROUPS, &mut groups);
                (found.get_match().range(), groups)
            });
            let regex = Regex { chunk_bytes, ..Regex::new(&pattern).unwrap() };
            let matches = regex.captures_iter(&text).map(|found| {
                let mut groups = String::new();
                found.expand(GROUPS, &mut groups);
                (found.range(), groups)
            });
            prop_assert_eq!(Vec::from_iter(matches), Vec::from_iter(expected));
            prop_assert_eq!(regex.is_match(&text), reference.is_match(&text));
        }
    }
}
