//! Executes a syntax tree, within limits on its steps, depth and memory.

use std::mem;

use oteld_env::cancellation_point;

use super::functions::{Function, Scope};
use super::syntax::{Command, Control, Node, Operand, Pipeline, ROOT, Start, Tree};
use super::value::{Elements, IntType, Value};
use super::{LineLabels, RenderError, methods, printf};

/// Maximum number of template nodes and commands executed per line. Bounds the run time of nested loops.
const STEPS_MAX: usize = 100_000;

/// Maximum nesting of blocks and template calls. Bounds the stack of a template that calls itself.
const DEPTH_MAX: usize = 200;

/// Maximum size of a template's output for one line.
const TEXT_BYTES_MAX: usize = 4 << 20;

/// Maximum total bytes of the values that a template evaluates for one log line. Function results count in full,
/// and a string counts each time it is used. This indirectly limits the output of functions that have no size limit
/// of their own.
pub(super) const VALUE_BYTES_MAX: usize = 16 << 20;

/// The value of `.` or `$`. The labels of a line become a map only if the template needs all of them.
pub(super) enum Dot<'a> {
    Labels(&'a dyn LineLabels),
    Value(Value),
}

/// Control flow after a template node: go to the next node, or `break` or `continue` the enclosing loop.
#[derive(PartialEq)]
enum Flow {
    Next,
    Break,
    Continue,
}

/// The variables of one template call.
struct Frame<'a> {
    /// The value of `$`, unless `variables` shadows it.
    root: Dot<'a>,
    variables: Vec<(&'a str, Value)>,
}

struct Run<'a> {
    tree: &'a Tree,
    scope: Scope<'a>,
    frame: Frame<'a>,
    steps: usize,
    depth: usize,
    value_bytes: usize,
    out: String,
}

/// Renders a template, unless evaluation fails or exceeds a resource limit.
pub(super) fn render<'a>(
    tree: &'a Tree,
    scope: Scope<'a>,
    dot: &Dot<'a>,
    variables: Vec<(&'a str, Value)>,
) -> Result<String, RenderError> {
    let root = match dot {
        Dot::Labels(labels) => Dot::Labels(*labels),
        Dot::Value(value) => Dot::Value(value.clone()),
    };
    let frame = Frame { root, variables };
    let mut run = Run { tree, scope, frame, steps: 0, depth: 0, value_bytes: 0, out: String::new() };
    run.nodes(&tree.nodes, dot)?;
    Ok(run.out)
}

impl<'a> Run<'a> {
    fn count_step(&mut self) -> Result<(), RenderError> {
        cancellation_point();
        self.steps += 1;
        if self.steps > STEPS_MAX || self.out.len() > TEXT_BYTES_MAX {
            Err(RenderError::LimitExceeded)
        } else {
            Ok(())
        }
    }

    fn count_bytes(&mut self, bytes: usize) -> Result<(), RenderError> {
        self.value_bytes += bytes;
        if self.value_bytes > VALUE_BYTES_MAX { Err(RenderError::LimitExceeded) } else { Ok(()) }
    }

    /// Executes a block of nodes in a new variable scope.
    fn nodes(&mut self, nodes: &'a [Node], dot: &Dot) -> Result<Flow, RenderError> {
        if self.depth == DEPTH_MAX {
            return Err(RenderError::TooDeep { depth_max: DEPTH_MAX });
        }
        self.depth += 1;
        let outer = self.frame.variables.len();
        let mut flow = Flow::Next;
        for node in nodes {
            flow = self.node(node, dot)?;
            if flow != Flow::Next {
                break;
            }
        }
        self.frame.variables.truncate(outer);
        self.depth -= 1;
        Ok(flow)
    }

    fn node(&mut self, node: &'a Node, dot: &Dot) -> Result<Flow, RenderError> {
        self.count_step()?;
        let outer = self.frame.variables.len();
        let flow = match node {
            Node::Text(text) => {
                self.out.push_str(text);
                return Ok(Flow::Next);
            }
            Node::Print(pipeline) => return self.print(pipeline, dot).map(|()| Flow::Next),
            Node::Template { name, argument } => return self.template(name, argument.as_ref(), dot),
            Node::Break => Flow::Break,
            Node::Continue => Flow::Continue,
            Node::If(control) => {
                let holds = self.pipeline(&control.pipeline, dot)?.is_true();
                self.nodes(if holds { &control.body } else { &control.otherwise }, dot)?
            }
            Node::With(control) => match self.pipeline(&control.pipeline, dot)? {
                value if value.is_true() => self.nodes(&control.body, &Dot::Value(value))?,
                _ => self.nodes(&control.otherwise, dot)?,
            },
            Node::Range(control) => self.range(control, dot)?,
        };
        self.frame.variables.truncate(outer);
        Ok(flow)
    }

