//! Templates in the labels and annotations of alerting rules, with the data and functions of Prometheus'
//! [template reference](https://prometheus.io/docs/prometheus/latest/configuration/template_reference/).

mod functions;
mod humanize;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::error::RenderError;
use super::execute::{self, Dot};
use super::functions::{Regexes, Scope};
use super::parse::parse;
use super::syntax::{Node, Operand, Start, Tree};
use super::value::{Elements, IntType, Struct, Value};
use crate::QueryError;
use crate::labels::Labels;

/// The predefined variables, and the fields of `.` that have the same values.
const VARIABLES: [&str; 4] = ["$labels", "$externalLabels", "$externalURL", "$value"];
const FIELDS: [&str; 4] = ["Labels", "ExternalLabels", "ExternalURL", "Value"];

/// The Go type of `.`.
const DATA_TYPE: &str = "*struct { Labels map[string]string; ExternalLabels map[string]string; \
    ExternalURL string; Value interface {} }";

/// The fields and methods that templates can use in Prometheus but not here, by the kind of value that has them.
const UNSUPPORTED_MEMBERS: [(&str, &str); 2] = [
    (
        "a time",
        "AppendBinary AppendFormat AppendText GobDecode GobEncode MarshalBinary MarshalJSON MarshalText \
         UnmarshalBinary UnmarshalJSON UnmarshalText",
    ),
    (
        "a native histogram",
        "CounterResetHint PositiveSpans NegativeSpans PositiveBuckets NegativeBuckets ZeroBucket \
         AllBucketIterator AllReverseBucketIterator PositiveBucketIterator PositiveReverseBucketIterator \
         NegativeBucketIterator NegativeReverseBucketIterator Compact Copy CopyToSchema DetectReset Div Equals \
         HasOverflow Mul ReduceResolution Size TestExpression TrimBuckets UsesCustomBuckets Validate",
    ),
];

/// The value of an alert, or of a sample that `query` returns.
#[derive(Clone, Debug)]
pub enum SampleValue {
    Float(f64),
    Histogram(Box<Histogram>),
}

/// The parts of a native histogram that templates can read.
#[derive(Clone, Debug, Default)]
pub struct Histogram {
    pub schema: i32,
    pub zero_threshold: f64,
    pub zero_count: f64,
    pub count: f64,
    pub sum: f64,
    /// The upper bounds of custom buckets, without the final infinity.
    pub custom_bounds: Vec<f64>,
    /// How the histogram prints, such as `{count:3, sum:6, (1,2]:1, (2,4]:2}`.
    pub text: String,
}

/// The input that all templates of one rule evaluation share.
///
/// Rendering does no I/O. If a template calls `query` with an expression that is not in `queries`, it fails and adds the
/// expression to `missing_queries`; the caller runs it and renders again.
#[derive(Debug, Default)]
pub struct Context {
    /// The evaluation time, in Unix milliseconds.
    pub time_ms: i64,
    pub external_labels: Labels,
    pub external_url: String,
    /// The samples or the error of each PromQL expression.
    pub queries: BTreeMap<String, Result<Vec<(Labels, SampleValue)>, QueryError>>,
    pub missing_queries: RefCell<BTreeSet<String>>,
}

/// A compiled template.
pub struct AlertTemplate {
    tree: Tree,
    regexes: Regexes,
}

impl AlertTemplate {
    /// Fails if the syntax is invalid, if a function or variable is undefined, or if a feature is not supported.
    pub fn parse(text: &str) -> Result<Self, QueryError> {
        let tree = parse(text, functions::FUNCTIONS, &VARIABLES)?;
        let mut error = None;
        tree.visit_operands(&mut |operand| error = error.take().or_else(|| unsupported_member(operand)));
        error.map_or(Ok(AlertTemplate { tree, regexes: Regexes::default() }), Err)
    }

    /// Renders the template for one sample. Fails if a function fails or a resource limit is exceeded.
    pub fn render(
        &self,
        context: &Context,
        labels: &Labels,
        value: &SampleValue,
    ) -> Result<String, RenderError> {
        if let [Node::Text(constant)] = &self.tree.nodes[..] {
            return Ok(constant.clone());
        }
        let url = context.external_url.as_str();
        let values = [map_of(labels), map_of(&context.external_labels), url.into(), value_of(value)];
        let named = |names: [&'static str; 4]| Vec::from_iter(names.into_iter().zip(values.clone()));
        let data = Struct { pointer_type: DATA_TYPE, fields: named(FIELDS), text: None };
        let time_unix_nano = (context.time_ms.max(0) as u64).saturating_mul(1_000_000);
        let scope = Scope { line: "", time_unix_nano, regexes: &self.regexes, alert: Some(context) };
        execute::render(&self.tree, scope, &Dot::Value(Value::Struct(Arc::new(data))), named(VARIABLES))
    }
}

/// Finds an unsupported field or method by its name, because types are known only at run time. A name that directly
/// follows a label set is a label.
fn unsupported_member(operand: &Operand) -> Option<QueryError> {
    let mut receiver = if let Start::Variable(name) = &operand.start { name.as_str() } else { "" };
    for name in &operand.fields {
        let is_label = matches!(receiver, "$labels" | "$externalLabels" | "Labels" | "ExternalLabels");
        let found = UNSUPPORTED_MEMBERS.iter().find(|(_, names)| names.split(' ').any(|known| known == name));
        if let Some((owner, _)) = found.filter(|_| !is_label) {
            let mut error = QueryError::not_supported(format!("`.{name}` of {owner}"));
            error.message.push_str("; `index` reads a label of that name");
            return Some(error);
        }
        receiver = name;
    }
    None
}

fn map_of(labels: &Labels) -> Value {
    Value::map(Elements::Text, labels.iter().map(|(name, value)| (name.to_owned(), value.into())))
}

fn value_of(value: &SampleValue) -> Value {
    let histogram = match value {
        SampleValue::Float(value) => return Value::Float(*value),
        SampleValue::Histogram(histogram) => histogram,
    };
    let bounds = histogram.custom_bounds.iter().copied().map(Value::Float);
    let fields = vec![
        ("Schema", Value::Typed(IntType::Int32, histogram.schema.into())),
        ("ZeroThreshold", Value::Float(histogram.zero_threshold)),
        ("ZeroCount", Value::Float(histogram.zero_count)),
        ("Count", Value::Float(histogram.count)),
        ("Sum", Value::Float(histogram.sum)),
        ("CustomValues", Value::list(Elements::Float, bounds)),
    ];
    let text = Some(histogram.text.clone());
    Value::Pointer(Arc::new(Struct { pointer_type: "*histogram.FloatHistogram", fields, text }))
}

#[cfg(test)]
mod tests;
