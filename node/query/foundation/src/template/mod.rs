//! Templates for `line_format`, `label_format` and alerts: Go's `text/template` with the functions of Loki or
//! Prometheus.
//!
//! Implemented here because the existing Go template crates support neither whitespace trimming nor Loki's
//! functions, and because a template that runs for every line needs resource limits.

pub mod alert;
mod lex;
mod number;
mod parse;
mod syntax;
mod execute;
mod error;
mod value;
mod builtins;
mod functions;
mod methods;
mod printf;
mod decimal;
mod time;
mod unicode;

use std::collections::{BTreeMap, BTreeSet};

use crate::QueryError;
pub use error::RenderError;
use execute::Dot;
use functions::{FUNCTIONS, Regexes, Scope};
pub use lex::replace_word;
use syntax::{ROOT, Start, Tree};

/// The labels of the log line for which a template is rendered.
pub trait LineLabels {
    fn get(&self, name: &str) -> Option<&str>;

    /// Returns all labels that are not empty.
    fn all(&self) -> BTreeMap<String, String>;
}

/// A compiled template.
pub struct Template {
    tree: Tree,
    regexes: Regexes,
    /// The labels that the template reads; `None` if it may read any.
    pub labels: Option<BTreeSet<String>>,
    pub may_read_line: bool,
    pub may_read_time: bool,
}

/// Adds the labels that a template references to `names`. Returns false if it may access any label.
pub fn reads(text: &str, names: &mut BTreeSet<String>) -> bool {
    parse::parse(text, FUNCTIONS, &[]).is_ok_and(|tree| tree_reads(&tree, names))
}

fn tree_reads(tree: &Tree, names: &mut BTreeSet<String>) -> bool {
    let mut are_all_named = true;
    tree.visit_operands(&mut |operand| {
        let is_root = matches!(&operand.start, Start::Variable(name) if name == ROOT);
        if is_root || matches!(operand.start, Start::Dot) {
            names.extend(operand.fields.first().cloned());
            are_all_named &= !operand.fields.is_empty();
        }
    });
    are_all_named
}

impl Template {
    /// Compiles a template. Fails if its syntax is invalid.
    pub fn new(text: &str) -> Result<Self, QueryError> {
        let tree = parse::parse(text, FUNCTIONS, &[])?;
        let mut labels = BTreeSet::new();
        Ok(Template {
            labels: tree_reads(&tree, &mut labels).then_some(labels),
            may_read_line: text.contains("__line__"),
            may_read_time: text.contains("__timestamp__"),
            tree,
            regexes: Regexes::default(),
        })
    }

    /// Renders the template for one log line.
    ///
    /// # Errors
    /// If evaluation fails or exceeds a resource limit.
    pub fn render(
        &self,
        line: &str,
        time_unix_nano: u64,
        labels: &dyn LineLabels,
    ) -> Result<String, RenderError> {
        let scope = Scope { line, time_unix_nano, regexes: &self.regexes, alert: None };
        execute::render(&self.tree, scope, &Dot::Labels(labels), Vec::new())
    }
}

#[cfg(test)]
mod tests;
