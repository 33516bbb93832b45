//! Bounds the length of computed label values, which nested functions would otherwise grow exponentially.

use crate::regexp::Captures;
use crate::{QueryError, QueryErrorKind};

/// Maximum length of a label value that `label_replace` or `label_join` produces.
const LABEL_VALUE_BYTES_MAX: usize = 64 << 10;

/// Fails if a value of `bytes` bytes is too long. `function` names its producer in the error message.
pub fn check_length(function: &str, bytes: usize) -> Result<(), QueryError> {
    if bytes <= LABEL_VALUE_BYTES_MAX {
        return Ok(());
    }
    let message = format!("{function}() exceeded the limit of {LABEL_VALUE_BYTES_MAX} bytes per label value");
    Err(QueryError::new(QueryErrorKind::Limit, message))
}

/// Expands the `$name` references of a `label_replace` replacement. Fails before building a value that is too
/// long.
pub fn expand(captures: &Captures<'_>, replacement: &str) -> Result<String, QueryError> {
    let mut value = String::new();
    if replacement.len().saturating_mul(captures.range().len().max(1)) > LABEL_VALUE_BYTES_MAX {
        // Measure one reference at a time. `$$` is an escaped dollar sign.
        let mut bytes = replacement.matches("$$").count();
        for mut rest in replacement.split("$$") {
            while !rest.is_empty() {
                let (before, last) = rest.split_at(rest.rfind('$').unwrap_or(0));
                captures.expand(last, &mut value);
                bytes += value.len();
                check_length("label_replace", bytes)?;
                value.clear();
                rest = before;
            }
        }
    }
    captures.expand(replacement, &mut value);
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_applies_to_the_exact_expanded_length() {
        let source = "x".repeat(LABEL_VALUE_BYTES_MAX / 2 - 1);
        let captures = crate::regexp::whole("(.*)").unwrap().captures(&source).unwrap();
        assert_eq!(expand(&captures, "$1$$1${1}").unwrap().len(), LABEL_VALUE_BYTES_MAX);
        assert_eq!(expand(&captures, "-$1$$1${1}").unwrap_err().kind, QueryErrorKind::Limit);
    }
}
