//! Formats strings and characters.

use std::fmt::Write;

use oteld_env::cancellation_point;

use super::Flags;
use crate::template::unicode::is_printable;

/// Appends a formatted string. Returns false if the verb does not apply to strings.
pub(super) fn write_string(out: &mut String, verb: char, flags: &Flags, text: &str) -> bool {
    let end = flags.precision.and_then(|count| text.char_indices().nth(count));
    let cut = end.map_or(text, |(end, _)| &text[..end]);
    let needs_escape = |c: char| c.is_ascii_control() && c != '\t' || matches!(c, '`' | '\u{FEFF}');
    match verb {
        's' | 'v' if !flags.go_syntax => flags.pad(out, cut),
        'q' if flags.sharp && !cut.contains(needs_escape) => flags.pad(out, &format!("`{cut}`")),
        'q' | 'v' => flags.pad(out, &quoted(cut, '"', flags.plus)),
        'x' => flags.pad(out, &hexadecimal(text, flags)),
        'X' => flags.pad(out, &hexadecimal(text, flags).to_ascii_uppercase()),
        _ => return false,
    }
    true
}

/// Returns a Go literal. With `is_ascii`, it also escapes the printable characters outside of ASCII.
pub(super) fn quoted(text: &str, quote: char, is_ascii: bool) -> String {
    let mut out = String::with_capacity(text.len() + 2);
    out.push(quote);
    for c in text.chars() {
        cancellation_point();
        let code = u32::from(c);
        match c {
            _ if c == quote || c == '\\' => out.extend(['\\', c]),
            _ if is_printable(c) && (c.is_ascii() || !is_ascii) => out.push(c),
            '\x07'..='\r' => out.extend(['\\', char::from(b"abtnvfr"[code as usize - 7])]),
            '\0'..='\x7f' => out.push_str(&format!("\\x{code:02x}")),
            '\u{80}'..='\u{FFFF}' => out.push_str(&format!("\\u{code:04x}")),
            _ => out.push_str(&format!("\\U{code:08x}")),
        }
    }
    out.push(quote);
    out
}

fn hexadecimal(text: &str, flags: &Flags) -> String {
    let mut out = String::new();
    for (index, byte) in text.bytes().take(flags.precision.unwrap_or(usize::MAX)).enumerate() {
        cancellation_point();
        let separator = if flags.space && index > 0 { " " } else { "" };
        let prefix = if flags.sharp && (flags.space || index == 0) { "0x" } else { "" };
        write!(out, "{separator}{prefix}{byte:02x}").expect("writing to a string cannot fail");
    }
    out
}
