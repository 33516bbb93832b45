//! Formats a query. Only the space between tokens changes, so the meaning cannot.

use oteld_query_foundation::QueryError;

use super::super::plan::validate;
use super::lexer::{self, Token, TokenKind};
use super::log::BARE_STAGES;

/// An expression that is longer than this, in bytes, is split into lines.
const WIDTH: usize = 100;

/// The words that are neither functions nor operands.
const KEYWORDS: [&str; 11] =
    ["by", "without", "on", "ignoring", "group_left", "group_right", "and", "or", "unless", "bool", "offset"];

/// The source of a token, and whether a space precedes it within a line.
type Word<'a> = (&'a str, bool);

/// Returns `text` with uniform spacing and without comments. A long query gets one line per stage.
///
/// # Errors
/// If the query is invalid, or longer than `length_max` bytes.
pub fn format_query(text: &str, length_max: usize) -> Result<String, QueryError> {
    validate(super::parse(text, length_max)?)?;
    let mut tokens = lexer::tokens(text)?;
    let mut out = String::new();
    tokens.pop();
    let word = |(index, token): (usize, &Token)| (&text[token.at..token.end], has_space(&tokens[..=index]));
    write(&tokens.iter().enumerate().map(word).collect::<Vec<_>>(), 0, &mut out);
    Ok(out)
}

/// Returns whether a space precedes the last of `tokens`.
fn has_space(tokens: &[Token]) -> bool {
    use TokenKind::{End, Identifier, Quantity, Symbol};
    let back = |distance| tokens.iter().nth_back(distance).map_or(&End, |token| &token.kind);
    let is_in = |words: &[&str], name: &str| words.iter().any(|word| word.eq_ignore_ascii_case(name));
    match (back(2), back(1), back(0)) {
        (_, Symbol("(" | "{" | "[" | "=" | "=~" | "!"), _)
        | (_, _, Symbol(")" | "}" | "[" | "]" | "," | "=" | "=~")) => false,
        (_, Identifier(name), Symbol("(")) => is_in(&KEYWORDS, name),
        // A matcher has no spaces, unlike a line filter.
        (_, Identifier(name), Symbol("!=" | "!~")) | (Identifier(name), Symbol("!=" | "!~"), _) => {
            is_in(&BARE_STAGES, name)
        }
        // A sign has no space, unlike an operator.
        (left, Symbol("-" | "+"), _) => matches!(left, Quantity(_) | Symbol(")")),
        _ => true,
    }
}

fn write(mut words: &[Word<'_>], depth: usize, out: &mut String) {
    let new_line = |out: &mut String, depth: usize| out.extend(["\n", &"  ".repeat(depth)]);
    let is_long =
        words.iter().map(|(text, has_space)| text.len() + usize::from(*has_space)).sum::<usize>() > WIDTH;
    let mut previous = "";
    while let Some((&(text, has_space), rest)) = words.split_first() {
        words = rest;
        if is_long
            && has_space
            && (text.starts_with('|') || text.starts_with('!') && ![")", "|"].contains(&previous))
        {
            new_line(out, depth + 1);
        } else if has_space && !previous.is_empty() {
            out.push(' ');
        }
        out.push_str(text);
        previous = text;
        if is_long && text == "(" {
            let (inside, rest) = words.split_at(closing_parenthesis(words));
            if inside.iter().any(|(text, _)| *text == "{") {
                new_line(out, depth + 1);
                write(inside, depth + 1, out);
                new_line(out, depth);
                words = rest;
            }
        }
    }
}

/// Returns the index of the first unmatched `)`.
fn closing_parenthesis(words: &[Word<'_>]) -> usize {
    let mut depth = 1;
    let closes = |(text, _): &Word<'_>| {
        depth += i32::from(*text == "(") - i32::from(*text == ")");
        depth == 0
    };
    words.iter().position(closes).expect("the query was parsed")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_stages_are_reported() {
        for text in ["{a=`b`} | pattern `<a> <a>`", "sum(rate({a=`b`} | regexp `(` [1m]))"] {
            assert!(format_query(text, 1000).is_err(), "{text}");
        }
    }

    #[test]
    fn spacing_is_uniform_and_long_queries_are_split() {
        let long = "x".repeat(WIDTH);
        for (text, formatted) in [
            (
                "{ a = \"b\" ,c !~ `d` } # why\n|json!=\"x\"|n>=-5",
                "{a=\"b\", c!~`d`} | json != \"x\" | n >= -5",
            ),
            (
                r#"sum by(a,b)( rate ({a="b"} [ 5m ]offset 1h))-1"#,
                r#"sum by (a, b) (rate({a="b"}[5m] offset 1h)) - 1"#,
            ),
            (
                &format!("sum by(a)(rate({{a=`b`}}!=`{long}`|json[1m]))"),
                &format!("sum by (a) (\n  rate(\n    {{a=`b`}}\n      != `{long}`\n      | json[1m]\n  )\n)"),
            ),
        ] {
            assert_eq!(format_query(text, 1000).unwrap(), formatted);
        }
    }
}
