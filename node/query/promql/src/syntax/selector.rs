//! Parses selectors, and the ranges and modifiers that follow an operand.

use oteld_query_foundation::QueryError;
use oteld_query_foundation::regexp::whole_syntax;

use super::super::ast::{Boundary, Kind};
use super::super::labels::{Labels, METRIC_NAME, MatchOp, Matcher, Matchers};
use super::lexer::{Token, TokenKind};
use super::parser::Parser;
use super::types::duration;
use super::{At, Expr, Subquery, Syntax, TimeModifiers, VectorSelector};

impl Parser<'_> {
    /// Parses a metric name, matchers in braces, or both. Unless `may_match_all`, a matcher must require a label.
    pub(super) fn selector(&mut self, may_match_all: bool) -> Result<Syntax, QueryError> {
        let at = self.peek().at;
        let name = if self.peek().is("{") { "" } else { self.advance().text }.to_owned();
        let written = if self.peek().is("{") { self.list(["{", "}"], Self::matcher)? } else { Vec::new() };
        let mut matchers =
            Vec::from_iter((!name.is_empty()).then(|| Matcher::of_name(MatchOp::Equal, &name)));
        for mut matcher in written.iter().cloned() {
            if matcher.name == METRIC_NAME && !name.is_empty() {
                return Err(
                    at.error(format!("metric name must not be set twice: {name:?} or {:?}", matcher.value))
                );
            }
            if matches!(matcher.op, MatchOp::Regex | MatchOp::NotRegex) {
                matcher.value = whole_syntax(&matcher.value).map_err(|error| at.error(error.message))?;
            }
            matchers.push(matcher);
        }
        let compiled = Matchers::new(&matchers).map_err(|error| at.error(error.message))?;
        if !may_match_all && compiled.matches(&Labels::default()) {
            return Err(at.error("vector selector must contain at least one non-empty matcher"));
        }
        let time = TimeModifiers::default();
        Ok(Syntax::Selector(VectorSelector { name, written, matchers, range: None, boundary: None, time }))
    }

    fn matcher(&mut self) -> Result<Matcher, QueryError> {
        let first = self.advance();
        let name = match first.kind {
            TokenKind::Word if !first.text.contains(':') => first.text.to_owned(),
            TokenKind::String => first.unquote()?,
            _ => return Err(first.unexpected("a label name or \"}\"")),
        };
        let operators = [MatchOp::Equal, MatchOp::NotEqual, MatchOp::Regex, MatchOp::NotRegex];
        match operators.into_iter().find(|op| self.accept(op.symbol())) {
            Some(op) => Ok(Matcher { name, op, value: self.advance().unquote()? }),
            None if first.kind == TokenKind::String => Ok(Matcher::of_name(MatchOp::Equal, &name)),
            None => Err(self.peek().unexpected("a label matching operator")),
        }
    }

    /// Applies the ranges and modifiers that follow `expr`.
    pub(super) fn suffixes(&mut self, mut expr: Expr) -> Result<Expr, QueryError> {
        loop {
            let token = self.peek();
            let is_repeated = if token.is("[") {
                expr = self.brackets(expr)?;
                false
            } else if self.accept("offset") {
                time_modifiers(&mut expr, token)?.offset.replace(duration(self.signed_primary()?)?).is_some()
            } else if self.accept("@") {
                time_modifiers(&mut expr, token)?.at.replace(self.at()?).is_some()
            } else if let Some(boundary) = [Boundary::Anchored, Boundary::Smoothed]
                .into_iter()
                .find(|boundary| self.accept(boundary.keyword()))
            {
                let Syntax::Selector(selector) = &mut *expr.syntax else {
                    return Err(token
                        .at
                        .error(format!("{} modifier must be preceded by a selector", token.text)));
                };
                if selector.boundary.replace(boundary).is_some_and(|earlier| earlier != boundary) {
                    return Err(token.at.error("anchored and smoothed modifiers cannot be used together"));
                }
                false
            } else {
                return Ok(expr);
            };
            if is_repeated {
                return Err(token.at.error(format!("{} may not be set multiple times", token.text)));
            }
        }
    }

    /// Parses `[range]` or `[range:step]`.
    fn brackets(&mut self, mut expr: Expr) -> Result<Expr, QueryError> {
        let open = self.advance();
        let range = duration(self.nested()?)?;
        if self.accept(":") {
            let step = if self.peek().is("]") { None } else { Some(duration(self.nested()?)?) };
            self.require("]")?;
            let time = TimeModifiers::default();
            return Expr::new(expr.at, Syntax::Subquery(Subquery { expr, range, step, time }));
        }
        self.require("]")?;
        let Syntax::Selector(selector @ VectorSelector { range: None, .. }) = &mut *expr.syntax else {
            return Err(open.at.error("ranges only allowed for vector selectors"));
        };
        if selector.time.at.is_some() || selector.time.offset.is_some() {
            return Err(open.at.error("no offset or @ modifiers allowed before range"));
        }
        selector.range = Some(range);
        Ok(Expr { kind: Kind::Range, ..expr })
    }

    fn at(&mut self) -> Result<At, QueryError> {
        for (keyword, at) in [("start", At::Start), ("end", At::End)] {
            if self.accept_call(keyword) {
                return self.require(")").map(|()| at);
            }
        }
        match (self.peek().at, self.number()?) {
            (_, seconds) if seconds.is_finite() => Ok(At::UnixSeconds(seconds)),
            (position, _) => Err(position.error("timestamp out of bounds for @ modifier")),
        }
    }
}

fn time_modifiers<'e>(expr: &'e mut Expr, modifier: Token<'_>) -> Result<&'e mut TimeModifiers, QueryError> {
    match &mut *expr.syntax {
        Syntax::Selector(VectorSelector { time, .. }) | Syntax::Subquery(Subquery { time, .. }) => Ok(time),
        _ => Err(modifier.at.error(format!(
            "{} modifier must be preceded by an instant vector selector or range vector selector or a subquery",
            modifier.text
        ))),
    }
}
