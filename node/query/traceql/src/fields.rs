//! Reads the values of TraceQL fields from a span.

use std::borrow::Cow;
use std::ops::ControlFlow;

use oteld_columnar::model::{AnyValue, SpanEvent, SpanLink, SpanRow};

use super::ast::{AttributeScope, Computed, Field, SpanValue};
use super::item::{Item, arithmetic};
use super::trace::{TraceFacts, duration_nanos};

/// The evaluation context of a predicate: a span, with its current event and link. Binding one event at a
/// time makes conditions joined by `&&` apply to the same event.
#[derive(Clone, Copy, Debug)]
pub(super) struct Subject<'a> {
    pub(super) row: &'a SpanRow,
    pub(super) index: usize,
    /// Trace-level data; `None` if only part of the trace was loaded.
    pub(super) facts: Option<&'a TraceFacts<'a>>,
    event: Option<&'a SpanEvent>,
    link: Option<&'a SpanLink>,
}

impl<'a> Subject<'a> {
    /// Creates the context for span `index` of a complete trace.
    pub(super) fn of_trace(facts: &'a TraceFacts<'a>, index: usize) -> Self {
        Subject { row: &facts.spans[index], index, facts: Some(facts), event: None, link: None }
    }

    /// Creates the context for a span without trace-level data.
    pub(super) fn alone(row: &'a SpanRow) -> Self {
        Subject { row, index: 0, facts: None, event: None, link: None }
    }

    /// Calls `visit` with each value of `field`, once per element for an array attribute. Trace-level fields
    /// yield nothing if the trace is incomplete.
    pub(super) fn items(self, field: &Field, visit: &mut dyn FnMut(Item<'_>)) {
        let span = &self.row.span;
        let mut text = |text: &str| visit(Item::Text(text));
        match field {
            Field::Name => text(&span.name),
            Field::StatusMessage => text(&span.status_message),
            Field::SpanId => text(&hex(&span.span_id)),
            Field::ParentId => text(&hex(&span.parent_span_id)),
            Field::TraceId => text(&hex(&span.trace_id)),
            Field::TraceState => text(&span.trace_state),
            Field::RootName => self.facts.map(TraceFacts::root_name).into_iter().for_each(text),
            Field::RootServiceName => {
                self.facts.map(TraceFacts::root_service_name).into_iter().for_each(text);
            }
            Field::ScopeName => text(&self.row.stream.scope.name),
            Field::ScopeVersion => text(&self.row.stream.scope.version),
            Field::EventName => self.event.into_iter().for_each(|event| text(&event.name)),
            Field::LinkSpanId => self.link.into_iter().for_each(|link| text(&hex(&link.span_id))),
            Field::LinkTraceId => self.link.into_iter().for_each(|link| text(&hex(&link.trace_id))),
            Field::Attribute { scope, key } => {
                self.attribute(*scope, key).into_iter().for_each(|value| value_items(&value, visit));
            }
            Field::Status => visit(Item::Status(span.status_code)),
            Field::Kind => visit(Item::Kind(span.kind)),
            Field::IsRoot => visit(Item::Bool(span.parent_span_id == [0; 8])),
            _ => self.number(field).into_iter().for_each(visit),
        }
    }

    fn number(self, field: &Field) -> Option<Item<'static>> {
        let duration = |nanos: u64| Some(Item::Duration(i128::from(nanos)));
        let slot = || self.facts.map(|facts| facts.tree().position(self.index));
        match field {
            Field::Duration => duration(duration_nanos(self.row)),
            Field::TraceDuration => duration(self.facts?.duration_nanos()),
            Field::EventTimeSinceStart => {
                let event = self.event?.time_unix_nano;
                let start = self.row.span.start_time_unix_nano;
                Some(Item::Duration(i128::from(event) - i128::from(start)))
            }
            Field::ChildCount => Some(Item::Int(slot()?.child_count)),
            Field::NestedSetLeft => Some(Item::Int(slot()?.left)),
            Field::NestedSetRight => Some(Item::Int(slot()?.right)),
            Field::NestedSetParent => Some(Item::Int(slot()?.parent)),
            _ => None,
        }
    }

