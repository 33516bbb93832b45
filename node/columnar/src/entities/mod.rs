//! Columnar table encodings of resources, scopes, metrics and streams. A batch encodes the resource and scope of a
//! stream separately; segments and series dictionaries have one table per entity type.

mod group;

use std::sync::Arc;

pub use group::{Entities, Owner, StreamSet};

use crate::attributes;
use crate::column::{Effort, FormatError, Reader, Selection, Table, bytes, integers, table};
use crate::model::identity::{kind_code, kind_from_code};
use crate::model::{Metric, Resource, Scope, Stream, StreamId};

/// Column ids of the resource table.
mod resource {
    use crate::column::Column;

    pub(super) const DROPPED_ATTRIBUTES: Column = Column::first(1);
    pub(super) const SCHEMA_URL: Column = Column::first(2);
    pub(super) const ATTRIBUTES: Column = Column::first(3);
    /// Omitted if no resource has any.
    pub(super) const ENTITY_REFS: Column = Column::added(4);
}

/// Appends a table of resources.
pub fn encode_resources(out: &mut Vec<u8>, effort: Effort, resources: &[&Resource]) {
    table::write(out, effort, |table| {
        table.column(resource::DROPPED_ATTRIBUTES, |out, effort| {
            let dropped = resources.iter().map(|resource| i64::from(resource.dropped_attributes_count));
            integers::encode(out, effort, dropped);
        });
        table.column(resource::SCHEMA_URL, |out, effort| {
            strings(out, effort, resources, |resource| &resource.schema_url);
        });
        table.column(resource::ATTRIBUTES, |out, effort| {
            attributes::encode(out, effort, resources.iter().map(|resource| &resource.attributes));
        });
        if resources.iter().any(|resource| !resource.entity_refs.is_empty()) {
            table.column(resource::ENTITY_REFS, |out, effort| {
                attributes::encode(out, effort, resources.iter().map(|resource| &resource.entity_refs));
            });
        }
    });
}

/// Reads a table of `count` resources.
pub fn decode_resources(reader: &mut Reader<'_>, count: usize) -> Result<Vec<Arc<Resource>>, FormatError> {
    let selection = &Selection::all(count);
    let mut table = Table::open(reader)?;
    let mut dropped = table.read(resource::DROPPED_ATTRIBUTES, selection, integers::decode_as)?.into_iter();
    let mut schema_urls = table.read(resource::SCHEMA_URL, selection, bytes::decode_strings)?.into_iter();
    let mut entity_refs = table.read(resource::ENTITY_REFS, selection, attributes::decode)?.into_iter();
    let mut attributes = table.read(resource::ATTRIBUTES, selection, attributes::decode)?.into_iter();
    collect(table.invalid(), selection.len(), || {
        Some(Arc::new(Resource {
            attributes: attributes.next()?,
            dropped_attributes_count: dropped.next()?,
            schema_url: schema_urls.next()?,
            entity_refs: entity_refs.next()?,
        }))
    })
}

/// Column ids of the scope table.
mod scope {
    use crate::column::Column;

    pub(super) const NAME: Column = Column::first(1);
    pub(super) const VERSION: Column = Column::first(2);
    pub(super) const DROPPED_ATTRIBUTES: Column = Column::first(3);
    pub(super) const SCHEMA_URL: Column = Column::first(4);
    pub(super) const ATTRIBUTES: Column = Column::first(5);
}

/// Appends a table of scopes.
pub fn encode_scopes(out: &mut Vec<u8>, effort: Effort, scopes: &[&Scope]) {
    table::write(out, effort, |table| {
        table.column(scope::NAME, |out, effort| strings(out, effort, scopes, |scope| &scope.name));
        table.column(scope::VERSION, |out, effort| strings(out, effort, scopes, |scope| &scope.version));
        table.column(scope::DROPPED_ATTRIBUTES, |out, effort| {
            let dropped = scopes.iter().map(|scope| i64::from(scope.dropped_attributes_count));
            integers::encode(out, effort, dropped);
        });
        table
            .column(scope::SCHEMA_URL, |out, effort| strings(out, effort, scopes, |scope| &scope.schema_url));
        table.column(scope::ATTRIBUTES, |out, effort| {
            attributes::encode(out, effort, scopes.iter().map(|scope| &scope.attributes));
        });
    });
}

