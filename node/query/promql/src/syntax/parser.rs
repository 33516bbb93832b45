//! Parses expressions by precedence climbing. The limits on operators and nesting bound the depth of the tree, and
//! therefore the stack of every pass over it.

use oteld_query_foundation::regexp::Budget;
use oteld_query_foundation::{Limits, QueryError, QueryErrorKind};

use super::super::ast::{Aggregation, Grouping, Matching, Operator, Side};
use super::lexer::{Token, TokenKind, tokenize};
use super::{Expr, Syntax, types};

/// Maximum number of unary and binary operators in a query.
const OPERATORS_MAX: usize = 256;

/// Maximum nesting depth of parentheses and brackets.
const NESTING_MAX: usize = 64;

/// The keywords that cannot be metric names.
const RESERVED_WORDS: [&str; 6] = ["bool", "on", "ignoring", "group_left", "group_right", "atan2"];

/// Parses a query. Compiles its regular expressions, so do not call it on an async runtime thread unless
/// [`super::is_quick_to_plan`].
pub(crate) fn parse(query: &str, limits: &Limits) -> Result<Expr, QueryError> {
    check_limit(query.len(), limits.query_length_max, "bytes (`query.query_length_max`)")?;
    let _budget = Budget::of_query(query)?;
    let mut parser = Parser { tokens: &tokenize(query)?, operators: 0, depth: 0 };
    let expr = parser.binary(0)?;
    match parser.peek().kind {
        TokenKind::End => Ok(expr),
        _ => Err(parser.peek().unexpected("an operator or the end of the query")),
    }
}

fn check_limit(used: usize, limit: usize, what: &str) -> Result<(), QueryError> {
    if used > limit {
        return Err(QueryError::new(
            QueryErrorKind::Limit,
            format!("the query has more than {limit} {what}"),
        ));
    }
    Ok(())
}

fn precedence(op: Operator) -> u8 {
    use Operator::*;
    match op {
        Or => 0,
        And | Unless => 1,
        Equal | NotEqual | Less | Greater | LessOrEqual | GreaterOrEqual | TrimUpper | TrimLower => 2,
        Add | Sub => 3,
        Mul | Div | Mod | Atan2 => 4,
        Pow => 5,
    }
}

pub(super) struct Parser<'a> {
    /// The remaining tokens. The final [`TokenKind::End`] is never removed.
    tokens: &'a [Token<'a>],
    operators: usize,
    depth: usize,
}

