//! Projection pushdown: determines which span data a query needs, so the scan can skip the rest.

use std::collections::BTreeSet;

use oteld_columnar::model::{SpanRow, leads_to};
use oteld_columnar::scan::{ColumnBatch, Flow, FormatError, Projection, ScanRequest};
use oteld_query_foundation::vectorized::{self, BatchError};
use oteld_query_foundation::{LeafContext, QueryError};

use super::ast::{AttributeScope, Expr, Field, Spanset};

/// The span attributes, events and links that a query needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SpanProjection {
    span_keys: Keys,
    events: bool,
    event_keys: Keys,
}

/// The keys or paths of the attributes to read; `None` means all.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Keys(Option<BTreeSet<String>>);

impl Keys {
    const ALL: Self = Keys(None);
    const NONE: Self = Keys(Some(BTreeSet::new()));

    fn insert(&mut self, path: &str) {
        if let Some(paths) = &mut self.0 {
            paths.insert(path.to_owned());
        }
    }

    /// Returns a test for the top-level keys to read; `None` if all are.
    fn matcher(&self) -> Option<impl Fn(&str) -> bool> {
        self.0.as_ref().map(|paths| |key: &str| paths.iter().any(|path| leads_to(key, path)))
    }
}

impl SpanProjection {
    pub(super) const ALL: Self = SpanProjection { span_keys: Keys::ALL, events: true, event_keys: Keys::ALL };
    pub(super) const EVENTS_AND_LINKS: Self =
        SpanProjection { span_keys: Keys::NONE, events: true, event_keys: Keys::ALL };

    /// Computes the projection for `query` plus the additional output fields in `shown`.
    pub(super) fn of<'a>(query: &Spanset, shown: impl IntoIterator<Item = &'a Field>) -> Self {
        let mut reads = SpanProjection { span_keys: Keys::NONE, events: false, event_keys: Keys::NONE };
        for condition in query.conditions() {
            match condition {
                Expr::Contains(_) => return SpanProjection::ALL,
                // A tag search also examines event attributes.
                Expr::Text { key, .. } => {
                    for scope in [AttributeScope::Span, AttributeScope::Event] {
                        reads.add(&Field::Attribute { scope, key: key.clone() });
                    }
                }
                _ => {}
            }
        }
        query.fields(&mut |field| reads.add(field));
        shown.into_iter().for_each(|field| reads.add(field));
        reads
    }

    /// Materializes the selected spans of a batch.
    pub(super) fn read(&self, batch: &ColumnBatch<'_>) -> Result<Vec<SpanRow>, FormatError> {
        self.with_projection(|projection| batch.spans(projection))
    }

    pub(super) fn add(&mut self, field: &Field) {
        self.events |= field.is_event_level() || field.is_link_level();
        match field {
            Field::Attribute { scope: AttributeScope::Any | AttributeScope::Span, key } => {
                self.span_keys.insert(key)
            }
            Field::Attribute { scope: AttributeScope::Event, key } => self.event_keys.insert(key),
            _ => {}
        }
    }

    /// Calls `read` with the equivalent projection for the store's scan.
    pub(super) fn with_projection<T>(&self, read: impl FnOnce(&Projection<'_>) -> T) -> T {
        let span_keys = self.span_keys.matcher();
        let event_keys = self.event_keys.matcher();
        read(&Projection {
            attributes: span_keys.as_ref().map(|matches| matches as _),
            events: self.events,
            event_attributes: event_keys.as_ref().map(|matches| matches as _),
            ..Projection::ALL
        })
    }

    /// Runs `request` with this projection.
    pub(super) fn scan(
        &self,
        context: &LeafContext<'_>,
        request: ScanRequest<'_>,
        visit: &mut dyn FnMut(ColumnBatch<'_>) -> Result<Flow, BatchError>,
    ) -> Result<(), QueryError> {
        self.with_projection(|&projection| {
            vectorized::scan(context, &ScanRequest { projection, ..request }, visit)
        })
    }
}