/// Reads a table of `count` scopes.
pub fn decode_scopes(reader: &mut Reader<'_>, count: usize) -> Result<Vec<Arc<Scope>>, FormatError> {
    let all = Selection::all(count);
    let mut table = Table::open(reader)?;
    let mut names = table.read(scope::NAME, &all, bytes::decode_strings)?.into_iter();
    let mut versions = table.read(scope::VERSION, &all, bytes::decode_strings)?.into_iter();
    let mut dropped = table.read(scope::DROPPED_ATTRIBUTES, &all, integers::decode_as)?.into_iter();
    let mut schema_urls = table.read(scope::SCHEMA_URL, &all, bytes::decode_strings)?.into_iter();
    let mut attributes = table.read(scope::ATTRIBUTES, &all, attributes::decode)?.into_iter();
    collect(table.invalid(), count, || {
        Some(Arc::new(Scope {
            name: names.next()?,
            version: versions.next()?,
            attributes: attributes.next()?,
            dropped_attributes_count: dropped.next()?,
            schema_url: schema_urls.next()?,
        }))
    })
}

/// Column ids of the metric table.
mod metric {
    use crate::column::Column;

    pub(super) const NAME: Column = Column::first(1);
    pub(super) const UNIT: Column = Column::first(2);
    pub(super) const DESCRIPTION: Column = Column::first(3);
    /// The metric kind: the three bytes of `kind_code` as a big-endian integer.
    pub(super) const KIND: Column = Column::first(4);
    pub(super) const METADATA: Column = Column::first(5);
}

/// Appends a table of metrics.
pub(crate) fn encode_metrics(out: &mut Vec<u8>, effort: Effort, metrics: &[&Metric]) {
    let kind = |metric: &&Metric| {
        let [kind, monotonic, temporality] = kind_code(metric.kind);
        i64::from(u32::from_be_bytes([0, kind, monotonic, temporality]))
    };
    table::write(out, effort, |table| {
        table.column(metric::NAME, |out, effort| strings(out, effort, metrics, |metric| &metric.name));
        table.column(metric::UNIT, |out, effort| strings(out, effort, metrics, |metric| &metric.unit));
        table.column(metric::DESCRIPTION, |out, effort| {
            strings(out, effort, metrics, |metric| &metric.description);
        });
        table.column(metric::KIND, |out, effort| integers::encode(out, effort, metrics.iter().map(kind)));
        table.column(metric::METADATA, |out, effort| {
            attributes::encode(out, effort, metrics.iter().map(|metric| &metric.metadata));
        });
    });
}

/// Reads a table of `count` metrics.
pub(crate) fn decode_metrics(reader: &mut Reader<'_>, count: usize) -> Result<Vec<Arc<Metric>>, FormatError> {
    let all = Selection::all(count);
    let mut table = Table::open(reader)?;
    let mut names = table.read(metric::NAME, &all, bytes::decode_strings)?.into_iter();
    let mut units = table.read(metric::UNIT, &all, bytes::decode_strings)?.into_iter();
    let mut descriptions = table.read(metric::DESCRIPTION, &all, bytes::decode_strings)?.into_iter();
    let mut kinds = table.read_required(metric::KIND, &all, integers::decode_as::<u32>)?.into_iter();
    let mut metadata = table.read(metric::METADATA, &all, attributes::decode)?.into_iter();
    collect(table.invalid(), count, || {
        let [high, kind, monotonic, temporality] = kinds.next()?.to_be_bytes();
        let kind = kind_from_code([kind, monotonic, temporality]).filter(|_| high == 0)?;
        Some(Arc::new(Metric {
            name: names.next()?,
            unit: units.next()?,
            description: descriptions.next()?,
            kind,
            metadata: metadata.next()?,
        }))
    })
}

/// Column ids of the stream table. Stream ids are 16 bytes, big-endian.
mod stream {
    use crate::column::Column;

