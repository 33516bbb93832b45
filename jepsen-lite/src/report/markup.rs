//! HTML escaping for text from a history.

use std::fmt::Write as _;

/// Maximum characters per string. Longer strings are truncated with a note.
const TEXT_CHARS_MAX: usize = 2000;

/// Escapes and truncates `raw` for use as HTML element content.
pub(super) fn text(raw: &str) -> String {
    let mut out = String::with_capacity(raw.len().min(TEXT_CHARS_MAX));
    for (place, c) in raw.chars().enumerate() {
        if place == TEXT_CHARS_MAX {
            let _ = write!(out, "… (of {} bytes)", raw.len());
            break;
        }
        match c {
            '&' => out.push_str("&amp;"),
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '\n' => out.push(c),
            // Replace control characters and bidirectional overrides.
            c if c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}') => {
                out.push('\u{fffd}');
            }
            c => out.push(c),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_escaped() {
        assert_eq!(text("<script>&\u{7}\u{202e}"), "&lt;script&gt;&amp;\u{fffd}\u{fffd}");
        assert!(text(&"<".repeat(1_000_000)).len() < 10_000);
    }
}
