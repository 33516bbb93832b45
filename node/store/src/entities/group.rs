//! Deduplicates the resources, scopes, metrics, series and streams that a batch or segment references.

use std::sync::Arc;

use foldhash::HashMap;
use xxhash_rust::xxh3::xxh3_128;

use super::{encode_metrics, encode_resources, encode_scopes};
use crate::column::canonical::attributes_bytes;
use crate::column::{Effort, TableFormat};
use crate::model::{Metric, Resource, Scope, Series, SeriesId, Stream, StreamId};

/// Indices into [`Entities`] of the resource, scope and metric of a series or stream. `metric` is 0 for
/// streams.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Owner {
    pub(crate) resource: u32,
    pub(crate) scope: u32,
    pub(crate) metric: u32,
}

/// Distinct resources, scopes and metrics, in order of first use. Deduplication compares their full encoding,
/// so it preserves differences in schema URL, description and attribute order.
#[derive(Debug)]
pub(crate) struct Entities {
    format: TableFormat,
    pub(crate) resources: EntitySet<Resource>,
    pub(crate) scopes: EntitySet<Scope>,
    pub(crate) metrics: EntitySet<Metric>,
}

impl Entities {
    /// Creates an empty set whose entities will be encoded in `format`.
    pub(crate) fn new(format: TableFormat) -> Self {
        let (resources, scopes, metrics) = Default::default();
        Entities { format, resources, scopes, metrics }
    }

    pub(crate) fn owner_of_series(&mut self, series: &Series) -> Owner {
        let format = self.format;
        Owner {
            resource: self.resources.index(&series.resource, |resource, out| {
                encode_resources(out, Effort::Fast, format, &[resource]);
            }),
            scope: self
                .scopes
                .index(&series.scope, |scope, out| encode_scopes(out, Effort::Fast, format, &[scope])),
            metric: self.metrics.index(&series.metric, |metric, out| {
                encode_metrics(out, Effort::Fast, format, &[metric]);
            }),
        }
    }

    pub(crate) fn owner_of_stream(&mut self, stream: &Stream) -> Owner {
        let format = self.format;
        Owner {
            resource: self.resources.index(&stream.resource, |resource, out| {
                encode_resources(out, Effort::Fast, format, &[resource]);
            }),
            scope: self
                .scopes
                .index(&stream.scope, |scope, out| encode_scopes(out, Effort::Fast, format, &[scope])),
            metric: 0,
        }
    }
}

/// Distinct resources, scopes or metrics, each with its encoding.
#[derive(Debug)]
pub(crate) struct EntitySet<T> {
    pub(crate) items: Vec<Arc<T>>,
    /// The encoded bytes of each entry of `items`, as embedded in a batch.
    pub(crate) encoded: Vec<Vec<u8>>,
    by_pointer: HashMap<*const T, u32>,
    by_content: HashMap<u128, u32>,
    /// Keeps the keys of `by_pointer` alive, so that their addresses cannot be reused.
    held: Vec<Arc<T>>,
    /// The most recent lookup, cached because consecutive rows usually reference the same item.
    last: Option<(Arc<T>, u32)>,
}

impl<T> Default for EntitySet<T> {
    fn default() -> Self {
        EntitySet {
            items: Vec::new(),
            encoded: Vec::new(),
            by_pointer: HashMap::default(),
            by_content: HashMap::default(),
            held: Vec::new(),
            last: None,
        }
    }
}

impl<T> EntitySet<T> {
    fn index(&mut self, item: &Arc<T>, encode: impl FnOnce(&T, &mut Vec<u8>)) -> u32 {
        if let Some((last, index)) = &self.last
            && Arc::ptr_eq(last, item)
        {
            return *index;
        }
        let index = self.find(item, encode);
        self.last = Some((item.clone(), index));
        index
    }

    fn find(&mut self, item: &Arc<T>, encode: impl FnOnce(&T, &mut Vec<u8>)) -> u32 {
        if let Some(index) = self.by_pointer.get(&Arc::as_ptr(item)) {
            return *index;
        }
        let mut bytes = Vec::new();
        encode(item, &mut bytes);
        let index = *self.by_content.entry(xxh3_128(&bytes)).or_insert_with(|| {
            self.items.push(item.clone());
            self.encoded.push(bytes);
            self.items.len() as u32 - 1
        });
        self.by_pointer.insert(Arc::as_ptr(item), index);
        self.held.push(item.clone());
        index
    }
}

/// A set of distinct series, collected while encoding one shard's rows for a batch or segment.
#[derive(Debug, Default)]
pub(crate) struct SeriesSet {
    pub(crate) items: Vec<(Arc<Series>, Owner)>,
    /// Index in `items` of the first series with each id.
    by_id: HashMap<SeriesId, u32>,
    /// Indices in `items` of further variants of a series: same id, but for example a different description.
    further: HashMap<SeriesId, Vec<u32>>,
    /// Maps the address of each duplicate series already seen to its index in `items`. Holding the `Arc`
    /// prevents reuse of the address.
    equal: HashMap<*const Series, (Arc<Series>, u32)>,
}

impl SeriesSet {
    pub(crate) fn index(&mut self, series: &Arc<Series>, entities: &mut Entities) -> u32 {
        if let Some(first) = self.by_id.get(&series.id)
            && Arc::ptr_eq(&self.items[*first as usize].0, series)
        {
            return *first;
        }
        if let Some((_, index)) = self.equal.get(&Arc::as_ptr(series)) {
            return *index;
        }
        let owner = entities.owner_of_series(series);
        let next = self.items.len() as u32;
        let first = *self.by_id.entry(series.id).or_insert(next);
        if first == next {
            self.items.push((series.clone(), owner));
            return next;
        }
        let further = self.further.entry(series.id).or_default();
        let bytes = attributes_bytes(&series.attributes);
        let known = std::iter::once(first).chain(further.iter().copied()).find(|index| {
            let (other, other_owner) = &self.items[*index as usize];
            *other_owner == owner && attributes_bytes(&other.attributes) == bytes
        });
        let index = known.unwrap_or_else(|| {
            further.push(next);
            self.items.push((series.clone(), owner));
            next
        });
        self.equal.insert(Arc::as_ptr(series), (series.clone(), index));
        index
    }
}

/// A set of distinct log or span streams, collected while encoding a batch or one shard of a segment.
#[derive(Debug, Default)]
pub(crate) struct StreamSet {
    pub(crate) items: Vec<(Arc<Stream>, Owner)>,
    by_pointer: HashMap<*const Stream, u32>,
    by_content: HashMap<(StreamId, Owner), u32>,
    held: Vec<Arc<Stream>>,
    last: Option<(Arc<Stream>, u32)>,
}

impl StreamSet {
    pub(crate) fn index(&mut self, stream: &Arc<Stream>, entities: &mut Entities) -> u32 {
        if let Some((last, index)) = &self.last
            && Arc::ptr_eq(last, stream)
        {
            return *index;
        }
        let index = self.find(stream, entities);
        self.last = Some((stream.clone(), index));
        index
    }

    fn find(&mut self, stream: &Arc<Stream>, entities: &mut Entities) -> u32 {
        if let Some(index) = self.by_pointer.get(&Arc::as_ptr(stream)) {
            return *index;
        }
        let owner = entities.owner_of_stream(stream);
        let items = &mut self.items;
        let index = *self.by_content.entry((stream.id, owner)).or_insert_with(|| {
            items.push((stream.clone(), owner));
            items.len() as u32 - 1
        });
        self.by_pointer.insert(Arc::as_ptr(stream), index);
        self.held.push(stream.clone());
        index
    }
}