    /// Looks up an attribute of `scope`, or a member of one that is a map.
    pub(super) fn attribute(self, scope: AttributeScope, key: &str) -> Option<Cow<'a, AnyValue>> {
        let span = &self.row.span;
        match scope {
            AttributeScope::Any => {
                span.attributes.field(key).or_else(|| self.row.stream.resource.attributes.field(key))
            }
            AttributeScope::Resource => self.row.stream.resource.attributes.field(key),
            AttributeScope::Span => span.attributes.field(key),
            AttributeScope::Event => self.event?.attributes.field(key),
            AttributeScope::Link => self.link?.attributes.field(key),
            AttributeScope::Instrumentation => self.row.stream.scope.attributes.field(key),
        }
    }

    /// Calls `visit` with each value of the expression. Arithmetic uses the first numeric value of each
    /// operand.
    pub(super) fn values(self, value: &SpanValue, visit: &mut dyn FnMut(Item<'_>)) {
        match value {
            Computed::Of(field) => self.items(field, visit),
            Computed::Value(value) => visit(value.into()),
            Computed::Arithmetic { .. } => self.computed(value).into_iter().for_each(visit),
        }
    }

    fn computed(self, value: &SpanValue) -> Option<Item<'static>> {
        if let Computed::Arithmetic { op, left, right } = value {
            return arithmetic(*op, self.computed(left)?, self.computed(right)?);
        }
        let mut first = None;
        self.values(value, &mut |item| first = first.or(item.numeric()));
        first
    }
}

/// Whether an expression must be evaluated separately for each event or each link of a span.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Parts {
    events: bool,
    links: bool,
}

impl Parts {
    pub(super) fn add(&mut self, field: &Field) {
        self.events |= field.is_event_level();
        self.links |= field.is_link_level();
    }

    pub(super) fn of_field(field: &Field) -> Self {
        Parts { events: field.is_event_level(), links: field.is_link_level() }
    }

    pub(super) fn overlaps(self, other: Parts) -> bool {
        (self.events && other.events) || (self.links && other.links)
    }

    pub(super) fn of_value(value: &SpanValue) -> Self {
        let mut parts = Parts::default();
        value.each(&mut |field| parts.add(field));
        parts
    }

    /// Calls `visit` once per (event, link) combination of the span. Events and links are iterated only if
    /// the expression references them and `subject` has no current one. `visit` is called at least once.
    pub(super) fn each<'a>(
        self,
        subject: Subject<'a>,
        visit: &mut dyn FnMut(Subject<'a>) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let events = &subject.row.span.events;
        let links = &subject.row.span.links;
        if self.events && subject.event.is_none() && !events.is_empty() {
            return events
                .iter()
                .try_for_each(|event| self.each(Subject { event: Some(event), ..subject }, &mut *visit));
        }
        if self.links && subject.link.is_none() && !links.is_empty() {
            return links.iter().try_for_each(|link| visit(Subject { link: Some(link), ..subject }));
        }
        visit(subject)
    }
}

/// Calls `visit` with a scalar attribute value, or with each scalar element of an array.
pub(super) fn value_items(value: &AnyValue, visit: &mut dyn FnMut(Item<'_>)) {
    match value {
        AnyValue::String(text) => visit(Item::Text(text)),
        AnyValue::Bool(value) => visit(Item::Bool(*value)),
        AnyValue::Int(value) => visit(Item::Int(*value)),
        AnyValue::Double(value) => visit(Item::Float(*value)),
        AnyValue::Array(values) => {
            values.iter().filter(|v| !matches!(v, AnyValue::Array(_))).for_each(|v| value_items(v, visit));
        }
        AnyValue::Empty | AnyValue::Bytes(_) | AnyValue::KeyValues(_) => {}
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
