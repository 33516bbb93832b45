//! Templates for `line_format`, `label_format` and alerts: Go's `text/template` with Loki's functions.
//!
//! Implemented here because the existing Go template crates support neither whitespace trimming nor Loki's
//! functions, and because a template that runs for every line needs resource limits.

pub mod alert;
mod decimal;
mod functions;
mod parse;
mod printf;
mod time;
mod value;

use std::collections::{BTreeMap, BTreeSet};

use crate::QueryError;
use functions::{Regexes, Scope};
use oteld_env::cancellation_point;
pub(crate) use parse::replace_word;
use parse::{Command, Node, Operand, Pipeline, Start};
use value::Value;

/// Maximum number of template nodes and commands executed per line. Bounds the run time of nested loops.
const STEPS_MAX: usize = 100_000;

/// Maximum size of a template's output for one line.
const TEXT_BYTES_MAX: usize = 4 << 20;

/// Maximum total bytes of the values that a template evaluates for one log line. A value counts each time it
/// is used. This indirectly limits the output of functions that have no size limit of their own.
const VALUE_BYTES_MAX: usize = 16 << 20;

/// The labels of the log line for which a template is rendered.
pub(crate) trait LineLabels {
    fn get(&self, name: &str) -> Option<&str>;

    /// Returns all labels that are not empty.
    fn all(&self) -> BTreeMap<String, String>;
}

/// A compiled template.
pub(crate) struct Template {
    nodes: Vec<Node>,
    regexes: Regexes,
    /// The labels that the template reads; `None` if it may read any.
    pub(crate) labels: Option<BTreeSet<String>>,
    pub(crate) may_read_line: bool,
    pub(crate) may_read_time: bool,
}

/// Adds the labels that a template references to `names`. Returns false if it may access any label.
pub(crate) fn reads(text: &str, names: &mut BTreeSet<String>) -> bool {
    parse::parse(text).is_ok_and(|nodes| nodes_read(&nodes, names))
}

fn nodes_read(nodes: &[Node], names: &mut BTreeSet<String>) -> bool {
    nodes.iter().all(|node| match node {
        Node::Text(_) | Node::Break | Node::Continue => true,
        Node::Print(pipeline) => pipeline_reads(pipeline, names),
        Node::If { condition: first, then, otherwise }
        | Node::With { value: first, then, otherwise }
        | Node::Range { over: first, each: then, otherwise } => {
            pipeline_reads(first, names) && nodes_read(then, names) && nodes_read(otherwise, names)
        }
    })
}

fn pipeline_reads(pipeline: &Pipeline, names: &mut BTreeSet<String>) -> bool {
    pipeline.commands.iter().all(|command| match command {
        Command::Value(operand) => operand_reads(operand, names),
        Command::Call(_, operands) => operands.iter().all(|operand| operand_reads(operand, names)),
    })
}

fn operand_reads(operand: &Operand, names: &mut BTreeSet<String>) -> bool {
    match &operand.start {
        Start::Dot | Start::Root => {
            names.extend(operand.fields.first().cloned());
            !operand.fields.is_empty()
        }
        Start::Pipeline(pipeline) => pipeline_reads(pipeline, names),
        Start::Variable(_) | Start::Literal(_) | Start::Call(_) => true,
    }
}

impl Template {
    /// Compiles a template. Fails if its syntax is invalid.
    pub(crate) fn new(text: &str) -> Result<Self, QueryError> {
        let nodes = parse::parse(text)?;
        let mut labels = BTreeSet::new();
        Ok(Template {
            labels: nodes_read(&nodes, &mut labels).then_some(labels),
            may_read_line: text.contains("__line__"),
            may_read_time: text.contains("__timestamp__"),
            nodes,
            regexes: Regexes::default(),
        })
    }

    /// Renders the template for one log line.
    ///
    /// # Errors
    /// Returns a message if evaluation fails or exceeds a resource limit.
    pub(crate) fn render(
        &self,
        line: &str,
        time_unix_nano: u64,
        labels: &dyn LineLabels,
    ) -> Result<String, String> {
        let scope = Scope { line, time_unix_nano, regexes: &self.regexes, alert: None };
        Run::render(&self.nodes, scope, &Dot::Labels(labels), Vec::new())
    }
}

const LIMIT_EXCEEDED: &str = "the template takes too long or produces too much output";

/// The current value of `.` in a template.
enum Dot<'a> {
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

