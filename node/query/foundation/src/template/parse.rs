//! Parses the tokens of a template into a syntax tree.

use std::collections::BTreeMap;
use std::mem;

use indexmap::IndexSet;

use super::builtins::BUILTINS;
use super::functions::Function;
use super::lex::{Kind, Piece, Token, bad, pieces};
use super::syntax::{Command, Control, Node, Operand, Pipeline, ROOT, Start, Tree};
use super::value::Value;
use crate::QueryError;

/// Maximum nesting depth of blocks, and of parentheses, in a template.
const DEPTH_MAX: usize = 64;

/// Parses a template that may use Go's builtins, `functions` and the predefined `variables`.
pub(super) fn parse(
    text: &str,
    functions: &'static [Function],
    variables: &[&'static str],
) -> Result<Tree, QueryError> {
    let pieces = pieces(text)?;
    let mut parser = Parser {
        pieces: pieces.iter(),
        tokens: &[],
        functions,
        variables: variables.iter().copied().collect(),
        definitions: BTreeMap::new(),
        depth: 0,
        loops: 0,
    };
    match parser.nodes()? {
        (nodes, Terminator::Input) => Ok(Tree { nodes, definitions: parser.definitions }),
        _ => Err(bad("`else` or `end` without a matching `if`, `with` or `range`")),
    }
}

struct Parser<'a> {
    pieces: std::slice::Iter<'a, Piece<'a>>,
    /// The remaining tokens of the current action.
    tokens: &'a [Token<'a>],
    functions: &'static [Function],
    /// The variables in scope, in order of declaration.
    variables: IndexSet<&'a str, foldhash::fast::RandomState>,
    definitions: BTreeMap<String, Vec<Node>>,
    /// Number of enclosing blocks.
    depth: usize,
    /// Number of enclosing `range` loops.
    loops: usize,
}

/// What ends a sequence of nodes.
enum Terminator {
    Input,
    End,
    /// The keyword `else`. The other tokens of its action remain.
    Else,
}

impl<'a> Parser<'a> {
    fn nodes(&mut self) -> Result<(Vec<Node>, Terminator), QueryError> {
        let mut nodes = Vec::new();
        while let Some(piece) = self.pieces.next() {
            match piece {
                Piece::Text("") => {}
                Piece::Text(text) => nodes.push(Node::Text((*text).to_owned())),
                Piece::Action(tokens) => {
                    self.tokens = tokens;
                    if self.accept("else") {
                        return Ok((nodes, Terminator::Else));
                    }
                    if self.accept("end") {
                        return self.end_of_action().map(|()| (nodes, Terminator::End));
                    }
                    nodes.extend(self.action()?);
                }
            }
        }
        Ok((nodes, Terminator::Input))
    }

    /// Parses the current action, and the block that it opens. A definition yields no node.
    fn action(&mut self) -> Result<Option<Node>, QueryError> {
        let keywords = ["if", "with", "range", "break", "continue", "define", "template", "block"];
        let node = match keywords.into_iter().find(|keyword| self.accept(keyword)) {
            None => Node::Print(self.pipeline(1, 0)?),
            Some(keyword @ ("break" | "continue")) if self.loops == 0 => {
                return Err(bad(format!("{keyword} outside of range")));
            }
            Some("break") => Node::Break,
            Some("continue") => Node::Continue,
            Some("define") if self.depth > 0 => return Err(bad("define inside of another block")),
            Some("define") => {
                let name = self.template_name()?;
                return self.definition("define", name).map(|()| None);
            }
            Some("template") => {
                let name = self.template_name()?;
                let argument = if self.tokens.is_empty() { None } else { Some(self.pipeline(1, 0)?) };
                Node::Template { name, argument }
            }
            Some("block") => {
                let name = self.template_name()?;
                let argument = Some(self.pipeline(1, 0)?);
                self.definition("block", name.clone())?;
                Node::Template { name, argument }
            }
            Some(keyword) => self.control(keyword)?,
        };
        self.end_of_action().map(|()| Some(node))
    }

    /// Parses an `if`, `with` or `range` from its pipeline to its `end`.
    fn control(&mut self, keyword: &str) -> Result<Node, QueryError> {
        let outer = self.variables.len();
        let is_loop = usize::from(keyword == "range");
        let pipeline = self.pipeline(1 + is_loop, 0)?;
        self.open_block()?;
        self.loops += is_loop;
        let (body, terminator) = self.nodes()?;
        self.loops -= is_loop;
        let otherwise = match terminator {
            Terminator::Input => return Err(without_end(keyword)),
            Terminator::End => Vec::new(),
            // `else if` and `else with` share the `end` of the outer block.
            Terminator::Else if is_loop == 0 && self.accept(keyword) => vec![self.control(keyword)?],
            Terminator::Else => {
                self.end_of_action()?;
                self.nodes_until_end("else")?
            }
        };
        self.depth -= 1;
        self.variables.truncate(outer);
        let control = Control { pipeline, body, otherwise };
        Ok(match keyword {
            "if" => Node::If(control),
            "with" => Node::With(control),
            _ => Node::Range(control),
        })
    }

    fn template_name(&mut self) -> Result<String, QueryError> {
        match self.next().map(|token| &token.kind) {
            Some(Kind::Literal(Value::Text(name))) => Ok(name.clone()),
            _ => Err(bad("the name of a template must be a string literal")),
        }
    }

