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

const DELIMITER: u8 = 1;
/// A byte that makes its word a variable.
const VARYING: u8 = 2;

/// The class of each byte. A lookup avoids comparisons, whose branches are unpredictable.
const CLASSES: [u8; 256] = {
    let mut classes = [0; 256];
    let mut byte = 0;
    while byte < classes.len() {
        classes[byte] = match byte as u8 {
            b' ' | b'\t' | b'=' | b',' | b';' | b'(' | b')' | b'[' | b']' | b'{' | b'}' | b'"' | b'\'' => {
                DELIMITER
            }
            b'0'..=b'9' | b'/' => VARYING,
            _ => 0,
        };
        byte += 1;
    }
    classes
};

/// Sets `masked` to `message` with each variable replaced. A variable is a word with a digit or a slash, a day or a month,
/// or everything after the first line. Variables that only spaces separate become one.
pub fn mask(message: &str, masked: &mut String) {
    masked.clear();
    let line_end = memchr::memchr2(b'\n', b'\r', message.as_bytes()).unwrap_or(message.len());
    let line = &message.as_bytes()[..line_end];
    // The text between two variables is copied at once.
    let mut copied = 0;
    let mut start = 0;
    while start < line_end && masked.len() + start - copied < TEXT_BYTES_MAX {
        let (len, is_variable) = first_word(&line[start..]);
        if is_variable {
            masked.push_str(&message[copied..start]);
            push_variable(masked);
            copied = start + len;
        }
        start = line_end.min(start + len + 1);
    }
    masked.push_str(&message[copied..start]);
    if start < message.len() {
        push_variable(masked);
    }
}

/// Returns the length of the word at the start of `text`, and whether it is a variable.
fn first_word(text: &[u8]) -> (usize, bool) {
    let classes = text.iter().map(|byte| CLASSES[usize::from(*byte)]).take_while(|class| *class != DELIMITER);
    let (len, seen) = classes.fold((0, 0), |(len, seen), class| (len + 1, seen | class));
    let is_date =
        || text[0].is_ascii_uppercase() && DAYS_AND_MONTHS.iter().any(|name| name.as_bytes() == &text[..3]);
    (len, seen == VARYING || len > WORD_BYTES_MAX || len == 3 && is_date())
}

fn push_variable(masked: &mut String) {
    let end = masked.bytes().rposition(|byte| byte != b' ').map_or(0, |last| last + 1);
    if masked.as_bytes()[..end].ends_with(VARIABLE.as_bytes()) {
        masked.truncate(end)
    } else {
        masked.push_str(VARIABLE)
    }
}

/// Returns a masked logfmt line with its fields sorted, because some senders write them in random order. Returns `None`
/// unless the whole text consists of `key=value` fields.
pub(super) fn with_sorted_fields(masked: &str) -> Option<String> {
    let mut fields = Vec::new();
    let mut rest = masked.trim();
    while !rest.is_empty() {
        let key_len = rest.find([' ', '"', '='])?;
        let value = rest[key_len..].strip_prefix('=')?;
        let (field, after) = rest.split_at(key_len + 1 + value_len(value)?);
        fields.push(field);
        rest = after.trim_start();
    }
    fields.sort_unstable();
    Some(fields.join(" "))
}

/// Returns the length of the logfmt value at the start of `text`; `None` if it lacks its closing quote.
fn value_len(text: &str) -> Option<usize> {
    if !text.starts_with('"') {
        return Some(text.find(' ').unwrap_or(text.len()));
    }
    let mut index = 1;
    loop {
        match text.as_bytes().get(index)? {
            b'"' => return Some(index + 1),
            b'\\' => index += 2,
            _ => index += 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn masking_equals_a_replacement_of_each_word(message in "([a1/é =(]|Mon|  ){0,30}") {
            let mut expected = String::new();
            for part in message.split_inclusive([' ', '=', '(']) {
                let word = part.trim_end_matches([' ', '=', '(']);
                if word.contains(['1', '/']) || word == "Mon" {
                    push_variable(&mut expected);
                } else {
                    expected += word;
                }
                expected += &part[word.len()..];
            }
            let mut masked = String::new();
            mask(&message, &mut masked);
            prop_assert_eq!(masked, expected);
        }
    }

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
