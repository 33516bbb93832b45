//! Checks that a list of test cases uses every variant of an enum.

use std::fmt::Debug;

/// Asserts that each variant of the enum `name` in `source` follows `prefix` in the debug form of `cases`.
pub(crate) fn assert_covers(cases: &impl Debug, source: &str, name: &str, prefix: &str) {
    fn word(text: &str) -> &str {
        text.split(|c: char| !c.is_alphanumeric()).next().unwrap()
    }
    let (_, body) = source.split_once(&format!("pub enum {name} {{\n")).unwrap();
    let lines = body.lines().take_while(|line| *line != "}").filter_map(|line| line.strip_prefix("    "));
    let cases = format!("{cases:?}");
    for variant in lines.map(word).filter(|variant| !variant.is_empty()) {
        let is_covered = cases.split(prefix).skip(1).any(|rest| word(rest) == variant);
        assert!(is_covered, "no memory test uses {name}::{variant}");
    }
}