    pub(super) const ID: Column = Column::first(1);
    /// Column with each stream's index into the resource list of the batch or segment.
    pub(super) const RESOURCE: Column = Column::first(3);
    pub(super) const SCOPE: Column = Column::first(4);
}

/// Appends a table of streams: id, resource index and scope index.
pub fn encode_streams(out: &mut Vec<u8>, effort: Effort, streams: &[(Arc<Stream>, Owner)]) {
    table::write(out, effort, |table| {
        table.column(stream::ID, |out, effort| {
            ids(out, effort, streams.iter().map(|(stream, _)| stream.id.0))
        });
        table.column(stream::RESOURCE, |out, effort| {
            integers::encode(out, effort, streams.iter().map(|(_, owner)| i64::from(owner.resource)));
        });
        table.column(stream::SCOPE, |out, effort| {
            integers::encode(out, effort, streams.iter().map(|(_, owner)| i64::from(owner.scope)));
        });
    });
}

/// A decoded table of streams. That of a segment lists a stream for every shard that has its rows.
#[derive(Debug)]
pub struct StreamTable {
    pub distinct: Vec<Arc<Stream>>,
    /// The index in `distinct` of each row of the table.
    rows: Vec<u32>,
}

impl StreamTable {
    /// Returns the stream of each row of the table.
    pub fn entries(&self) -> Vec<Arc<Stream>> {
        self.rows.iter().map(|index| self.distinct[*index as usize].clone()).collect()
    }
}

/// Decodes a table of `count` streams, resolving their indices against `resources` and `scopes`.
pub fn decode_streams(
    reader: &mut Reader<'_>,
    count: usize,
    resources: &[Arc<Resource>],
    scopes: &[Arc<Scope>],
) -> Result<StreamTable, FormatError> {
    let all = Selection::all(count);
    let mut table = Table::open(reader)?;
    let mut ids = table.read_required(stream::ID, &all, bytes::decode_arrays)?.into_iter();
    let mut of_resource = table
        .read_required(stream::RESOURCE, &all, |reader, all| {
            integers::decode_indices(reader, all, resources.len())
        })?
        .into_iter();
    let mut of_scope = table
        .read_required(stream::SCOPE, &all, |reader, all| {
            integers::decode_indices(reader, all, scopes.len())
        })?
        .into_iter();
    let mut distinct = Vec::new();
    let mut index_of = foldhash::HashMap::default();
    let rows = collect(table.invalid(), count, || {
        let id = StreamId(u128::from_be_bytes(ids.next()?));
        let resource = of_resource.next()?;
        let scope = of_scope.next()?;
        Some(*index_of.entry((id, resource, scope)).or_insert_with(|| {
            let stream = Stream { id, resource: resources[resource].clone(), scope: scopes[scope].clone() };
            distinct.push(Arc::new(stream));
            distinct.len() as u32 - 1
        }))
    })?;
    Ok(StreamTable { distinct, rows })
}

fn ids(out: &mut Vec<u8>, effort: Effort, ids: impl Iterator<Item = u128>) {
    let ids: Vec<[u8; 16]> = ids.map(u128::to_be_bytes).collect();
    let slices: Vec<&[u8]> = ids.iter().map(|id| &id[..]).collect();
    bytes::encode(out, effort, &slices);
}

fn strings<T>(out: &mut Vec<u8>, effort: Effort, items: &[&T], text: impl Fn(&T) -> &str) {
    let slices: Vec<&[u8]> = items.iter().map(|item| text(item).as_bytes()).collect();
    bytes::encode(out, effort, &slices);
}

/// Limits what a corrupt count can make [`collect`] allocate before it fails.
const PREALLOCATED_MAX: usize = 1 << 14;

/// Builds a vector by calling `item` `count` times, typically to assemble rows from decoded columns.
///
/// # Errors
/// Returns `error` if `item` returns `None`.
pub fn collect<T>(
    error: FormatError,
    count: usize,
    mut item: impl FnMut() -> Option<T>,
) -> Result<Vec<T>, FormatError> {
    let mut items = Vec::with_capacity(count.min(PREALLOCATED_MAX));
    for _ in 0..count {
        let Some(item) = item() else { return Err(error) };
        items.push(item);
    }
    Ok(items)
}
