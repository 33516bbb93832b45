//! Projection pushdown: determines which span data a query needs, so the scan can skip the rest.

use std::collections::BTreeSet;

use oteld_columnar::model::{SpanRow, leads_to};
use oteld_columnar::scan::{ColumnBatch, Flow, FormatError, Projection, ScanRequest};
use oteld_query_foundation::vectorized::{self, BatchError};
use oteld_query_foundation::{LeafContext, QueryError};

use super::ast::{AttributeScope, Expr, Field, Spanset};

/// The span attributes, events and links that a query needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SpanProjection {
    /// Keys or paths of the span attributes to read; `None` means all.
    keys: Option<BTreeSet<String>>,
    events: bool,
}

impl SpanProjection {
    pub(super) const ALL: Self = SpanProjection { keys: None, events: true };

    /// Computes the projection for `query` plus the additional output fields in `shown`.
    pub(super) fn of<'a>(query: &Spanset, shown: impl IntoIterator<Item = &'a Field>) -> Self {
        let mut reads = SpanProjection { keys: Some(BTreeSet::new()), events: false };
        for condition in query.conditions() {
            match condition {
                Expr::Contains(_) => return SpanProjection::ALL,
                // A tag search also examines event attributes.
                Expr::Text { key, .. } => {
                    reads.events = true;
                    reads.add(&Field::Attribute { scope: AttributeScope::Span, key: key.clone() });
                }
                _ => {}
            }
        }
        query.fields(&mut |field| reads.add(field));
        shown.into_iter().for_each(|field| reads.add(field));
        reads
    }

    pub(super) fn of_fields<'a>(fields: impl IntoIterator<Item = &'a Field>) -> Self {
        SpanProjection::of(&Spanset::all(), fields)
    }

    /// Materializes the selected spans of a batch.
    pub(super) fn read(&self, batch: &ColumnBatch<'_>) -> Result<Vec<SpanRow>, FormatError> {
        self.with_projection(|projection| batch.spans(projection))
    }

    pub(super) fn add(&mut self, field: &Field) {
        self.events |= field.is_event_level() || field.is_link_level();
        if let (Field::Attribute { scope: AttributeScope::Any | AttributeScope::Span, key }, Some(keys)) =
            (field, &mut self.keys)
        {
            keys.insert(key.clone());
        }
    }

    /// Calls `read` with the equivalent projection for the store's scan.
    pub(super) fn with_projection<T>(&self, read: impl FnOnce(&Projection<'_>) -> T) -> T {
        let matches =
            |key: &str| self.keys.as_ref().is_none_or(|keys| keys.iter().any(|path| leads_to(key, path)));
        let attributes = self.keys.is_some().then_some(&matches as &dyn Fn(&str) -> bool);
        read(&Projection { attributes, events: self.events, ..Projection::ALL })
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
