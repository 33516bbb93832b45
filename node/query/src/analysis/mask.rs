//! Replaces the variable words of a message with a placeholder, so that the messages of one statement become equal.

/// The placeholder, which is also the unnamed capture of LogQL patterns.
pub(super) const VARIABLE: &str = "<_>";

/// The rest of a message becomes one variable once its masked text has this length in bytes.
const TEXT_BYTES_MAX: usize = 1024;
/// A longer word is a variable.
const WORD_BYTES_MAX: usize = 256;

const DAYS_AND_MONTHS: [&str; 19] = [
    "Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun", "Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug",
    "Sep", "Oct", "Nov", "Dec",
];

fn is_delimiter(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'=' | b',' | b';' | b'(' | b')' | b'[' | b']' | b'{' | b'}' | b'"' | b'\'')
}

fn is_variable(word: &str) -> bool {
    word.len() > WORD_BYTES_MAX
        || word.bytes().any(|byte| byte.is_ascii_digit() || byte == b'/')
        || word.len() == 3 && DAYS_AND_MONTHS.contains(&word)
}

/// Sets `masked` to `message` with each variable replaced. A variable is a word with a digit or a slash, a day or a month,
/// or everything after the first line. Variables that only spaces separate become one.
pub(crate) fn mask(message: &str, masked: &mut String) {
    masked.clear();
    let line_end = memchr::memchr2(b'\n', b'\r', message.as_bytes()).unwrap_or(message.len());
    let mut rest = &message[..line_end];
    while !rest.is_empty() && masked.len() < TEXT_BYTES_MAX {
        let (word, after) = rest.split_at(rest.bytes().position(is_delimiter).unwrap_or(rest.len()));
        if is_variable(word) {
            push_variable(masked);
        } else {
            masked.push_str(word);
        }
        let delimiter;
        (delimiter, rest) = after.split_at(after.len().min(1));
        masked.push_str(delimiter);
    }
    if !rest.is_empty() || line_end < message.len() {
        push_variable(masked);
    }
}

fn push_variable(masked: &mut String) {
    let trimmed = masked.trim_end_matches(' ');
    if trimmed.ends_with(VARIABLE) { masked.truncate(trimmed.len()) } else { masked.push_str(VARIABLE) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_replaced_and_joined() {
        let mut masked = String::new();
        for (message, expected) in [
            ("user 17 logged in", "user <_> logged in"),
            ("Mon Jan  5 10:00:01 GET /a took=3ms (ok)", "<_> GET <_> took=<_> (ok)"),
            (r#"{"id":"a1","état":"prêt"}"#, r#"{"id":"<_>","état":"prêt"}"#),
            ("panic: boom\n  at main", "panic: boom<_>"),
            ("code 5\nmore", "code <_>"),
            ("", ""),
        ] {
            mask(message, &mut masked);
            assert_eq!(masked, expected);
        }
        mask(&"word ".repeat(5000), &mut masked);
        assert!(masked.len() < 2 * TEXT_BYTES_MAX && masked.ends_with(VARIABLE));
    }
}