impl<'a> Parser<'a> {
    pub(super) fn peek(&self) -> Token<'a> {
        self.tokens[0]
    }

    pub(super) fn advance(&mut self) -> Token<'a> {
        let token = self.peek();
        self.tokens = &self.tokens[usize::from(token.kind != TokenKind::End)..];
        token
    }

    /// Consumes the next token if it is the given symbol or keyword.
    pub(super) fn accept(&mut self, text: &str) -> bool {
        self.peek().is(text).then(|| self.advance()).is_some()
    }

    pub(super) fn require(&mut self, symbol: &str) -> Result<(), QueryError> {
        if self.accept(symbol) { Ok(()) } else { Err(self.peek().unexpected(&format!("{symbol:?}"))) }
    }

    /// Consumes a keyword and an opening parenthesis, if both are next.
    pub(super) fn accept_call(&mut self, keyword: &str) -> bool {
        self.is_second("(") && self.accept(keyword) && self.accept("(")
    }

    fn is_second(&self, text: &str) -> bool {
        self.tokens.get(1).is_some_and(|token| token.is(text))
    }

    /// Parses a bracketed list of items, with an optional trailing comma.
    pub(super) fn list<T>(
        &mut self,
        [open, close]: [&str; 2],
        item: impl Fn(&mut Self) -> Result<T, QueryError>,
    ) -> Result<Vec<T>, QueryError> {
        self.require(open)?;
        let mut items = Vec::new();
        while !self.accept(close) {
            items.push(item(self)?);
            if !self.accept(",") && !self.peek().is(close) {
                return Err(self.peek().unexpected(&format!("\",\" or {close:?}")));
            }
        }
        Ok(items)
    }

    /// Parses an expression inside parentheses or brackets.
    pub(super) fn nested(&mut self) -> Result<Expr, QueryError> {
        self.depth += 1;
        check_limit(self.depth, NESTING_MAX, "nested brackets")?;
        let expr = self.binary(0);
        self.depth -= 1;
        expr
    }

    fn advance_operator(&mut self) -> Result<Token<'a>, QueryError> {
        self.operators += 1;
        check_limit(self.operators, OPERATORS_MAX, "operators").map(|()| self.advance())
    }

    fn binary(&mut self, precedence_min: u8) -> Result<Expr, QueryError> {
        // A sign binds less tightly than `^`: `-2 ^ 2` is -4.
        let mut lhs = match self.signed(|parser| parser.binary(precedence(Operator::Pow)))? {
            Some(signed) => signed,
            None => self.primary().and_then(|operand| self.suffixes(operand))?,
        };
        while let Some(op) = Operator::of(self.peek().text).filter(|op| precedence(*op) >= precedence_min) {
            self.advance_operator()?;
            let matching = self.matching()?;
            let rhs = self.binary(precedence(op) + u8::from(op != Operator::Pow))?;
            lhs = Expr::new(lhs.at, Syntax::Binary { op, lhs, rhs, matching })?;
        }
        Ok(lhs)
    }

    /// Parses a sign and its operand. Returns `None` if the next token is not a sign.
    fn signed(
        &mut self,
        operand: fn(&mut Self) -> Result<Expr, QueryError>,
    ) -> Result<Option<Expr>, QueryError> {
        if !self.peek().is("-") && !self.peek().is("+") {
            return Ok(None);
        }
        let sign = self.advance_operator()?;
        let is_negative = sign.is("-");
        let mut operand = operand(self)?;
        if let Syntax::Number { value, .. } = &mut *operand.syntax {
            *value = if is_negative { -*value } else { *value };
            return Ok(Some(Expr { at: sign.at, ..operand }));
        }
        Expr::new(sign.at, Syntax::Sign { is_negative, operand }).map(Some)
    }

    /// Parses the argument of a modifier, which ends before any operator: `x offset 1m * 2` doubles `x`.
    pub(super) fn signed_primary(&mut self) -> Result<Expr, QueryError> {
        self.signed(Self::primary)?.map_or_else(|| self.primary(), Ok)
    }

    pub(super) fn number(&mut self) -> Result<f64, QueryError> {
        let first = self.peek();
        match *self.signed_primary()?.syntax {
            Syntax::Number { value, .. } => Ok(value),
            _ => Err(first.unexpected("a number")),
        }
    }

    fn primary(&mut self) -> Result<Expr, QueryError> {
        let token = self.peek();
        let is_name = token.kind == TokenKind::Word && !RESERVED_WORDS.iter().any(|word| token.is(word));
        let syntax = if let Some(literal) = literal(token)? {
            self.advance();
            literal
        } else if self.accept("(") {
            let inner = self.nested()?;
            self.require(")")?;
            Syntax::Parentheses(inner)
        } else if let Some(op) = Aggregation::of(token.text)
            && ["(", "by", "without"].iter().any(|next| self.is_second(next))
        {
            self.aggregate(op)?
        } else if is_name && self.is_second("(") {
            let unknown = || token.at.error(format!("unknown function with name {:?}", token.text));
            let function = types::function_name(self.advance().text).ok_or_else(unknown)?;
            Syntax::Call { function, args: self.arguments(function)? }
        } else if is_name || token.is("{") {
            self.selector(false)?
        } else {
            return Err(token.unexpected("an expression"));
        };
        Expr::new(token.at, syntax)
    }

    fn arguments(&mut self, function: &str) -> Result<Vec<Expr>, QueryError> {
        self.require("(")?;
        let mut args = Vec::new();
        while !self.accept(")") {
            if !args.is_empty() && !self.accept(",") {
                return Err(self.peek().unexpected("\",\" or \")\""));
            }
            let first = self.peek();
            args.push(match (function, args.len()) {
                ("info", 1) if first.is("{") => Expr::new(first.at, self.selector(true)?)?,
                ("info", 1) => return Err(first.unexpected("label selectors only")),
                _ => self.nested()?,
            });
        }
        Ok(args)
    }

    fn aggregate(&mut self, op: Aggregation) -> Result<Syntax, QueryError> {
        self.advance();
        let leading = self.grouping()?;
        let args = self.arguments(op.name())?;
        let grouping = if leading.is_some() { leading } else { self.grouping()? };
        Ok(Syntax::Aggregate { op, grouping: grouping.unwrap_or(Grouping::By(Vec::new())), args })
    }

    fn grouping(&mut self) -> Result<Option<Grouping>, QueryError> {
        if self.accept("by") {
            return Ok(Some(Grouping::By(self.label_names()?)));
        }
        self.accept("without").then(|| self.label_names().map(Grouping::Without)).transpose()
    }

    fn label_names(&mut self) -> Result<Vec<String>, QueryError> {
        self.list(["(", ")"], |parser| match parser.advance() {
            token if token.kind == TokenKind::Word => Ok(token.text.to_owned()),
            token if token.kind == TokenKind::String && token.text.len() > 2 => token.unquote(),
            token => Err(token.unexpected("a label name")),
        })
    }

    /// Parses the modifiers that follow a binary operator.
    fn matching(&mut self) -> Result<Matching, QueryError> {
        let mut matching =
            Matching { return_bool: self.accept("bool"), on: self.accept("on"), ..Matching::default() };
        if matching.on || self.accept("ignoring") {
            matching.labels = self.label_names()?;
            if self.accept("group_left") {
                matching.side = Side::Left;
            } else if self.accept("group_right") {
                matching.side = Side::Right;
            }
            if matching.side != Side::Neither && self.peek().is("(") {
                matching.include = self.label_names()?;
            }
        }
        let mut fill = |keyword| {
            let value =
                |parser: &mut Self| parser.number().and_then(|value| parser.require(")").map(|()| value));
            self.accept_call(keyword).then(|| value(self)).transpose()
        };
        (matching.fill_left, matching.fill_right) = match fill("fill")? {
            Some(both) => (Some(both), Some(both)),
            None => match (fill("fill_left")?, fill("fill_right")?) {
                (None, right) => (fill("fill_left")?, right),
                sides => sides,
            },
        };
        Ok(matching)
    }
}

fn literal(token: Token<'_>) -> Result<Option<Syntax>, QueryError> {
    let number = |value| Syntax::Number { value, is_duration: false };
    Ok(Some(match token.kind {
        TokenKind::Number(value) => number(value),
        TokenKind::Duration(value) => Syntax::Number { value, is_duration: true },
        TokenKind::String => Syntax::String(token.unquote()?),
        _ if token.is("inf") => number(f64::INFINITY),
        _ if token.is("nan") => number(f64::NAN),
        _ => return Ok(None),
    }))
}
