//! Parses YAML into an untyped tree. The parser is compiled once per target type, so callers convert the tree.

use serde_json::Value;
use serde_saphyr::{DuplicateKeyPolicy, Options, UserMessageFormatter};
use thiserror::Error;

/// A syntax error in a YAML document.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("{message}")]
pub struct YamlError {
    /// Has the line and the column, but no source text.
    message: String,
}

/// Parses one YAML document. An empty document is null.
///
/// # Errors
/// Returns the first syntax error.
pub fn parse_yaml(bytes: &[u8]) -> Result<Value, YamlError> {
    let mut options = Options::default();
    // Names and modes such as `off`, `007`, `1_0` and `0XA` are text.
    options.strict_booleans = true;
    options.leading_zero_numbers_as_strings = true;
    options.allow_numeric_underscores = false;
    options.lowercase_radix_prefixes_only = true;
    options.duplicate_keys = DuplicateKeyPolicy::LastWins;
    // No key accepts a map, so `!env TOKEN` is rejected instead of being read as the text `TOKEN`.
    options.local_tags_as_maps = true;
    // The lines around an error could contain a secret.
    options.with_snippet = false;
    serde_saphyr::from_slice_with_options(bytes, options)
        .map_err(|error| YamlError { message: error.render_with_formatter(&UserMessageFormatter) })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ambiguous_scalars_are_text() {
        for text in ["no", "off", "y", "007", "1_000", "0XFF", "1:30", "2026-01-01", "inf"] {
            assert_eq!(parse_yaml(format!("k: {text}").as_bytes()), Ok(json!({ "k": text })));
        }
        assert_eq!(
            parse_yaml(b"[true, 7, 0x1F, 1e3, '1e3', ~]"),
            Ok(json!([true, 7, 31, 1000.0, "1e3", null]))
        );
    }

    #[test]
    fn last_duplicate_key_wins() {
        assert_eq!(parse_yaml(b"a: 1\na: 2"), Ok(json!({ "a": 2 })));
    }

    #[test]
    fn tags_are_not_dropped() {
        assert_eq!(parse_yaml(b"k: !env TOKEN"), Ok(json!({ "k": { "env": "TOKEN" } })));
    }

    #[test]
    fn syntax_error_has_a_position_but_no_source_text() {
        let error = parse_yaml(b"a: secret\nb: \"secret").unwrap_err().to_string();
        assert!(error.contains("line 2") && !error.contains("secret"), "{error}");
    }
}
