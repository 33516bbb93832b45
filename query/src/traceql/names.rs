//! Lists services, operations, attribute names and attribute values for search forms and autocompletion.
//!
//! Services and resource attributes come from the streams in the time range. Everything else is read from
//! spans, newest first, up to a limit. A reply that hits a limit is marked incomplete.

use std::collections::BTreeSet;
use std::ops::{ControlFlow, Range};

use oteld_store::model::{AnyValue, Attributes, Signal, Span, SpanRow, Stream};
use oteld_store::scan::{Order, Projection};
use serde::{Deserialize, Serialize};

use super::ast::{AttributeScope, Field, Spanset, kind_name, status_name};
use super::fields::{Parts, Subject};
use super::filter::Filter;
use super::item::Item;
use super::trace::{TraceFacts, service_name};
use crate::text::value_text;
use crate::{LeafContext, QueryError};

/// Maximum number of spans that a storage node scans to list names.
pub const SPANS_INSPECTED_MAX: u64 = 1_000_000;

/// Maximum number of names in a reply.
pub const NAMES_MAX: usize = 10_000;

/// A request to list services, operations, attribute names or attribute values.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NamesRequest {
    pub of: NamesOf,
    /// Only spans that overlap this range, in Unix nanoseconds, are considered.
    pub time_unix_nano: Range<u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum NamesOf {
    Services,
    /// Span names and kinds of one service.
    Operations {
        service: String,
    },
    /// Attribute names in the given scopes, optionally only from spans that match `query`.
    Attributes {
        scopes: BTreeSet<AttributeScope>,
        #[serde(default)]
        query: Option<Spanset>,
    },
    /// Values of a field in the spans that a query selects.
    Values {
        field: Field,
        query: Spanset,
    },
}

/// A listed service, operation, attribute name or value, depending on the request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Name {
    /// A service name; empty if the resource has none.
    Service(String),
    /// A span name; `kind` is OTLP's `SpanKind`.
    Operation {
        name: String,
        kind: u8,
    },
    Attribute {
        scope: AttributeScope,
        key: String,
    },
    Value {
        kind: ValueKind,
        text: String,
    },
}

/// The type of a value in Tempo's API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ValueKind {
    String,
    Int,
    Float,
    Bool,
    Duration,
    /// A status or a span kind.
    Keyword,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NamesReply {
    pub names: BTreeSet<Name>,
    /// If the list may be incomplete, a message describing the limit that was reached.
    pub incomplete: Option<String>,
}

/// Collects the requested names from this storage node's spans and streams.
pub(super) fn leaf(context: &LeafContext<'_>, request: &NamesRequest) -> Result<NamesReply, QueryError> {
    let mut names = Names { reply: NamesReply::default(), spans: 0 };
    let time = &request.time_unix_nano;
    match &request.of {
        NamesOf::Services => names.of_streams(context, time, &mut |stream, add| {
            add(Name::Service(service_name(&stream.resource).to_owned()));
        })?,
        NamesOf::Operations { service } => names.of_traces(context, time, &mut |spans, add| {
            for row in spans.iter().filter(|row| service_name(&row.stream.resource) == service) {
                add(Name::Operation { name: row.span.name.to_string(), kind: row.span.kind });
            }
        })?,
        NamesOf::Attributes { scopes, query: Some(query) } if *query != Spanset::all() => {
            let filter = Filter::new(query)?;
            names.of_traces(context, time, &mut |spans, add| {
                for index in filter.select(&TraceFacts::of(spans)) {
                    keys_of_stream(scopes, &spans[index].stream, add);
                    keys_of_span(scopes, &spans[index].span, add);
                }
            })?;
        }
        NamesOf::Attributes { scopes, .. } => attributes(&mut names, context, time, scopes)?,
        NamesOf::Values { field, query } => {
            let of_resource = matches!(field, Field::Attribute { scope: AttributeScope::Resource, .. });
            if of_resource && *query == Spanset::all() {
                resource_values(&mut names, context, time, field)?;
            } else {
                let filter = Filter::new(query)?;
                names.of_traces(context, time, &mut |spans, add| values(spans, &filter, field, add))?;
            }
        }
    }
    Ok(names.reply)
}

/// Merges the names from all storage nodes, sorted and deduplicated. Truncating to `limit` does not set
/// `incomplete`.
pub fn merge(replies: Vec<NamesReply>, limit: usize) -> NamesReply {
    let mut merged = NamesReply::default();
    for reply in replies {
        merged.names.extend(reply.names);
        merged.incomplete = merged.incomplete.or(reply.incomplete);
    }
    merged.names = merged.names.into_iter().take(limit).collect();
    merged
}

struct Names {
    reply: NamesReply,
    spans: u64,
}

type Add<'a> = &'a mut dyn FnMut(Name);

impl Names {
    fn add(&mut self, name: Name) {
        if self.reply.names.len() < NAMES_MAX {
            self.reply.names.insert(name);
        } else if !self.reply.names.contains(&name) {
            self.reply.incomplete = Some(format!("there are more than {NAMES_MAX} different names"));
        }
    }

