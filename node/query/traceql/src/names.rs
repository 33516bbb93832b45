//! Lists services, operations, attribute names and attribute values for search forms and autocompletion.
//!
//! Services and resource attributes come from the streams in the time range, and other unfiltered listings from
//! segment dictionaries. The rest is read from span columns, newest first, up to a limit. A reply that hits a
//! limit is marked incomplete.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use oteld_columnar::model::{
    AnyValue, Attributes, Resource, SERVICE_NAME, Signal, Span, SpanRow, Stream, StreamId, leads_to,
    service_name,
};
use oteld_columnar::scan::{
    self, ColumnBatch, Deduplication, Flow, FormatError, Listing, MemoryReservation, Order, Phase, Predicate,
    Scalar, ScanRequest, ScanScope,
};
use oteld_query_foundation::text::{scalar_text, value_text};
use oteld_query_foundation::vectorized::{self, Distinct};
use oteld_query_foundation::{LeafContext, QueryError};
use serde::{Deserialize, Serialize};

use super::ast::{AttributeScope, Expr, Field, Spanset, kind_name, status_name};
use super::columns::{Column, may_have};
use super::fields::{Subject, value_items};
use super::filter::Filter;
use super::item::Item;
use super::projection::SpanProjection;
use super::stream_fields;
use super::trace_range::TraceRange;
use super::whole_traces::TraceReader;

/// Maximum number of spans that a storage node scans to list names.
pub const SPANS_INSPECTED_MAX: u64 = 16_000_000;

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
        query: Option<Spanset>,
    },
    /// Values of a field in the spans that a query selects.
    Values {
        field: Field,
        query: Spanset,
    },
}

impl NamesOf {
    /// Returns whether the listing is restricted to the spans that a query selects.
    pub fn has_filter(&self) -> bool {
        matches!(self, NamesOf::Attributes { query: Some(query), .. } | NamesOf::Values { query, .. } if *query != Spanset::all())
    }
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
pub fn leaf(context: &LeafContext<'_>, request: &NamesRequest) -> Result<NamesReply, QueryError> {
    let scope = context.scope(&request.time_unix_nano);
    let memory = context.budget.reservation();
    let mut names = Names { context, scope, reply: NamesReply::default(), pending: None, bytes: 0, memory };
    match &request.of {
        NamesOf::Services => names.of_streams(|names, stream| {
            names.add(Name::Service(service_name(&stream.resource).to_owned()))
        })?,
        NamesOf::Operations { service } => names.operations(service)?,
        NamesOf::Attributes { scopes, query: Some(query) } if request.of.has_filter() => {
            names.filtered_keys(scopes, &Filter::new(query)?)?
        }
        NamesOf::Attributes { scopes, .. } => names.keys(scopes)?,
        NamesOf::Values { field, query } => names.values(field, query)?,
    }
    names.memory.resize(names.bytes)?;
    names.memory.keep();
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

struct Names<'a> {
    context: &'a LeafContext<'a>,
    scope: ScanScope,
    reply: NamesReply,
    /// If set, the current scan stops when it has found these names.
    pending: Option<BTreeSet<Name>>,
    /// The estimated size of the reply.
    bytes: usize,
    memory: MemoryReservation<'a>,
}

impl Names<'_> {
    fn operations(&mut self, service: &str) -> Result<(), QueryError> {
        let unlisted = self.of_dictionary(&Listing::Operations, |names, entry| {
            if let Some((_, name, kind)) = operation(entry).filter(|(of, ..)| *of == service) {
                names.add(Name::Operation { name: name.to_owned(), kind });
            }
        })?;
        self.of_batches(unlisted, |names, mut batch| {
            batch.retain(
                &batch.stream_field(stream_fields::SERVICE)?.map(|name| name == Some(Scalar::Text(service))),
            );
            let span_names = batch.field(scan::Field::SpanName)?;
            let kinds = batch.field(scan::Field::Kind)?;
            for row in Distinct::new(batch.len(), [&span_names, &kinds]).rows {
                let kind = if let Some(Scalar::Int(kind)) = kinds.get(row) { kind as u8 } else { 0 };
                names.add(Name::Operation { name: scalar_text(span_names.get(row)).into(), kind });
            }
            Ok(())
        })
    }

