//! The syntax tree of a template.

use std::collections::BTreeMap;

use super::functions::Function;
use super::value::Value;

/// The variable whose initial value is the argument of the template.
pub(super) const ROOT: &str = "$";

pub(super) struct Tree {
    pub(super) nodes: Vec<Node>,
    /// The templates of `define` and `block`, by name.
    pub(super) definitions: BTreeMap<String, Vec<Node>>,
}

pub(super) enum Node {
    Text(String),
    Print(Pipeline),
    If(Control),
    /// Like `If`, but binds the value to `.` inside the body.
    With(Control),
    Range(Control),
    Break,
    Continue,
    /// A call of a defined template.
    Template {
        name: String,
        argument: Option<Pipeline>,
    },
}

/// The parts of `{{ KEYWORD pipeline }} body {{ else }} otherwise {{ end }}`.
pub(super) struct Control {
    pub(super) pipeline: Pipeline,
    pub(super) body: Vec<Node>,
    pub(super) otherwise: Vec<Node>,
}

/// A chain of template commands. Each result is passed to the next command as its last argument.
pub(super) struct Pipeline {
    /// Variables to assign the result to, with their `$`. A pipeline that assigns prints nothing.
    pub(super) variables: Vec<String>,
    /// True for a declaration (`:=`), false for an assignment to an existing variable (`=`).
    pub(super) declares: bool,
    pub(super) commands: Vec<Command>,
}

pub(super) struct Command {
    /// The function or method to call, or a plain value if there are no arguments.
    pub(super) head: Operand,
    pub(super) arguments: Vec<Operand>,
}

/// A value followed by a chain of fields, map keys or methods, such as `$x.a.b`.
pub(super) struct Operand {
    pub(super) start: Start,
    pub(super) fields: Vec<String>,
}

pub(super) enum Start {
    Dot,
    Variable(String),
    Literal(Value),
    Call(Function),
    Pipeline(Box<Pipeline>),
}

impl Tree {
    /// Calls `visit` for all operands, including those in parentheses and in definitions.
    pub(super) fn visit_operands<'a>(&'a self, visit: &mut dyn FnMut(&'a Operand)) {
        for nodes in [&self.nodes].into_iter().chain(self.definitions.values()) {
            visit_nodes(nodes, visit);
        }
    }
}

fn visit_nodes<'a>(nodes: &'a [Node], visit: &mut dyn FnMut(&'a Operand)) {
    for node in nodes {
        match node {
            Node::Text(_) | Node::Break | Node::Continue | Node::Template { argument: None, .. } => {}
            Node::Print(pipeline) | Node::Template { argument: Some(pipeline), .. } => {
                visit_pipeline(pipeline, visit)
            }
            Node::If(control) | Node::With(control) | Node::Range(control) => {
                visit_pipeline(&control.pipeline, visit);
                visit_nodes(&control.body, visit);
                visit_nodes(&control.otherwise, visit);
            }
        }
    }
}

fn visit_pipeline<'a>(pipeline: &'a Pipeline, visit: &mut dyn FnMut(&'a Operand)) {
    for command in &pipeline.commands {
        for operand in [&command.head].into_iter().chain(&command.arguments) {
            visit(operand);
            if let Start::Pipeline(inner) = &operand.start {
                visit_pipeline(inner, visit);
            }
        }
    }
}
