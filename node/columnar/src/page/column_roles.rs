//! Identifies columns across pages, so that a scan can prefetch from later pages what it used of earlier ones.

use std::sync::Arc;

use super::{OpenPage, PageColumns, Projection, attribute_table, attributes_of, bodies, spans};
use crate::attributes::Blocks;
use crate::column::{Column, Table};
use crate::index::PageSummary;
use crate::model::{Signal, path_prefixes};

/// What some columns of a page hold. Column ids do not tell: those of attributes and body blocks differ between pages.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ColumnRole {
    /// Stands for every column.
    All,
    /// The column with this id.
    Field(u32),
    /// All columns of log bodies.
    Body,
    /// The layout of the attributes, and the other columns that are not those of a single path.
    AttributeTable,
    /// The blocks that small or unlisted attribute columns share.
    SharedAttributes,
    /// The values of one attribute, or of one path within a map.
    Attribute(Arc<str>),
    /// All blocks of the attributes of span events.
    EventAttributes,
}

impl ColumnRole {
    pub const SPAN_TRACE_ID: &[ColumnRole] = &[ColumnRole::field(spans::TRACE_ID)];

    const fn field(column: Column) -> Self {
        ColumnRole::Field(column.id())
    }

    /// Returns the role of column `id` of a page.
    pub fn of(signal: Signal, summary: &PageSummary, id: u32) -> Self {
        if signal == Signal::Logs && bodies::is_body_column(id) {
            ColumnRole::Body
        } else if Blocks::EVENT_ATTRIBUTES.contains(id) {
            ColumnRole::EventAttributes
        } else if Blocks::ATTRIBUTES.is_shared(id) {
            ColumnRole::SharedAttributes
        } else if attribute_table::is_split_column(id) || attributes_of(signal).map(Column::id) == Some(id) {
            // The summary lists the keys in the order of their columns.
            let key = attribute_table::value_index(id).and_then(|index| summary.keys.as_ref()?.get(index));
            key.map_or(ColumnRole::AttributeTable, |key| ColumnRole::Attribute(key.key.clone()))
        } else {
            ColumnRole::Field(id)
        }
    }
}

/// Returns whether column `id` of a page of log records or spans has bodies, attributes, events, links or status messages.
pub fn is_content_column(signal: Signal, id: u32) -> bool {
    match ColumnRole::of(signal, &PageSummary::default(), id) {
        ColumnRole::Field(id) => {
            signal == Signal::Traces
                && [spans::EVENTS, spans::LINKS, spans::STATUS_MESSAGE].map(Column::id).contains(&id)
        }
        _ => true,
    }
}

impl OpenPage<'_> {
    /// Announces the columns that materializing rows will read from `table`, which lacks the excluded fields.
    pub(super) fn announce(&self, table: &Table<'_>, projection: &Projection<'_>) {
        let (PageColumns::Lazy(source), Some(summary)) = (&self.columns, self.summary) else { return };
        source.announce(&|id| match ColumnRole::of(self.signal, summary, id) {
            ColumnRole::Body => projection.body,
            ColumnRole::EventAttributes => projection.events,
            ColumnRole::Attribute(path) => {
                projection.attributes.is_none_or(|is_projected| path_prefixes(&path).any(is_projected))
            }
            _ => table.has(Column::first(id)),
        });
    }

    /// Returns the distinct roles of the columns of a segment page that have been read or announced.
    pub fn used_columns(&self) -> Vec<ColumnRole> {
        let (PageColumns::Lazy(source), Some(summary)) = (&self.columns, self.summary) else {
            return Vec::new();
        };
        let used = source.ids().iter().enumerate().filter(|(place, _)| source.is_used(*place));
        let mut roles: Vec<_> = used.map(|(_, id)| ColumnRole::of(self.signal, summary, *id)).collect();
        if roles.len() == source.ids().len() {
            roles.push(ColumnRole::All);
        }
        roles.sort_unstable();
        roles.dedup();
        roles
    }
}