    fn keys(&mut self, scopes: &BTreeSet<AttributeScope>) -> Result<(), QueryError> {
        self.of_streams(|names, stream| names.add_stream_keys(scopes, stream))?;
        let listings = [
            (AttributeScope::Span, Listing::SpanKeys),
            (AttributeScope::Event, Listing::EventKeys),
            (AttributeScope::Link, Listing::LinkKeys),
        ];
        for (scope, listing) in listings.into_iter().filter(|(scope, _)| scopes.contains(scope)) {
            let unlisted = self.of_dictionary(&listing, |names, key| {
                names.add(Name::Attribute { scope, key: value_text(key).into() })
            })?;
            self.of_batches(unlisted, |names, batch| names.add_batch_keys(&[scope].into(), &batch))?;
        }
        Ok(())
    }

    fn filtered_keys(
        &mut self,
        scopes: &BTreeSet<AttributeScope>,
        filter: &Filter,
    ) -> Result<(), QueryError> {
        if filter.needs_whole() {
            return self.of_traces(filter, SpanProjection::ALL, |names, subject| {
                names.add_stream_keys(scopes, &subject.row.stream);
                names.add_span_keys(scopes, &subject.row.span);
            });
        }
        let mut seen = foldhash::HashSet::default();
        self.of_batches(filter.root.predicate(), |names, mut batch| {
            batch.retain(&filter.candidates(&batch, names.context.budget.profile())?);
            let column = batch.streams()?;
            let streams = column.indices.iter().map(|index| column.streams[*index as usize]);
            streams
                .filter(|stream| seen.insert(stream.id))
                .for_each(|stream| names.add_stream_keys(scopes, stream));
            names.add_batch_keys(scopes, &batch)
        })
    }

