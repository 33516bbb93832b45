//! Parses template text into a syntax tree.

use super::functions::{FORMAT_METHOD, Function};
use super::value::Value;
use crate::QueryError;
use crate::string_literal::string_literal;

/// Maximum nesting depth of blocks and parentheses in a template.
const DEPTH_MAX: usize = 64;

#[derive(Debug)]
pub(super) enum Node {
    Text(String),
    Print(Pipeline),
    If {
        condition: Pipeline,
        then: Vec<Node>,
        otherwise: Vec<Node>,
    },
    /// `{{ with }}`: like `If`, but binds the value to `.` inside the block.
    With {
        value: Pipeline,
        then: Vec<Node>,
        otherwise: Vec<Node>,
    },
    Range {
        over: Pipeline,
        each: Vec<Node>,
        otherwise: Vec<Node>,
    },
    Break,
    Continue,
}

/// A chain of template commands. Each result is passed to the next command as its last argument.
#[derive(Debug)]
pub(super) struct Pipeline {
    /// Variables to assign the result to. A pipeline that assigns prints nothing.
    pub(super) variables: Vec<String>,
    /// True for a declaration (`:=`), false for an assignment to an existing variable (`=`).
    pub(super) declares: bool,
    pub(super) commands: Vec<Command>,
}

#[derive(Debug)]
pub(super) enum Command {
    Value(Operand),
    Call(Function, Vec<Operand>),
}

/// A value followed by a chain of field accesses, such as `$x.a.b`.
#[derive(Debug)]
pub(super) struct Operand {
    pub(super) start: Start,
    pub(super) fields: Vec<String>,
}

#[derive(Debug)]
pub(super) enum Start {
    Dot,
    /// `$`: the full label set, regardless of the current value of `.`.
    Root,
    Variable(String),
    Literal(Value),
    Call(Function),
    Pipeline(Box<Pipeline>),
}

/// Resolves the name of a template function.
pub(super) type Library = fn(&str) -> Result<Function, QueryError>;

/// Parses a template with Loki's functions.
pub(super) fn parse(text: &str) -> Result<Vec<Node>, QueryError> {
    parse_with(text, function)
}

pub(super) fn parse_with(text: &str, library: Library) -> Result<Vec<Node>, QueryError> {
    let mut parser = Parser { pieces: pieces(text)?.into_iter(), library, depth: 0, loops: 0 };
    match parser.block()? {
        (nodes, BlockEnd::Text) => Ok(nodes),
        _ => Err(bad("`else` or `end` without a matching `if`, `with` or `range`")),
    }
}

/// Fails if a template uses a variable before any declaration of it. Block scopes are checked only at run time.
pub(super) fn check_variables(text: &str, predefined: &[&str]) -> Result<(), QueryError> {
    let mut declared = predefined.to_vec();
    for piece in pieces(text)? {
        let Piece::Action(tokens) = piece else { continue };
        let declarations = tokens.iter().position(|token| *token == Token::Symbol(":=")).unwrap_or(0);
        for (index, token) in tokens.into_iter().enumerate() {
            let Token::Word(word) = token else { continue };
            match word.strip_prefix('$').and_then(|chain| chain.split('.').next()) {
                Some(name) if index < declarations => declared.push(name),
                Some(name) if !name.is_empty() && !declared.contains(&name) => {
                    return Err(bad(format!("undefined variable \"${name}\"")));
                }
                _ => {}
            }
        }
    }
    Ok(())
}

pub(super) fn bad(reason: impl std::fmt::Display) -> QueryError {
    QueryError::bad(format!("parse error: invalid template: {reason}"))
}

