//! Character classes and case mappings that Go defines differently from Rust.

use std::sync::LazyLock;

use oteld_env::cancellation_point;
use regex_syntax::hir::{Class, ClassUnicode, HirKind};

static PRINTABLE: LazyLock<ClassUnicode> = LazyLock::new(|| class(r"[\pL\pM\pN\pP\pS]"));
static CASED: LazyLock<ClassUnicode> = LazyLock::new(|| class(r"\p{Cased}"));
static HAS_TITLE_CASE: LazyLock<ClassUnicode> = LazyLock::new(|| class(r"\p{Changes_When_Titlecased}"));

/// Characters that continue a word, and punctuation that does so unless it is repeated (Unicode annex 29).
static WORD: LazyLock<ClassUnicode> =
    LazyLock::new(|| class(r"[\p{wb=LE}\p{wb=HL}\p{wb=NU}\p{wb=EX}\p{wb=Extend}\p{wb=FO}\p{wb=ZWJ}]"));
static WORD_PUNCTUATION: LazyLock<ClassUnicode> = LazyLock::new(|| class(r"[\p{wb=ML}\p{wb=MB}\p{wb=SQ}]"));

fn class(pattern: &str) -> ClassUnicode {
    match regex_syntax::parse(pattern).expect("the pattern is valid").into_kind() {
        HirKind::Class(Class::Unicode(class)) => class,
        _ => unreachable!("the pattern is a class"),
    }
}

fn contains(class: &ClassUnicode, c: char) -> bool {
    let ranges = class.ranges();
    ranges.get(ranges.partition_point(|range| range.end() < c)).is_some_and(|range| range.start() <= c)
}

/// Same as Go's `unicode.IsPrint`.
pub(super) fn is_printable(c: char) -> bool {
    if c.is_ascii() { !c.is_ascii_control() } else { contains(&PRINTABLE, c) }
}

/// Maps each character to one upper-case character, so `ß` stays.
pub(super) fn upper_case(text: &str) -> String {
    text.chars()
        .map(|c| if c.to_uppercase().len() == 1 { c.to_uppercase().next().unwrap_or(c) } else { c })
        .collect()
}

/// Maps each character to one lower-case character, regardless of its position in a word.
pub(super) fn lower_case(text: &str) -> String {
    text.chars().map(|c| c.to_lowercase().next().unwrap_or(c)).collect()
}

/// Capitalizes the first cased letter of each word. Unlike in Loki's `title`, `.`, `:` and `'` do not end a word.
pub(super) fn title_case(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut is_capitalized = false;
    let mut follows_punctuation = false;
    for c in text.chars() {
        cancellation_point();
        match c {
            _ if is_capitalized || !contains(&HAS_TITLE_CASE, c) => out.push(c),
            // Digraphs have a title case of their own.
            'Ǆ'..='ǆ' => out.push('ǅ'),
            'Ǉ'..='ǉ' => out.push('ǈ'),
            'Ǌ'..='ǌ' => out.push('ǋ'),
            'Ǳ'..='ǳ' => out.push('ǲ'),
            'ŉ' => out.extend(c.to_uppercase()),
            _ => {
                let mut upper = c.to_uppercase();
                out.extend(upper.next());
                out.extend(upper.flat_map(char::to_lowercase));
            }
        }
        let is_punctuation = contains(&WORD_PUNCTUATION, c);
        let continues_word = if is_punctuation { !follows_punctuation } else { contains(&WORD, c) };
        is_capitalized = contains(&CASED, c) || is_capitalized && continues_word;
        follows_punctuation = is_punctuation;
    }
    out
}