    fn print(&mut self, pipeline: &'a Pipeline, dot: &Dot) -> Result<(), RenderError> {
        // Fast path: copy a plain label directly to the output.
        if let [Command { head: Operand { start: Start::Dot, fields }, arguments }] = &pipeline.commands[..]
            && let ([name], Dot::Labels(labels)) = (&fields[..], dot)
            && arguments.is_empty()
            && pipeline.variables.is_empty()
        {
            self.out.push_str(labels.get(name).unwrap_or(""));
            return Ok(());
        }
        match self.pipeline(pipeline, dot)? {
            _ if !pipeline.variables.is_empty() => {}
            Value::Text(text) => self.out.push_str(&text),
            value => {
                let before = self.out.len();
                printf::write_plain(&mut self.out, &value.into_printable());
                self.count_bytes(self.out.len() - before)?;
            }
        }
        Ok(())
    }

    fn template(
        &mut self,
        name: &str,
        argument: Option<&'a Pipeline>,
        dot: &Dot,
    ) -> Result<Flow, RenderError> {
        let nodes =
            self.tree.definitions.get(name).ok_or_else(|| RenderError::UndefinedTemplate(name.to_owned()))?;
        let argument = argument.map_or(Ok(Value::Nil), |pipeline| self.pipeline(pipeline, dot))?;
        let frame = Frame { root: Dot::Value(argument.clone()), variables: Vec::new() };
        let caller = mem::replace(&mut self.frame, frame);
        let flow = self.nodes(nodes, &Dot::Value(argument));
        self.frame = caller;
        flow
    }

    fn range(&mut self, control: &'a Control, dot: &Dot) -> Result<Flow, RenderError> {
        let names = &control.pipeline.variables;
        let over = self.pipeline(&control.pipeline, dot)?;
        let mut items = items(&over, names.len() == 2)?.peekable();
        if items.peek().is_none() {
            // As in Go, a `break` in the `else` branch ends only this loop.
            let flow = self.nodes(&control.otherwise, dot)?;
            return Ok(if flow == Flow::Break { Flow::Next } else { flow });
        }
        for (key, value) in items {
            self.count_step()?;
            self.count_bytes(key.copy_bytes() + value.copy_bytes())?;
            // One variable binds the value; two bind the key and the value.
            if let [name, _] = &names[..] {
                self.assign(name, key)?;
            }
            if let Some(name) = names.last() {
                self.assign(name, value.clone())?;
            }
            if self.nodes(&control.body, &Dot::Value(value))? == Flow::Break {
                break;
            }
        }
        Ok(Flow::Next)
    }

    /// Evaluates a template pipeline and assigns the result to its variables.
    fn pipeline(&mut self, pipeline: &'a Pipeline, dot: &Dot) -> Result<Value, RenderError> {
        let mut piped = None;
        for command in &pipeline.commands {
            self.count_step()?;
            if matches!(command.head.start, Start::Literal(Value::Nil)) {
                return Err(RenderError::NilCommand);
            }
            piped = Some(self.evaluate(&command.head, &command.arguments, piped, dot)?);
        }
        let value = piped.expect("the parser rejects empty pipelines");
        for name in &pipeline.variables {
            if pipeline.declares {
                self.frame.variables.push((name, value.clone()));
            } else {
                self.assign(name, value.clone())?;
            }
        }
        Ok(value)
    }

    fn assign(&mut self, name: &str, value: Value) -> Result<(), RenderError> {
        match self.frame.variables.iter_mut().rev().find(|(known, _)| *known == name) {
            Some((_, variable)) => *variable = value,
            None if name == ROOT => self.frame.root = Dot::Value(value),
            None => return Err(RenderError::UndefinedVariable(name.to_owned())),
        }
        Ok(())
    }