/// A template fragment: literal text, or the tokens between `{{` and `}}`.
enum Piece<'a> {
    Text(&'a str),
    Action(Vec<Token<'a>>),
}

fn pieces(text: &str) -> Result<Vec<Piece<'_>>, QueryError> {
    let mut pieces = Vec::new();
    let mut rest = text;
    let mut trims = false;
    loop {
        let (mut before, action) =
            rest.split_once("{{").map_or((rest, None), |(before, a)| (before, Some(a)));
        if trims {
            before = before.trim_start();
        }
        let Some(mut action) = action else {
            pieces.push(Piece::Text(before));
            return Ok(pieces);
        };
        if action.starts_with('-') && action[1..].starts_with(char::is_whitespace) {
            before = before.trim_end();
            action = &action[1..];
        }
        pieces.push(Piece::Text(before));
        let (tokens, after) = match action.trim_start().strip_prefix("/*") {
            Some(comment) => {
                let (_, after) = comment.split_once("*/").ok_or_else(|| bad("unterminated comment"))?;
                (Vec::new(), after)
            }
            None => tokens(action)?,
        };
        let is_comment = tokens.is_empty();
        let end = after.trim_start();
        trims = end.starts_with("-}}") && end.len() < after.len();
        let end = if trims { &end[1..] } else { end };
        rest = end.strip_prefix("}}").ok_or_else(|| bad("`{{` without `}}`"))?;
        if !is_comment {
            pieces.push(Piece::Action(tokens));
        } else if !action.trim_start().starts_with("/*") {
            return Err(bad("missing value for command"));
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
enum Token<'a> {
    /// An identifier or field chain, such as `name`, `.`, `.a.b` or `$x.a`.
    Word(&'a str),
    /// A field chain directly after a closing parenthesis.
    Fields(&'a str),
    Literal(Value),
    Symbol(&'static str),
}

/// Tokenizes a template action up to its closing `}}`. Returns the tokens and the remaining text.
fn tokens(text: &str) -> Result<(Vec<Token<'_>>, &str), QueryError> {
    let mut tokens = Vec::new();
    let mut rest = text;
    loop {
        let trimmed = rest.trim_start();
        let spaced = trimmed.len() < rest.len();
        if trimmed.starts_with("}}") || spaced && trimmed.starts_with("-}}") || trimmed.is_empty() {
            return Ok((tokens, rest));
        }
        rest = trimmed;
        let symbol = ["(", ")", "|", ":=", "=", ","].into_iter().find(|symbol| rest.starts_with(symbol));
        let word =
            rest.find(|c: char| !c.is_alphanumeric() && !matches!(c, '_' | '.' | '$')).unwrap_or(rest.len());
        let is_number = rest.trim_start_matches(['-', '+', '.']).starts_with(|c: char| c.is_ascii_digit());
        let first = rest.chars().next().unwrap_or_default();
        if let Some(symbol) = symbol {
            tokens.push(Token::Symbol(symbol));
            rest = &rest[symbol.len()..];
        } else if matches!(first, '"' | '`') {
            let text = string_literal(&mut rest).map_err(|_| bad("unterminated or invalid string"))?;
            tokens.push(Token::Literal(Value::Text(text)));
        } else if is_number {
            let end = rest[1..]
                .find(|c: char| !c.is_alphanumeric() && !matches!(c, '.' | '-' | '+'))
                .map_or(rest.len(), |end| end + 1);
            tokens.push(Token::Literal(number(&rest[..end])?));
            rest = &rest[end..];
        } else if word > 0 {
            let follows = !spaced && tokens.last() == Some(&Token::Symbol(")")) && rest.starts_with('.');
            tokens.push(if follows { Token::Fields(&rest[..word]) } else { Token::Word(&rest[..word]) });
            rest = &rest[word..];
        } else {
            return Err(bad(format!("unexpected {first:?}")));
        }
    }
}

fn number(text: &str) -> Result<Value, QueryError> {
    let whole = match text.strip_prefix("0x") {
        Some(digits) => i64::from_str_radix(digits, 16).ok(),
        None => text.parse().ok(),
    };
    let value = whole.map(Value::Int).or_else(|| text.parse().ok().map(Value::Float));
    value.ok_or_else(|| bad(format!("invalid number literal {text:?}")))
}

struct Parser<'a> {
    pieces: std::vec::IntoIter<Piece<'a>>,
    library: Library,
    depth: usize,
    /// Number of enclosing `range` loops.
    loops: usize,
}

/// The terminator of a template block: end of input, `{{ end }}` or `{{ else }}`.
enum BlockEnd<'a> {
    Text,
    End,
    /// `{{ else ... }}`, with the tokens that follow the keyword.
    Else(Vec<Token<'a>>),
}

impl<'a> Parser<'a> {
    fn block(&mut self) -> Result<(Vec<Node>, BlockEnd<'a>), QueryError> {
        let mut nodes = Vec::new();
        while let Some(piece) = self.pieces.next() {
            let tokens = match piece {
                Piece::Text("") => continue,
                Piece::Text(text) => {
                    nodes.push(Node::Text(text.to_owned()));
                    continue;
                }
                Piece::Action(tokens) => tokens,
            };
            let (word, rest) = match &tokens[..] {
                [Token::Word(word), rest @ ..] => (*word, rest),
                _ => ("", &tokens[..]),
            };
            match word {
                "end" if rest.is_empty() => return Ok((nodes, BlockEnd::End)),
                "else" => return Ok((nodes, BlockEnd::Else(rest.to_vec()))),
                "if" | "with" | "range" => nodes.push(self.control(word, rest)?),
                "break" | "continue" if rest.is_empty() => {
                    if self.loops == 0 {
                        return Err(bad(format!("{word} outside of range")));
                    }
                    nodes.push(if word == "break" { Node::Break } else { Node::Continue });
                }
                "define" | "template" | "block" => {
                    return Err(QueryError::not_supported(format!("the template action `{word}`")));
                }
                _ => nodes.push(Node::Print(whole_pipeline(&tokens, self.library)?)),
            }
        }
        Ok((nodes, BlockEnd::Text))
    }

    /// Parses an `if`, `with` or `range` block (named by `word`) up to its `end`.
    fn control(&mut self, word: &str, condition: &[Token<'a>]) -> Result<Node, QueryError> {
        if self.depth == DEPTH_MAX {
            return Err(bad(format!("more than {DEPTH_MAX} nested blocks")));
        }
        let condition = whole_pipeline(condition, self.library)?;
        let is_loop = usize::from(word == "range");
        self.depth += 1;
        self.loops += is_loop;
        let (then, end) = self.block()?;
        self.loops -= is_loop;
        let otherwise = match end {
            BlockEnd::End => Vec::new(),
            BlockEnd::Else(rest) => match &rest[..] {
                [] => match self.block()? {
                    (nodes, BlockEnd::End) => nodes,
                    _ => return Err(bad("an else without {{end}}")),
                },
                // `else if` and `else with` share the `end` of the outer block.
                [Token::Word(word @ ("if" | "with")), condition @ ..] => vec![self.control(word, condition)?],
                _ => return Err(bad("unexpected text after else")),
            },
            BlockEnd::Text => return Err(bad(format!("{word} without {{{{end}}}}"))),
        };
        self.depth -= 1;
        Ok(match word {
            "if" => Node::If { condition, then, otherwise },
            "with" => Node::With { value: condition, then, otherwise },
            _ => Node::Range { over: condition, each: then, otherwise },
        })
    }
}

fn whole_pipeline(tokens: &[Token<'_>], library: Library) -> Result<Pipeline, QueryError> {
    let mut rest = tokens;
    let mut variables = Vec::new();
    let mut declares = false;
    let variable = |token: &Token<'_>| match token {
        Token::Word(word) => word.strip_prefix('$').filter(|name| is_name(name)).map(str::to_owned),
        _ => None,
    };
    let (names, behind) = match tokens {
        [one, Token::Symbol(":=" | "="), behind @ ..] => (vec![one], behind),
        [one, Token::Symbol(","), two, Token::Symbol(":=" | "="), behind @ ..] => (vec![one, two], behind),
        _ => (Vec::new(), tokens),
    };
    if !names.is_empty() {
        declares = tokens[tokens.len() - behind.len() - 1] == Token::Symbol(":=");
        let names: Option<_> = names.into_iter().map(variable).collect();
        variables = names.ok_or_else(|| bad("only a variable such as $x can be assigned to"))?;
        rest = behind;
    }
    let commands = commands(&mut rest, 0, library)?;
    match rest.first() {
        None => Ok(Pipeline { variables, declares, commands }),
        Some(_) => Err(bad("unexpected `)`, `,` or assignment operator")),
    }
}

fn is_name(text: &str) -> bool {
    !text.is_empty()
        && text.chars().all(|c| c.is_alphanumeric() || c == '_')
        && !text.starts_with(char::is_numeric)
}

/// Parses `|`-separated commands up to a closing parenthesis or the end of the action.
fn commands(rest: &mut &[Token<'_>], depth: usize, library: Library) -> Result<Vec<Command>, QueryError> {
    if depth == DEPTH_MAX {
        return Err(bad(format!("more than {DEPTH_MAX} levels of parentheses")));
    }
    let mut commands = Vec::new();
    loop {
        let mut operands = Vec::new();
        while let Some(operand) = operand(rest, depth, library)? {
            operands.push(operand);
        }
        let mut operands = operands.into_iter();
        commands.push(match (operands.next(), operands.len()) {
            (None, _) => return Err(bad("missing value for command")),
            (Some(Operand { start: Start::Call(function), fields }), _) if fields.is_empty() => {
                Command::Call(function, operands.collect())
            }
            (Some(value), 0) if commands.is_empty() => Command::Value(value),
            (Some(mut time), _) if time.fields.last().is_some_and(|method| method == FORMAT_METHOD.name) => {
                time.fields.pop();
                Command::Call(FORMAT_METHOD, [time].into_iter().chain(operands).collect())
            }
            (Some(_), _) => return Err(bad("cannot pass arguments to a value that is not a function")),
        });
        match rest {
            [Token::Symbol("|"), behind @ ..] => *rest = behind,
            _ => return Ok(commands),
        }
    }
}

/// Parses the next operand. Returns `None` at the end of the command.
fn operand(rest: &mut &[Token<'_>], depth: usize, library: Library) -> Result<Option<Operand>, QueryError> {
    let Some((first, behind)) = rest.split_first() else { return Ok(None) };
    let (start, fields) = match first {
        Token::Symbol("(") => {
            *rest = behind;
            let commands = commands(rest, depth + 1, library)?;
            let [Token::Symbol(")"), behind @ ..] = rest else {
                return Err(bad("unclosed left parenthesis"));
            };
            *rest = behind;
            let mut fields = "";
            if let [Token::Fields(found), behind @ ..] = rest {
                (fields, *rest) = (found, behind);
            }
            let inside = Pipeline { variables: Vec::new(), declares: false, commands };
            return Ok(Some(Operand { start: Start::Pipeline(Box::new(inside)), fields: path(fields)? }));
        }
        Token::Symbol(_) => return Ok(None),
        Token::Fields(_) => return Err(bad("unexpected `.`")),
        Token::Literal(value) => (Start::Literal(value.clone()), ""),
        Token::Word(word) => {
            let (name, fields) = word.split_at(word.find('.').unwrap_or(word.len()));
            match name {
                "" => (Start::Dot, fields),
                "$" => (Start::Root, fields),
                "true" | "false" => (Start::Literal(Value::Bool(name == "true")), fields),
                "nil" => (Start::Literal(Value::Nil), fields),
                _ => match name.strip_prefix('$') {
                    Some(name) => (Start::Variable(name.to_owned()), fields),
                    None => (Start::Call(library(name)?), fields),
                },
            }
        }
    };
    *rest = behind;
    let fields = if fields == "." && matches!(start, Start::Dot) { "" } else { fields };
    Ok(Some(Operand { start, fields: path(fields)? }))
}

fn function(name: &str) -> Result<Function, QueryError> {
    Function::named(name).ok_or_else(|| bad(format!("function {name:?} not defined")))
}

/// Splits a field chain such as `.a.b` into field names.
fn path(fields: &str) -> Result<Vec<String>, QueryError> {
    let Some(names) = fields.strip_prefix('.') else { return Ok(Vec::new()) };
    let names: Vec<String> = names.split('.').map(str::to_owned).collect();
    if names.iter().all(|name| is_name(name)) {
        Ok(names)
    } else {
        Err(bad(format!("invalid field name in {fields:?}")))
    }
}

/// Replaces `word` in the actions of a valid template, but not in its text, strings or field names.
pub(crate) fn replace_word(text: &str, word: &str, replacement: &str) -> String {
    let mut out = String::new();
    let mut copied = 0;
    for piece in pieces(text).unwrap_or_default() {
        let Piece::Action(tokens) = piece else { continue };
        for token in tokens {
            if let Token::Word(found) = token
                && found.split('.').next() == Some(word)
            {
                // Words are slices of `text`.
                let start = found.as_ptr().addr() - text.as_ptr().addr();
                out.extend([&text[copied..start], replacement]);
                copied = start + word.len();
            }
        }
    }
    out + &text[copied..]
}