struct Run<'a> {
    scope: Scope<'a>,
    /// The value of `$`.
    root: &'a Dot<'a>,
    variables: Vec<(String, Value)>,
    steps: usize,
    value_bytes: usize,
    out: String,
}

impl Run<'_> {
    fn render(
        nodes: &[Node],
        scope: Scope<'_>,
        root: &Dot,
        variables: Vec<(String, Value)>,
    ) -> Result<String, String> {
        let mut run = Run { scope, root, variables, steps: 0, value_bytes: 0, out: String::new() };
        run.nodes(nodes, root)?;
        Ok(run.out)
    }

    fn count_step(&mut self) -> Result<(), String> {
        cancellation_point();
        self.steps += 1;
        if self.steps > STEPS_MAX || self.out.len() > TEXT_BYTES_MAX {
            Err(LIMIT_EXCEEDED.to_owned())
        } else {
            Ok(())
        }
    }

    fn count_value(&mut self, value: &Value) -> Result<(), String> {
        self.value_bytes += value.size();
        if self.value_bytes > VALUE_BYTES_MAX { Err(LIMIT_EXCEEDED.to_owned()) } else { Ok(()) }
    }

    /// Executes a block of nodes in a new variable scope.
    fn nodes(&mut self, nodes: &[Node], dot: &Dot) -> Result<Flow, String> {
        let outer = self.variables.len();
        let mut flow = Flow::Next;
        for node in nodes {
            flow = self.node(node, dot)?;
            if flow != Flow::Next {
                break;
            }
        }
        self.variables.truncate(outer);
        Ok(flow)
    }

    fn node(&mut self, node: &Node, dot: &Dot) -> Result<Flow, String> {
        self.count_step()?;
        let outer = self.variables.len();
        let flow = match node {
            Node::Text(text) => {
                self.out.push_str(text);
                Flow::Next
            }
            Node::Print(pipeline) => {
                // Fast path: copy a plain label directly to the output.
                if let [Command::Value(Operand { start: Start::Dot, fields })] = &pipeline.commands[..]
                    && let ([name], Dot::Labels(labels), []) = (&fields[..], dot, &pipeline.variables[..])
                {
                    self.out.push_str(labels.get(name).unwrap_or(""));
                    return Ok(Flow::Next);
                }
                let value = self.pipeline(pipeline, dot)?;
                if pipeline.variables.is_empty() {
                    let shown = if value == Value::Nil { "<no value>".to_owned() } else { value.show() };
                    self.out.push_str(&shown);
                }
                return Ok(Flow::Next);
            }
            Node::If { condition, then, otherwise } => {
                let holds = self.pipeline(condition, dot)?.is_true();
                self.nodes(if holds { then } else { otherwise }, dot)?
            }
            Node::With { value, then, otherwise } => match self.pipeline(value, dot)? {
                value if value.is_true() => self.nodes(then, &Dot::Value(value))?,
                _ => self.nodes(otherwise, dot)?,
            },
            Node::Range { over, each, otherwise } => self.range(over, each, otherwise, dot)?,
            Node::Break => Flow::Break,
            Node::Continue => Flow::Continue,
        };
        self.variables.truncate(outer);
        Ok(flow)
    }

    fn range(
        &mut self,
        over: &Pipeline,
        each: &[Node],
        otherwise: &[Node],
        dot: &Dot,
    ) -> Result<Flow, String> {
        let items: Vec<(Value, Value)> = match self.commands(over, dot)? {
            Value::Nil => Vec::new(),
            Value::List(values) => {
                values.into_iter().enumerate().map(|(at, value)| (Value::Int(at as i64), value)).collect()
            }
            Value::Map(fields) => fields.into_iter().map(|(key, value)| (Value::Text(key), value)).collect(),
            Value::Int(count) => {
                (0..count.clamp(0, STEPS_MAX as i64)).map(|n| (Value::Int(n), Value::Int(n))).collect()
            }
            other => return Err(format!("range can't iterate over {}", other.kind())),
        };
        if items.is_empty() {
            return self.nodes(otherwise, dot);
        }
        let outer = self.variables.len();
        for (key, value) in items {
            self.count_step()?;
            // One variable binds the value; two bind the key and the value.
            let values =
                if over.variables.len() == 2 { vec![key, value.clone()] } else { vec![value.clone()] };
            for (name, value) in over.variables.iter().zip(values) {
                self.set(name, value, over.declares)?;
            }
            let flow = self.nodes(each, &Dot::Value(value))?;
            self.variables.truncate(outer);
            if flow == Flow::Break {
                break;
            }
        }
        Ok(Flow::Next)
    }

    /// Evaluates a template pipeline and assigns the result to its variable, if it has one.
    fn pipeline(&mut self, pipeline: &Pipeline, dot: &Dot) -> Result<Value, String> {
        let value = self.commands(pipeline, dot)?;
        match &pipeline.variables[..] {
            [] => {}
            [name] => self.set(name, value.clone(), pipeline.declares)?,
            _ => return Err("only range can assign two variables".to_owned()),
        }
        Ok(value)
    }

    fn commands(&mut self, pipeline: &Pipeline, dot: &Dot) -> Result<Value, String> {
        let mut piped = None;
        for command in &pipeline.commands {
            self.count_step()?;
            piped = Some(match command {
                Command::Value(operand) => self.operand(operand, dot)?,
                Command::Call(function, operands) => {
                    let mut arguments = Vec::with_capacity(operands.len() + 1);
                    for operand in operands {
                        arguments.push(self.operand(operand, dot)?);
                        // `and` and `or` short-circuit, because evaluating later operands could fail.
                        let decides = matches!((function.name, arguments.last()), ("and", Some(last)) if !last.is_true())
                            || matches!((function.name, arguments.last()), ("or", Some(last)) if last.is_true());
                        if decides {
                            break;
                        }
                    }
                    arguments.extend(piped);
                    let value = function.call(&self.scope, &arguments)?;
                    self.count_value(&value)?;
                    // A missing label is empty, unlike a missing JSON field.
                    let is_missing_label = matches!(value, Value::Nil)
                        && function.name == "index"
                        && operands.first().is_some_and(|operand| self.is_label_set(operand, dot));
                    if is_missing_label { "".into() } else { value }
                }
            });
        }
        piped.ok_or_else(|| "empty template pipeline".to_owned())
    }

    fn is_label_set(&self, operand: &Operand, dot: &Dot) -> bool {
        operand.fields.is_empty()
            && matches!(
                (&operand.start, dot, self.root),
                (Start::Dot, Dot::Labels(_), _) | (Start::Root, _, Dot::Labels(_))
            )
    }

    fn set(&mut self, name: &str, value: Value, declares: bool) -> Result<(), String> {
        if declares {
            self.variables.push((name.to_owned(), value));
            return Ok(());
        }
        let variable = self.variables.iter_mut().rev().find(|(known, _)| known == name);
        variable.ok_or_else(|| undefined(name))?.1 = value;
        Ok(())
    }

    fn operand(&mut self, operand: &Operand, dot: &Dot) -> Result<Value, String> {
        let mut fields = &operand.fields[..];
        let base = if matches!(operand.start, Start::Root) { self.root } else { dot };
        let start = match (&operand.start, base) {
            (Start::Root | Start::Dot, Dot::Labels(labels)) => match fields.split_first() {
                Some((name, rest)) => {
                    fields = rest;
                    labels.get(name).unwrap_or("").into()
                }
                None => {
                    let all = labels.all().into_iter().map(|(name, value)| (name, Value::Text(value)));
                    Value::Map(all.collect::<BTreeMap<_, _>>())
                }
            },
            (Start::Root | Start::Dot, Dot::Value(value)) => value.clone(),
            (Start::Variable(name), _) => {
                let variable = self.variables.iter().rev().find(|(known, _)| known == name);
                variable.ok_or_else(|| undefined(name))?.1.clone()
            }
            (Start::Literal(value), _) => value.clone(),
            (Start::Call(function), _) => function.call(&self.scope, &[])?,
            (Start::Pipeline(pipeline), _) => self.pipeline(pipeline, dot)?,
        };
        self.count_value(&start)?;
        if matches!(start, Value::Nil) {
            return Ok(start);
        }
        // The maps of an alert template are label sets, in which a missing value is empty.
        let missing = || if self.scope.alert.is_some() { "".into() } else { Value::Nil };
        fields.iter().try_fold(start, |value, field| match value {
            Value::Map(mut values) => Ok(values.remove(field).unwrap_or_else(missing)),
            Value::Time(unix_nano) => functions::time_method(unix_nano, field),
            other => Err(format!("can't evaluate field {field} in type {}", other.kind())),
        })
    }
}

fn undefined(name: &str) -> String {
    format!("undefined variable: ${name}")
}

#[cfg(test)]
mod tests;