    /// Evaluates an operand. The function or method that it ends with receives `arguments`, and then `piped`.
    fn evaluate(
        &mut self,
        operand: &'a Operand,
        arguments: &'a [Operand],
        piped: Option<Value>,
        dot: &Dot,
    ) -> Result<Value, RenderError> {
        if let (Start::Call(function), []) = (&operand.start, &operand.fields[..]) {
            return self.call(*function, arguments, piped, dot);
        }
        let (mut value, fields) = self.start(operand, dot)?;
        self.count_bytes(value.copy_bytes())?;
        let Some((last, path)) = fields.split_last() else {
            let is_called = !arguments.is_empty() || piped.is_some();
            return if is_called { Err(RenderError::NotCallable) } else { Ok(value) };
        };
        if matches!(value, Value::Nil) {
            return Ok(value);
        }
        for name in path {
            value = methods::member(&value, name, &[])?;
            self.count_bytes(value.copy_bytes())?;
        }
        let mut values = Vec::new();
        for argument in arguments {
            values.push(constant(argument).map_or_else(|| self.evaluate(argument, &[], None, dot), Ok)?);
        }
        values.extend(piped);
        let value = methods::member(&value, last, &values)?;
        self.count_bytes(value.copy_bytes()).map(|()| value)
    }

    /// Returns the value that an operand starts with, and the fields that remain to be applied.
    fn start(&mut self, operand: &'a Operand, dot: &Dot) -> Result<(Value, &'a [String]), RenderError> {
        let value = match &operand.start {
            Start::Dot => return Ok(read(dot, &operand.fields, &mut self.value_bytes)),
            Start::Variable(name) => match self.frame.variables.iter().rev().find(|(known, _)| known == name)
            {
                Some((_, value)) => value.clone(),
                None if name == ROOT => {
                    return Ok(read(&self.frame.root, &operand.fields, &mut self.value_bytes));
                }
                None => return Err(RenderError::UndefinedVariable(name.to_owned())),
            },
            Start::Literal(value) => value.clone(),
            Start::Call(function) => self.call(*function, &[], None, dot)?,
            Start::Pipeline(pipeline) => self.pipeline(pipeline, dot)?,
        };
        Ok((value, &operand.fields))
    }

    fn call(
        &mut self,
        function: Function,
        operands: &'a [Operand],
        piped: Option<Value>,
        dot: &Dot,
    ) -> Result<Value, RenderError> {
        let mut arguments = Vec::with_capacity(operands.len() + usize::from(piped.is_some()));
        for operand in operands {
            let argument = self.evaluate(operand, &[], None, dot)?;
            // `and` and `or` short-circuit, because evaluating later operands could fail.
            if matches!(function.name, "and" | "or") && argument.is_true() == (function.name == "or") {
                return Ok(argument);
            }
            arguments.push(argument);
        }
        arguments.extend(piped);
        let value = function.call(&self.scope, &arguments)?;
        self.count_bytes(value.size()).map(|()| value)
    }
}

/// Returns the value of `dot`, or directly that of a label, and the fields that remain to be applied. Adds the size
/// of a map that it builds to `value_bytes`.
fn read<'f>(dot: &Dot, fields: &'f [String], value_bytes: &mut usize) -> (Value, &'f [String]) {
    match (dot, fields) {
        (Dot::Value(value), _) => (value.clone(), fields),
        (Dot::Labels(labels), [name, rest @ ..]) => (labels.get(name).unwrap_or("").into(), rest),
        (Dot::Labels(labels), []) => {
            let all = labels.all().into_iter().map(|(name, value)| (name, Value::Text(value)));
            let map = Value::map(Elements::Text, all);
            *value_bytes += map.size();
            (map, fields)
        }
    }
}

/// Converts a literal that is a whole number, which Go passes to a parameter of any integer type.
fn constant(operand: &Operand) -> Option<Value> {
    let Start::Literal(literal @ (Value::Int(_) | Value::Float(_))) = &operand.start else { return None };
    (literal.int() as f64 == literal.float()).then(|| Value::Typed(IntType::Constant, literal.int()))
}

/// The keys and values of a loop.
type Items<'a> = Box<dyn Iterator<Item = (Value, Value)> + 'a>;

fn items(over: &Value, needs_keys: bool) -> Result<Items<'_>, RenderError> {
    Ok(match over {
        Value::Nil => Box::new(std::iter::empty()),
        Value::List(_, values) => Box::new((0..).map(Value::Int).zip(values.iter().cloned())),
        Value::Map(_, entries) => {
            Box::new(entries.iter().map(|(key, value)| (key.as_str().into(), value.clone())))
        }
        Value::Int(_) | Value::Typed(..) if needs_keys => {
            return Err(RenderError::IntegerRangeWithKey);
        }
        Value::Int(count) => Box::new((0..*count).map(|n| (Value::Nil, Value::Int(n)))),
        Value::Typed(kind, count) => Box::new((0..*count).map(|n| (Value::Nil, Value::Typed(*kind, n)))),
        other => return Err(RenderError::NotIterable(other.kind())),
    })
}