    fn values(&mut self, field: &Field, query: &Spanset) -> Result<(), QueryError> {
        let filter = Filter::new(query)?;
        if filter.needs_whole() || field.is_trace_level() {
            return self.of_traces(&filter, SpanProjection::of(query, [field]), |names, subject| {
                names.add_values(&Column::of_subjects([subject].into_iter(), &filter, field));
            });
        }
        if let Field::Attribute { scope: AttributeScope::Resource, .. } = field
            && *query == Spanset::all()
        {
            return self.listed_values(field).map(drop);
        }
        let collect = |names: &mut Self, mut batch: ColumnBatch<'_>| {
            batch.retain(&filter.candidates(&batch, names.context.budget.profile())?);
            Column::read(&batch, &filter, field).map(|column| names.add_values(&column))
        };
        if let Some(unlisted) = self.filtered_operations(field, query, &filter)? {
            return self.of_batches(Predicate::all([unlisted, filter.root.predicate()]), collect);
        }
        let unlisted = self.listed_values(field)?;
        if *query != Spanset::all() {
            // The listed values are a superset. Once the scan has found them all, only unlisted spans remain.
            let listed = std::mem::take(&mut self.reply);
            self.pending = listed.incomplete.is_none().then_some(listed.names);
            self.of_batches(filter.root.predicate(), collect)?;
            if self.pending.take().is_none_or(|pending| !pending.is_empty()) {
                return Ok(());
            }
        }
        self.of_batches(Predicate::all([unlisted, filter.root.predicate()]), collect)
    }

    /// If the listing depends only on service name, span name and kind, evaluates it on the dictionary of operations
    /// and returns the predicate that finds the rest.
    fn filtered_operations(
        &mut self,
        field: &Field,
        query: &Spanset,
        filter: &Filter,
    ) -> Result<Option<Predicate<'static>>, QueryError> {
        let is_listed = |field: &Field| match field {
            Field::Attribute { scope: AttributeScope::Resource, key } => key == SERVICE_NAME,
            field => matches!(field, Field::Name | Field::Kind),
        };
        let names_no_field = |condition: &Expr| {
            matches!(
                condition,
                Expr::Text { .. } | Expr::Contains(_) | Expr::InLogs(_) | Expr::InExceptions(_)
            )
        };
        let mut is_covered = is_listed(field) && !query.conditions().into_iter().any(names_no_field);
        query.fields(&mut |field| is_covered &= is_listed(field));
        if !is_covered {
            return Ok(None);
        }
        let (entries, unlisted) =
            self.context.scan.span_dictionary(&self.scope, self.context.budget, &Listing::Operations)?;
        for entry in &entries {
            // An empty service name also stands for a missing one and for values of other types.
            let Some((service, name, kind)) = operation(entry).filter(|(service, ..)| !service.is_empty())
            else {
                return Ok(None);
            };
            let resource = Resource {
                attributes: [(SERVICE_NAME, service)].into_iter().collect(),
                ..Resource::default()
            };
            let stream =
                Arc::new(Stream { id: StreamId(0), resource: resource.into(), scope: Arc::default() });
            let row = SpanRow { stream, span: Span { name: name.into(), kind, ..Span::default() } };
            if filter.is_candidate(&row) {
                Subject::alone(&row).items(field, &mut |item| self.add_item(item));
            }
        }
        Ok(Some(unlisted))
    }

    /// Adds the values of a field that are known without a scan, and returns the predicate that finds the rest.
    fn listed_values(&mut self, field: &Field) -> Result<Predicate<'static>, QueryError> {
        use AttributeScope::{Any, Resource, Span};
        let add = |names: &mut Self, value: &AnyValue| value_items(value, &mut |item| names.add_item(item));
        if let Field::Attribute { scope: Any | Resource, key } = field {
            self.of_streams(|names, stream| {
                stream.resource.attributes.field(key).into_iter().for_each(|value| add(names, &value))
            })?;
        }
        match field {
            Field::Name => self.of_dictionary(&Listing::Operations, |names, entry| {
                operation(entry).into_iter().for_each(|(_, name, _)| names.add_item(Item::Text(name)));
            }),
            Field::Attribute { scope: Any | Span, key } => {
                let in_maps = self.spans_with_enclosing_key(key)?;
                Ok(Predicate::any([self.of_dictionary(&Listing::Values(key.clone()), add)?, in_maps]))
            }
            Field::Attribute { scope: Resource, .. } => Ok(Predicate::any([])),
            _ => Ok(Predicate::True),
        }
    }

    /// Returns the predicate for the spans that can have `path` within a map. Dictionaries lack the members of maps.
    fn spans_with_enclosing_key(&self, path: &str) -> Result<Predicate<'static>, QueryError> {
        if !path.contains('.') {
            return Ok(Predicate::any([]));
        }
        let (keys, unlisted) =
            self.context.scan.span_dictionary(&self.scope, self.context.budget, &Listing::SpanKeys)?;
        let encloses =
            |key: &AnyValue| matches!(key, AnyValue::String(key) if **key != *path && leads_to(key, path));
        Ok(if keys.iter().any(encloses) { Predicate::True } else { unlisted })
    }

    fn of_streams(&mut self, collect: impl Fn(&mut Self, &Stream)) -> Result<(), QueryError> {
        for stream in self.context.scan.streams(Signal::Traces, &self.scope, self.context.budget)? {
            collect(self, &stream);
            self.memory.resize(self.bytes)?;
        }
        Ok(())
    }

    /// Collects dictionary entries, and returns the predicate for the spans that no dictionary covers.
    fn of_dictionary(
        &mut self,
        listing: &Listing,
        collect: impl Fn(&mut Self, &AnyValue),
    ) -> Result<Predicate<'static>, QueryError> {
        let (entries, unlisted) =
            self.context.scan.span_dictionary(&self.scope, self.context.budget, listing)?;
        entries.into_iter().for_each(|entry| collect(self, &entry));
        Ok(unlisted)
    }

    fn of_batches(
        &mut self,
        predicate: Predicate<'_>,
        mut collect: impl FnMut(&mut Self, ColumnBatch<'_>) -> Result<(), FormatError>,
    ) -> Result<(), QueryError> {
        let context = self.context;
        let scope = &self.scope.clone();
        let predicate = &predicate;
        let request = ScanRequest {
            order: Order::NewestFirst,
            deduplication: Deduplication::Off,
            ..ScanRequest::new(Signal::Traces, scope, predicate)
        };
        vectorized::scan(context, &request, &mut |batch| {
            let _timer = context.budget.profile().time(Phase::Aggregate);
            collect(self, batch)?;
            Ok(self.check_limits()?)
        })
    }

    /// Collects the spans that a query selects from whole traces.
    fn of_traces(
        &mut self,
        filter: &Filter,
        projection: SpanProjection,
        collect: impl Fn(&mut Self, Subject<'_>),
    ) -> Result<(), QueryError> {
        let mut reader = TraceReader::new(
            self.context,
            TraceRange::new(self.scope.time_unix_nano.clone()),
            filter,
            projection,
        );
        reader.scan_selected(|facts, selected| {
            selected.iter().for_each(|index| collect(self, Subject::of_trace(facts, *index)));
            self.check_limits()
        })
    }

    fn check_limits(&mut self) -> Result<Flow, QueryError> {
        self.memory.resize(self.bytes)?;
        if self.context.budget.rows() > SPANS_INSPECTED_MAX {
            self.reply
                .incomplete
                .get_or_insert(format!("only the newest {SPANS_INSPECTED_MAX} spans were searched"));
        }
        let is_done =
            self.reply.incomplete.is_some() || self.pending.as_ref().is_some_and(BTreeSet::is_empty);
        Ok(if is_done { Flow::Stop } else { Flow::Continue })
    }

    fn add(&mut self, name: Name) {
        let (Name::Service(text)
        | Name::Operation { name: text, .. }
        | Name::Attribute { key: text, .. }
        | Name::Value { text, .. }) = &name;
        let bytes = 2 * size_of::<Name>() + text.len();
        if let Some(pending) = &mut self.pending {
            pending.remove(&name);
        }
        if self.reply.names.len() < NAMES_MAX {
            self.bytes += if self.reply.names.insert(name) { bytes } else { 0 };
        } else if !self.reply.names.contains(&name) {
            self.reply.incomplete =
                Some(format!("there are more than {NAMES_MAX} different names or values"));
        }
    }

    fn add_item(&mut self, item: Item<'_>) {
        let (kind, text) = kind_and_text(item);
        self.add(Name::Value { kind, text: text.into() });
    }

    fn add_values(&mut self, column: &Column) {
        for row in Distinct::new(column.vector.len(), [&column.vector]).rows {
            column.items(column.vector.get(row), |item| self.add_item(item));
        }
    }

    fn add_batch_keys(
        &mut self,
        scopes: &BTreeSet<AttributeScope>,
        batch: &ColumnBatch<'_>,
    ) -> Result<(), FormatError> {
        if let Some(&scope) = scopes.get(&AttributeScope::Span) {
            batch
                .attribute_keys()?
                .into_iter()
                .for_each(|key| self.add(Name::Attribute { scope, key: key.to_owned() }));
        }
        let nested = [(AttributeScope::Event, Field::EventName), (AttributeScope::Link, Field::LinkSpanId)];
        for (_, field) in nested.iter().filter(|(scope, _)| scopes.contains(scope)) {
            let spans = SpanProjection::EVENTS_AND_LINKS.read(&batch.subset(&may_have(batch, field)?))?;
            spans.iter().for_each(|row| self.add_span_keys(scopes, &row.span));
        }
        Ok(())
    }

    fn add_stream_keys(&mut self, scopes: &BTreeSet<AttributeScope>, stream: &Stream) {
        self.add_keys(scopes, AttributeScope::Resource, &stream.resource.attributes);
        self.add_keys(scopes, AttributeScope::Instrumentation, &stream.scope.attributes);
    }

    fn add_span_keys(&mut self, scopes: &BTreeSet<AttributeScope>, span: &Span) {
        self.add_keys(scopes, AttributeScope::Span, &span.attributes);
        span.events.iter().for_each(|event| self.add_keys(scopes, AttributeScope::Event, &event.attributes));
        span.links.iter().for_each(|link| self.add_keys(scopes, AttributeScope::Link, &link.attributes));
    }

    fn add_keys(
        &mut self,
        scopes: &BTreeSet<AttributeScope>,
        scope: AttributeScope,
        attributes: &Attributes,
    ) {
        if scopes.contains(&scope) {
            attributes.iter().for_each(|(key, _)| self.add(Name::Attribute { scope, key: key.to_owned() }));
        }
    }
}

/// Splits an entry of [`Listing::Operations`] into service, span name and kind.
fn operation(entry: &AnyValue) -> Option<(&str, &str, u8)> {
    let AnyValue::Array(fields) = entry else { return None };
    let [AnyValue::String(service), AnyValue::String(name), AnyValue::Int(kind)] = &fields[..] else {
        return None;
    };
    Some((service, name, *kind as u8))
}

/// Converts a value to the (type, text) form used in value listings and grouping keys.
pub(super) fn kind_and_text(item: Item<'_>) -> (ValueKind, Cow<'_, str>) {
    match item {
        Item::Text(text) => (ValueKind::String, text.into()),
        Item::Bool(value) => (ValueKind::Bool, value.to_string().into()),
        Item::Int(value) => (ValueKind::Int, value.to_string().into()),
        Item::Float(value) => (ValueKind::Float, value.to_string().into()),
        Item::Duration(value) => (ValueKind::Duration, value.to_string().into()),
        Item::Status(code) => (ValueKind::Keyword, status_name(code).into()),
        Item::Kind(kind) => (ValueKind::Keyword, kind_name(kind).into()),
    }
}
