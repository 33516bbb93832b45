//! The keys of a table of lines are their source text, such as `"status":` or ` msg="`. This module interprets them.

/// The key of the group that has the members of a JSON line.
pub(in super::super) const JSON_ROOT: &str = "{";
/// The key of the group that has the pairs of a logfmt line.
pub(in super::super) const LOGFMT_ROOT: &str = "";

/// Returns the name that a parser finds in `key`; `None` if it has none, as white space does.
pub(in super::super) fn name(key: &str) -> Option<&str> {
    let key = key.trim_start_matches(|character| character <= ' ');
    let (name, _) = key.strip_prefix('"').map_or_else(|| key.split_once('='), |rest| rest.split_once('"'))?;
    Some(name)
}

/// Returns the text that follows the value or the members of `key`.
pub(in super::super) fn closer(key: &str) -> &'static str {
    match key.as_bytes().last() {
        Some(b'"') => "\"",
        Some(b'[') => "]",
        Some(b'{') => "}",
        _ => "",
    }
}

/// Returns whether a comma separates `key` from a preceding member of the group `group_key`.
pub(super) fn follows_comma(group_key: &str, key: &str) -> bool {
    group_key.ends_with('{') && name(key).is_some()
}
