//! Matches a long list of literal values with a hash set.
//!
//! Grafana expands a variable to `(a|b|…)`. With thousands of values, the syntax tree and the automata would take tens of
//! megabytes, in every panel, and on every thread that scans.

use foldhash::HashSet;
use regex_syntax::is_meta_character;

/// The forms of a list: the text before the values, the text after them, and an expression that has the same groups and
/// matches anything.
const FORMS: [(&str, &str, &str); 4] = [
    ("^(?s:(?:", "))$", "^(?s:.*)$"),
    ("^(?s:(", "))$", "^(?s:(.*))$"),
    ("^(?s:^(", ")$)$", "^(?s:(.*))$"),
    ("^(?s:", ")$", "^(?s:.*)$"),
];

/// The values that an anchored alternation of literals matches.
#[derive(Debug)]
pub(super) struct ValueList {
    values: HashSet<Box<str>>,
    /// Finds the groups in a value of the list.
    pub(super) groups_syntax: &'static str,
}

impl ValueList {
    /// Returns `None` unless `syntax` is a result of [`super::whole_syntax`] that only lists literals.
    pub(super) fn parse(syntax: &str) -> Option<Self> {
        FORMS.into_iter().find_map(|(prefix, suffix, groups_syntax)| {
            let values = literals(syntax.strip_prefix(prefix)?.strip_suffix(suffix)?)?;
            Some(ValueList { values, groups_syntax })
        })
    }

    pub(super) fn contains(&self, text: &str) -> bool {
        self.values.contains(text)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.values.iter().map(|value| value.len() + 2 * size_of::<Box<str>>()).sum()
    }
}

/// Returns the branches of an alternation; `None` if any is not a literal.
fn literals(alternation: &str) -> Option<HashSet<Box<str>>> {
    let mut values: HashSet<Box<str>> = HashSet::default();
    let mut value = String::new();
    let mut chars = alternation.chars();
    while let Some(c) = chars.next() {
        match c {
            '|' => _ = values.insert(std::mem::take(&mut value).into()),
            '\\' => value.push(chars.next().filter(|escaped| is_meta_character(*escaped))?),
            _ if is_meta_character(c) => return None,
            _ => value.push(c),
        }
    }
    values.insert(value.into());
    Some(values)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::regexp::{whole, whole_syntax};

    #[test]
    fn thousands_of_pods_need_little_memory() {
        let pods = Vec::from_iter((0..5000).map(|number| format!("checkout-7d9f8b6c5d-{number}"))).join("|");
        for pattern in [pods.clone(), format!("({pods})"), format!("(?:{pods})"), format!("^({pods})$")] {
            let regex = whole(&pattern).unwrap();
            assert!(regex.memory_bytes() < 1 << 19, "{}", regex.memory_bytes());
            for (pod, is_listed) in [("checkout-7d9f8b6c5d-4999", true), ("checkout-7d9f8b6c5d-5000", false)]
            {
                assert_eq!((regex.is_match(pod), regex.captures(pod).is_some()), (is_listed, is_listed));
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(500))]
        #[test]
        fn a_list_matches_and_captures_like_its_expression(
            parts in prop::collection::vec(prop::sample::select(vec![
                "a", "a", "é", "-", "|", "|", "|", r"\.", r"\|", r"\)", r"\\", "\n", ".", "*", ")|(", "$",
            ]), 0..6),
            (open, close) in prop::sample::select(vec![("", ""), ("(", ")"), ("(?:", ")"), ("^(", ")$")]),
            texts in prop::collection::vec(r"[aé.|)\\\n-]{0,2}", 20),
        ) {
            let syntax = whole_syntax(&format!("{open}{}{close}", parts.concat())).unwrap_or_default();
            if let Some(list) = ValueList::parse(&syntax) {
                let reference = regex::Regex::new(&syntax).unwrap();
                let of_groups = regex::Regex::new(list.groups_syntax).unwrap();
                let groups = |found: regex::Captures<'_>| Vec::from_iter(found.iter().map(|group| group.map(|of| of.range())));
                for text in texts.iter().map(String::as_str).chain(list.values.iter().map(|value| &**value)) {
                    let found = of_groups.captures(text).filter(|_| list.contains(text));
                    prop_assert_eq!(found.map(groups), reference.captures(text).map(groups));
                }
            }
        }
    }
}