    fn of_streams(
        &mut self,
        context: &LeafContext<'_>,
        time: &Range<u64>,
        collect: &mut dyn FnMut(&Stream, Add<'_>),
    ) -> Result<(), QueryError> {
        let scope = super::scope_of(context, time);
        for stream in context.scan.streams(Signal::Traces, &scope, context.budget)? {
            collect(&stream, &mut |name| self.add(name));
        }
        Ok(())
    }

    fn of_traces(
        &mut self,
        context: &LeafContext<'_>,
        time: &Range<u64>,
        collect: &mut dyn FnMut(&[SpanRow], Add<'_>),
    ) -> Result<(), QueryError> {
        let scope = super::scope_of(context, time);
        let mut failure = None;
        context.scan.traces(
            &scope,
            context.budget,
            Order::NewestFirst,
            None,
            &Projection::ALL,
            &mut |spans| {
                if let Err(error) = context.budget.spend(0, 0) {
                    failure = Some(error);
                    return ControlFlow::Break(());
                }
                if self.spans >= SPANS_INSPECTED_MAX {
                    let text = format!("only the newest {SPANS_INSPECTED_MAX} spans were searched");
                    self.reply.incomplete.get_or_insert(text);
                    return ControlFlow::Break(());
                }
                self.spans += spans.len() as u64;
                collect(spans, &mut |name| self.add(name));
                if self.reply.incomplete.is_some() {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                }
            },
        )?;
        failure.map_or(Ok(()), |error| Err(error.into()))
    }
}

fn attributes(
    names: &mut Names,
    context: &LeafContext<'_>,
    time: &Range<u64>,
    scopes: &BTreeSet<AttributeScope>,
) -> Result<(), QueryError> {
    names.of_streams(context, time, &mut |stream, add| keys_of_stream(scopes, stream, add))?;
    let of_spans = [AttributeScope::Span, AttributeScope::Event, AttributeScope::Link];
    if !of_spans.iter().any(|scope| scopes.contains(scope)) {
        return Ok(());
    }
    names.of_traces(context, time, &mut |spans, add| {
        spans.iter().for_each(|row| keys_of_span(scopes, &row.span, add));
    })
}

fn keys_of_stream(scopes: &BTreeSet<AttributeScope>, stream: &Stream, add: Add<'_>) {
    add_keys(scopes, AttributeScope::Resource, &stream.resource.attributes, add);
    add_keys(scopes, AttributeScope::Instrumentation, &stream.scope.attributes, add);
}

fn keys_of_span(scopes: &BTreeSet<AttributeScope>, span: &Span, add: Add<'_>) {
    add_keys(scopes, AttributeScope::Span, &span.attributes, add);
    span.events.iter().for_each(|event| add_keys(scopes, AttributeScope::Event, &event.attributes, add));
    span.links.iter().for_each(|link| add_keys(scopes, AttributeScope::Link, &link.attributes, add));
}

fn add_keys(scopes: &BTreeSet<AttributeScope>, scope: AttributeScope, attributes: &Attributes, add: Add<'_>) {
    if scopes.contains(&scope) {
        attributes.iter().for_each(|(key, _)| add(Name::Attribute { scope, key: key.to_owned() }));
    }
}

fn resource_values(
    names: &mut Names,
    context: &LeafContext<'_>,
    time: &Range<u64>,
    field: &Field,
) -> Result<(), QueryError> {
    let Field::Attribute { key, .. } = field else { return Ok(()) };
    names.of_streams(context, time, &mut |stream, add| {
        stream.resource.attributes.get(key).into_iter().for_each(|value| add(value_name(value)));
    })
}

fn value_name(value: &AnyValue) -> Name {
    let kind = match value {
        AnyValue::Bool(_) => ValueKind::Bool,
        AnyValue::Int(_) => ValueKind::Int,
        AnyValue::Double(_) => ValueKind::Float,
        _ => ValueKind::String,
    };
    Name::Value { kind, text: value_text(value).into_owned() }
}

/// Converts a value to the (type, text) form used in value listings and grouping keys.
pub(super) fn kind_and_text(item: Item<'_>) -> (ValueKind, String) {
    match item {
        Item::Text(text) => (ValueKind::String, text.to_owned()),
        Item::Bool(value) => (ValueKind::Bool, value.to_string()),
        Item::Int(value) => (ValueKind::Int, value.to_string()),
        Item::Float(value) => (ValueKind::Float, value.to_string()),
        Item::Duration(value) => (ValueKind::Duration, value.to_string()),
        Item::Status(code) => (ValueKind::Keyword, status_name(code).to_owned()),
        Item::Kind(kind) => (ValueKind::Keyword, kind_name(kind).to_owned()),
    }
}

fn values(spans: &[SpanRow], filter: &Filter, field: &Field, add: Add<'_>) {
    let facts = TraceFacts::of(spans);
    let mut parts = Parts::default();
    parts.add(field);
    for index in filter.select(&facts) {
        let mut add_item = |item: Item<'_>| {
            let (kind, text) = kind_and_text(item);
            add(Name::Value { kind, text });
        };
        let _ = parts.each(Subject::of_trace(&facts, index), &mut |subject| {
            subject.items(field, &mut add_item);
            ControlFlow::Continue(())
        });
    }
}
