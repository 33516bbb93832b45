//! Tells the timestamps of a file's lines from the dates in its messages, by their form and position.

use std::sync::LazyLock;

use regex::Regex;
use serde::{Deserialize, Serialize};

/// The text that can precede the timestamp of a header: a syslog priority, Redis' process and role, a level, a weekday and brackets.
static HEADER_PREFIX: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r"(?x-u)
        ^ (?: <\d+> (?: 1\  )? | \d+:[CMSX]\  )?
        (?: \ {0,3} \[? (?: TRACE | DEBUG | INFO | NOTICE | WARN | WARNING | ERROR | SEVERE | CRITICAL | FATAL | [DIWEF], )
            [\]:|\t\ -]+ )?
        \[? (?: (?: Mon | Tue | Wed | Thu | Fri | Sat | Sun ) ,?\  )? $";
    Regex::new(pattern).expect("the pattern is valid")
});

/// A word, or a bracketed group of words such as a thread name.
static WORD: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"(?:\[[^\]]*\]|\S)+").expect("the pattern is valid"));

/// A date after one of these words is part of a sentence.
const PROSE: [&str; 14] =
    ["after", "at", "before", "by", "for", "from", "is", "of", "on", "since", "till", "to", "until", "was"];

/// The notation of a timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Form {
    /// The index of a known date format, and the character between the date and the time of day.
    Date(usize, char),
    /// A match of `--time-format`.
    Custom,
    Unix,
    /// The index of a known JSON or logfmt field.
    Field(usize),
}

/// How and where a line has a timestamp. The lines that one logger writes have the same layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Layout {
    /// Whether the position is that of a header in any file. Other positions count only if they are usual in the file.
    pub(super) is_header: bool,
    pub(super) form: Form,
    /// The number of words before the timestamp. Indentation counts as one.
    words: usize,
    /// The punctuation before the timestamp.
    separator: Option<char>,
    /// Whether an offset or the name of a zone follows the time.
    has_zone: bool,
    /// Whether the clock has 12 hours.
    has_half: bool,
}

impl Layout {
    /// Returns a layout that does not depend on a position, such as that of a field.
    pub(super) fn of(form: Form, is_header: bool) -> Self {
        Layout { is_header, form, words: 0, separator: None, has_zone: false, has_half: false }
    }

    /// Returns the layout of a timestamp that follows `prefix`; `None` if it is part of a sentence.
    pub(super) fn after(prefix: &str, form: Form) -> Option<Self> {
        let is_header = HEADER_PREFIX.is_match(prefix);
        let last_word = prefix.trim_end_matches([' ', '\'', '"', '(', ':']).rsplit(' ').next()?;
        let words = WORD.find_iter(prefix).count() + usize::from(!is_header && is_indented(prefix));
        let separator = prefix.trim_end().chars().next_back().filter(char::is_ascii_punctuation);
        let is_prose = PROSE.iter().any(|word| word.eq_ignore_ascii_case(last_word));
        (!is_prose).then_some(Layout { is_header, form, words, separator, has_zone: false, has_half: false })
    }

    pub(super) fn with_zone(self, has_zone: bool) -> Self {
        Layout { has_zone, ..self }
    }

    pub(super) fn with_half(self, has_half: bool) -> Self {
        Layout { has_half, ..self }
    }

    /// Returns whether this may be the `usual` layout with a longer or shorter prefix, such as another thread name.
    pub(super) fn resembles(self, usual: Layout) -> bool {
        !usual.is_header && self.form == usual.form
    }

    /// Returns the most frequent layout of a file's first lines; of equally frequent ones, the earliest. `lines` has `None`
    /// for a line without a timestamp, and omits it if it is indented.
    pub(super) fn usual(lines: &[Option<Layout>]) -> Option<Self> {
        let count = |layout: &Layout| lines.iter().flatten().filter(|other| *other == layout).count();
        let starts_with_header = lines.iter().flatten().next()?.is_header;
        // The dates of a few messages must not become the times of a file whose own timestamps have an unknown format.
        let is_eligible = |layout: &&Layout| {
            let lines_per_match_max = if lines[0] == Some(**layout) { 10 } else { 2 };
            let is_frequent =
                layout.form == Form::Custom || count(layout) * lines_per_match_max >= lines.len();
            layout.is_header || !starts_with_header && is_frequent
        };
        lines.iter().flatten().filter(is_eligible).rev().max_by_key(|of| (count(of), of.is_header)).copied()
    }
}

pub(super) fn is_indented(line: &str) -> bool {
    line.starts_with([' ', '\t'])
}
