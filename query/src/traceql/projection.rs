//! Projection pushdown: determines which span data a query needs, so the scan can skip the rest.

use std::collections::BTreeSet;

use oteld_store::scan::Projection;

use super::ast::{AttributeScope, Field, Spanset};

/// The span attributes, events and links that a query needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SpanProjection {
    /// Keys of the span attributes to read; `None` means all.
    keys: Option<BTreeSet<String>>,
    events: bool,
}

impl SpanProjection {
    /// Computes the projection for `query` plus the additional output fields in `shown`.
    pub(super) fn of<'a>(query: &Spanset, shown: impl IntoIterator<Item = &'a Field>) -> Self {
        // A tag search examines all attributes, including event attributes.
        let has_text = query.has_text();
        let mut reads = SpanProjection { keys: (!has_text).then(BTreeSet::new), events: has_text };
        query.fields(&mut |field| reads.add(field));
        shown.into_iter().for_each(|field| reads.add(field));
        reads
    }

    fn add(&mut self, field: &Field) {
        self.events |= field.is_event_level() || field.is_link_level();
        if let (Field::Attribute { scope: AttributeScope::Any | AttributeScope::Span, key }, Some(keys)) =
            (field, &mut self.keys)
        {
            keys.insert(key.clone());
        }
    }

    /// Calls `read` with the equivalent projection for the store's scan.
    pub(super) fn with_projection<T>(&self, read: impl FnOnce(&Projection<'_>) -> T) -> T {
        let Projection { body, fields, .. } = Projection::ALL;
        let events = self.events;
        match &self.keys {
            Some(keys) => {
                let matches = |key: &str| keys.contains(key);
                read(&Projection { body, fields, attributes: Some(&matches), events })
            }
            None => read(&Projection { body, fields, attributes: None, events }),
        }
    }
}