    /// Parses the body of a named template, which sees neither the variables nor the loops around it.
    fn definition(&mut self, keyword: &str, name: String) -> Result<(), QueryError> {
        self.open_block()?;
        let outer = (mem::take(&mut self.variables), mem::take(&mut self.loops));
        let body = self.nodes_until_end(keyword)?;
        (self.variables, self.loops) = outer;
        self.depth -= 1;

        // A blank definition yields to any other.
        let is_blank = |nodes: &[Node]| {
            nodes.iter().all(|node| matches!(node, Node::Text(text) if text.trim().is_empty()))
        };
        if self.definitions.get(&name).is_none_or(|known| is_blank(known)) {
            self.definitions.insert(name, body);
        } else if !is_blank(&body) {
            return Err(bad(format!("template {name:?} is defined twice")));
        }
        Ok(())
    }

    fn open_block(&mut self) -> Result<(), QueryError> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(bad(format!("more than {DEPTH_MAX} nested blocks")));
        }
        self.end_of_action()
    }

    fn nodes_until_end(&mut self, keyword: &str) -> Result<Vec<Node>, QueryError> {
        match self.nodes()? {
            (nodes, Terminator::End) => Ok(nodes),
            _ => Err(without_end(keyword)),
        }
    }

    /// Parses a pipeline within `depth` parentheses, up to a closing one or the end of the action.
    fn pipeline(&mut self, variables_max: usize, depth: usize) -> Result<Pipeline, QueryError> {
        if depth == DEPTH_MAX {
            return Err(bad(format!("more than {DEPTH_MAX} levels of parentheses")));
        }
        let (variables, declares) = self.assignment(variables_max)?;
        let mut commands = Vec::new();
        while let Some(head) = self.operand(depth)? {
            if !commands.is_empty()
                && head.fields.is_empty()
                && matches!(head.start, Start::Dot | Start::Literal(_))
            {
                return Err(bad("cannot pipe into a value that is not a function"));
            }
            let mut arguments = Vec::new();
            while self.tokens.first().is_some_and(|token| token.follows_space)
                && let Some(argument) = self.operand(depth)?
            {
                arguments.push(argument);
            }
            commands.push(Command { head, arguments });
            if !self.accept("|") {
                break;
            }
        }
        if commands.is_empty() {
            return Err(bad("missing value for command"));
        }
        Ok(Pipeline { variables, declares, commands })
    }

    /// Parses the variables that a pipeline starts with, if any. Also returns whether it declares them.
    fn assignment(&mut self, variables_max: usize) -> Result<(Vec<String>, bool), QueryError> {
        let is_operator = |token: &Token<'_>| matches!(token.text, ":=" | "=");
        let (targets, operator, rest) = match self.tokens {
            [one, operator, rest @ ..] if is_operator(operator) => (vec![one], operator, rest),
            [one, Token { text: ",", .. }, two, operator, rest @ ..] if is_operator(operator) => {
                (vec![one, two], operator, rest)
            }
            _ => return Ok((Vec::new(), false)),
        };
        if targets.iter().any(|target| target.kind != Kind::Variable) {
            return Err(bad("only a variable such as $x can be assigned to"));
        }
        if targets.len() > variables_max {
            return Err(bad("only range can assign two variables"));
        }
        self.tokens = rest;
        self.variables.extend(targets.iter().map(|target| target.text));
        Ok((targets.iter().map(|target| target.text.to_owned()).collect(), operator.text == ":="))
    }

    /// Parses the next operand. Returns `None` at the end of the command.
    fn operand(&mut self, depth: usize) -> Result<Option<Operand>, QueryError> {
        let Some((token, rest)) = self.tokens.split_first() else { return Ok(None) };
        let start = match (&token.kind, token.text) {
            (Kind::Symbol, "(") => {
                self.tokens = rest;
                let pipeline = self.pipeline(1, depth + 1)?;
                if self.tokens.first().is_none_or(|token| token.text != ")") {
                    self.end_of_action()?;
                    return Err(bad("unclosed left parenthesis"));
                }
                Start::Pipeline(Box::new(pipeline))
            }
            (Kind::Symbol, ".") | (Kind::Field, _) => Start::Dot,
            (Kind::Symbol, _) => return Ok(None),
            (Kind::Literal(value), _) => Start::Literal(value.clone()),
            (Kind::Word, name) => Start::Call(self.function(name)?),
            (Kind::Variable, name) if name == ROOT || self.variables.contains(name) => {
                Start::Variable(name.to_owned())
            }
            (Kind::Variable, name) => return Err(bad(format!("undefined variable {name:?}"))),
        };
        self.next();

        let mut fields = Vec::from_iter((token.kind == Kind::Field).then(|| token.text[1..].to_owned()));
        let may_have_fields = token.text != "." && !matches!(start, Start::Literal(_));
        while may_have_fields
            && let [Token { kind: Kind::Field, text, follows_space: false }, rest @ ..] = self.tokens
        {
            fields.push(text[1..].to_owned());
            self.tokens = rest;
        }
        Ok(Some(Operand { start, fields }))
    }

    fn function(&self, name: &str) -> Result<Function, QueryError> {
        match self.functions.iter().chain(BUILTINS).find(|function| function.name == name) {
            Some(function) => Ok(*function),
            // No value is a function, so this builtin could only fail.
            None if name == "call" => Err(QueryError::not_supported("the template function call")),
            None => Err(bad(format!("function {name:?} not defined"))),
        }
    }

    fn next(&mut self) -> Option<&'a Token<'a>> {
        self.tokens.split_off_first()
    }

    /// Consumes the next token if it is the keyword or symbol `text`.
    fn accept(&mut self, text: &str) -> bool {
        self.tokens.first().is_some_and(|token| token.text == text) && self.next().is_some()
    }

    fn end_of_action(&self) -> Result<(), QueryError> {
        self.tokens.first().map_or(Ok(()), |token| Err(bad(format!("unexpected `{}`", token.text))))
    }
}

fn without_end(keyword: &str) -> QueryError {
    bad(format!("{keyword} without {{{{end}}}}"))
}
