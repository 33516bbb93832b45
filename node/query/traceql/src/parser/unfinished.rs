//! Parses incomplete queries, to narrow autocompletion of attribute names and values.

use super::Parser;
use crate::ast::{Expr, Spanset};
use crate::lexer::{Token, tokens_of_unfinished};

/// Parses a possibly incomplete query for autocompletion. Returns the complete conditions of the filter being
/// typed, or a match-all spanset if there are none.
pub fn parse_unfinished(text: &str, length_max: usize) -> Spanset {
    if text.len() > length_max {
        return Spanset::all();
    }
    let mut parser = Parser::new(tokens_of_unfinished(text), text);
    parser.unfinished = Some(0);
    let mut filters = Vec::new();
    let mut typed = None;
    while parser.skip_to_filter() {
        let before = parser.unfinished;
        let is_empty = parser.take("}");
        let expr = if is_empty { Ok(Expr::Const(true)) } else { parser.condition() };
        let expr = expr.unwrap_or(Expr::Const(true));
        if parser.unfinished != before || !is_empty && !parser.take("}") {
            typed = Some(expr.clone());
        }
        filters.push(Spanset::Filter(expr));
    }
    match typed {
        Some(expr) => Spanset::Filter(expr),
        // The user is typing a stage after the filters, which receives the spans of all of them.
        None => super::parse(text, length_max).unwrap_or(match filters.len() {
            0 => Spanset::all(),
            1 => filters.remove(0),
            _ => Spanset::Or(filters),
        }),
    }
}

impl Parser {
    /// Advances past the next `{`. Returns false if there is none.
    fn skip_to_filter(&mut self) -> bool {
        while self.peek().is_some() {
            if self.take("{") {
                return true;
            }
            self.next += 1;
        }
        false
    }

    /// Skips to the `&&`, `||` or bracket that ends the current condition. Returns whether any tokens were
    /// skipped.
    pub(super) fn skip_condition(&mut self) -> bool {
        let start = self.next;
        let mut open = 0;
        while let Some(token) = self.peek() {
            match token {
                Token::Symbol("&&" | "||" | ")") if open == 0 => break,
                Token::Symbol("{" | "}") => break,
                Token::Symbol("(") => open += 1,
                Token::Symbol(")") => open -= 1,
                _ => {}
            }
            self.next += 1;
        }
        self.next > start
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse;

    #[test]
    fn only_complete_conditions_of_the_current_filter_apply() {
        let table = [
            ("", "{}"),
            ("{", "{}"),
            ("{ }", "{}"),
            (r#"{ .a = 1 && span.http.route = }"#, "{ .a = 1 }"),
            (r#"{ .a = 1 && span.http.route = "#, "{ .a = 1 }"),
            (r#"{ .a = 1 && span.http.route = "/ca"#, "{ .a = 1 }"),
            (r#"{ .a = 1 && span.http.ro"#, "{ .a = 1 }"),
            (r#"{ .a = 1 && span. }"#, "{ .a = 1 }"),
            (r#"{ .a = 1 && }"#, "{ .a = 1 }"),
            (r#"{ .a = 1"#, "{ .a = 1 }"),
            ("{ span.b = && .a = 1 }", "{ .a = 1 }"),
            ("{ .a = 1 && (.b = 2 && .c = ", "{ .a = 1 && .b = 2 }"),
            // An incomplete condition may match anything.
            ("{ .a = 1 || .b = }", "{}"),
            ("{ .a = 1 && (.b = 2 || .c = ) }", "{ .a = 1 }"),
            ("{ .a = 1 && !(.b = 2 && .c = ) }", "{ .a = 1 }"),
            ("{ .a = 1 } && { .b = 2 && .c = }", "{ .b = 2 }"),
            ("{ .a = 1 && .c = } >> { .b = 2 }", "{ .a = 1 }"),
            ("{ .a = 1 } >> { .b = 2 }", "{ .a = 1 } >> { .b = 2 }"),
            ("{ .a = 1 } | by(span.", "{ .a = 1 }"),
            ("{ .a = 1 } | rate() by (resource.", "{ .a = 1 }"),
        ];
        for (typed, whole) in table {
            let found = simple(parse_unfinished(typed, 1000));
            assert_eq!(found, parse(whole, 1000).unwrap(), "{typed}");
        }
    }

    /// Simplifies a filter by folding away `true` constants.
    fn simple(spanset: Spanset) -> Spanset {
        fn of(expr: Expr) -> Expr {
            match expr {
                Expr::And(parts) => {
                    let mut rest: Vec<Expr> = Vec::new();
                    for part in parts.into_iter().map(of).filter(|part| *part != Expr::Const(true)) {
                        if let Expr::And(parts) = part { rest.extend(parts) } else { rest.push(part) }
                    }
                    match rest.len() {
                        0 => Expr::Const(true),
                        1 => rest.remove(0),
                        _ => Expr::And(rest),
                    }
                }
                Expr::Or(parts) if parts.contains(&Expr::Const(true)) => Expr::Const(true),
                expr => expr,
            }
        }
        match spanset {
            Spanset::Filter(expr) => Spanset::Filter(of(expr)),
            other => other,
        }
    }
}
