//! Deduplicates the resources, scopes and streams that a batch or segment references.

use std::sync::Arc;

use foldhash::HashMap;
use xxhash_rust::xxh3::xxh3_128;

use super::{encode_resources, encode_scopes};
use crate::column::Effort;
use crate::model::{Resource, Scope, Stream, StreamId};

/// Dictionary indices of the resource, scope and metric of a series or stream. `metric` is 0 for
/// streams.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Owner {
    pub resource: u32,
    pub scope: u32,
    pub metric: u32,
}

/// Distinct resources and scopes, in order of first use. Deduplication compares their full encoding,
/// so it preserves differences in schema URL and attribute order.
#[derive(Debug, Default)]
pub struct Entities {
    pub resources: EntitySet<Resource>,
    pub scopes: EntitySet<Scope>,
}

impl Entities {
    pub fn owner_of_stream(&mut self, stream: &Stream) -> Owner {
        Owner {
            resource: self.resources.index(&stream.resource, |resource, out| {
                encode_resources(out, Effort::Fast, &[resource]);
            }),
            scope: self.scopes.index(&stream.scope, |scope, out| encode_scopes(out, Effort::Fast, &[scope])),
            metric: 0,
        }
    }
}

/// Distinct resources or scopes, each with its encoding.
#[derive(Debug)]
pub struct EntitySet<T> {
    pub items: Vec<Arc<T>>,
    /// The encoded bytes of each entry of `items`, as embedded in a batch.
    pub(crate) encoded: Vec<Vec<u8>>,
    by_pointer: HashMap<*const T, u32>,
    by_content: HashMap<u128, u32>,
    /// Keeps the keys of `by_pointer` alive, so that their addresses cannot be reused.
    held: Vec<Arc<T>>,
    /// The most recent lookup, cached because consecutive rows usually reference the same item.
    last: Option<(*const T, u32)>,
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
            && *last == Arc::as_ptr(item)
        {
            return *index;
        }
        let index = self.find(item, encode);
        self.last = Some((Arc::as_ptr(item), index));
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

/// A set of distinct log or span streams, collected while encoding a batch or one shard of a segment.
#[derive(Debug, Default)]
pub struct StreamSet {
    pub items: Vec<(Arc<Stream>, Owner)>,
    by_pointer: HashMap<*const Stream, u32>,
    by_content: HashMap<(StreamId, Owner), u32>,
    held: Vec<Arc<Stream>>,
    last: Option<(*const Stream, u32)>,
}

impl StreamSet {
    pub fn index(&mut self, stream: &Arc<Stream>, entities: &mut Entities) -> u32 {
        if let Some((last, index)) = &self.last
            && *last == Arc::as_ptr(stream)
        {
            return *index;
        }
        let index = self.find(stream, entities);
        self.last = Some((Arc::as_ptr(stream), index));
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
