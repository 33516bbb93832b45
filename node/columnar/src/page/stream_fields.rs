//! Resource and scope attributes as vectors. Reading one from thousands of streams misses the CPU's caches for each, so a
//! segment keeps the vectors that queries have used.

use std::collections::VecDeque;
use std::sync::Arc;

use foldhash::HashMap;
use oteld_env::cancellation_point;
use parking_lot::Mutex;

use crate::column::{DictionaryBuilder, Vector};
use crate::model::{AnyValue, Stream};

/// The capacity of the cache of a [`StreamIndex`] is the sum of a fixed size and a size per stream, in bytes. That holds two
/// unique values such as a pod's name and id, and several fields with few values.
const CACHE_BYTES_MIN: usize = 2 << 10;
const CACHE_BYTES_PER_STREAM: usize = 128;

/// Maximum number of cached fields. A lookup compares the names of all.
const CACHED_FIELDS_MAX: usize = 64;

/// A value that depends only on the resource and scope of a row, as a query language defines it.
#[derive(Clone, Copy, Debug)]
pub struct StreamField<'a> {
    /// Identifies `read` in caches. Different functions must have different kinds.
    pub kind: &'static str,
    pub name: &'a str,
    /// Returns the field `name` of a stream.
    pub read: fn(stream: &Arc<Stream>, name: &str) -> Option<AnyValue>,
}

impl StreamField<'_> {
    /// Reads the field of the streams at `entries`, but stops once the result exceeds `bytes_max`.
    fn evaluate(self, dictionary: &[Arc<Stream>], entries: &[u32], bytes_max: usize) -> DictionaryBuilder {
        let mut values = DictionaryBuilder::default();
        for entry in entries {
            cancellation_point();
            values.push((self.read)(&dictionary[*entry as usize], self.name));
            if values.bytes() > bytes_max {
                break;
            }
        }
        values
    }
}

/// The distinct streams of a segment's dictionary, which has an entry for each shard of a stream, and their cached fields.
#[derive(Debug)]
pub struct StreamIndex {
    /// The first entry of each distinct stream.
    first_entries: Vec<u32>,
    /// For each entry, the position of its stream in `first_entries`.
    ordinals: Vec<u32>,
    cache: Mutex<FieldCache>,
}

#[derive(Debug, Default)]
struct FieldCache {
    /// Oldest first.
    fields: VecDeque<CachedField>,
    bytes: usize,
    /// The number of streams for which queries have missed the cache since it last admitted a field.
    misses: usize,
}

#[derive(Debug)]
struct CachedField {
    kind: &'static str,
    name: String,
    /// One row per distinct stream, or none if all are null.
    values: Arc<Vector>,
    bytes: usize,
}

impl FieldCache {
    fn get(&self, field: StreamField<'_>) -> Option<Arc<Vector>> {
        let cached = self.fields.iter().find(|cached| cached.name == field.name && cached.kind == field.kind);
        cached.map(|cached| cached.values.clone())
    }

    /// Records a miss for `wanted` streams, and returns whether to evaluate the field for all `total` streams. That waits until
    /// the misses have cost half as much, so neither a query of a few streams nor one with too many fields pays for all.
    fn admits(&mut self, wanted: usize, total: usize) -> bool {
        self.misses += wanted;
        let is_admitted = 2 * self.misses >= total;
        if is_admitted {
            self.misses = 0;
        }
        is_admitted
    }

    /// Adds a field that has at most `bytes_max`, and evicts the oldest ones to make room.
    fn insert(&mut self, field: CachedField, bytes_max: usize) {
        self.bytes += field.bytes;
        self.fields.push_back(field);
        while self.bytes > bytes_max || self.fields.len() > CACHED_FIELDS_MAX {
            self.bytes -= self.fields.pop_front().expect("the fields have the bytes").bytes;
        }
    }
}

impl StreamIndex {
    /// Indexes `dictionary`. Entries are the same stream if they share its allocation.
    pub fn new(dictionary: &[Arc<Stream>]) -> Self {
        let mut known = HashMap::default();
        let mut first_entries = Vec::new();
        let mut ordinals = Vec::with_capacity(dictionary.len());
        for (entry, stream) in (0..).zip(dictionary) {
            ordinals.push(*known.entry(Arc::as_ptr(stream)).or_insert_with(|| {
                first_entries.push(entry);
                first_entries.len() as u32 - 1
            }));
        }
        first_entries.shrink_to_fit();
        StreamIndex { first_entries, ordinals, cache: Mutex::default() }
    }

    /// Returns the first dictionary entry of each distinct stream, in ascending order.
    pub fn first_entries(&self) -> &[u32] {
        &self.first_entries
    }

    /// Returns the position of an entry's stream in [`StreamIndex::first_entries`].
    ///
    /// # Panics
    /// If `entry` is out of range.
    #[inline]
    pub fn ordinal(&self, entry: usize) -> usize {
        self.ordinals[entry] as usize
    }

    /// Estimates the memory usage in bytes, with a full cache.
    pub fn memory_bytes(&self) -> usize {
        size_of_val(&*self.first_entries) + size_of_val(&*self.ordinals) + self.cache_bytes_max()
    }

    fn cache_bytes_max(&self) -> usize {
        match self.first_entries.len() {
            0 => 0,
            streams => CACHE_BYTES_MIN + streams * CACHE_BYTES_PER_STREAM,
        }
    }

    /// Returns a field of the streams at `entries`; `None` if it is not cached.
    fn field(&self, dictionary: &[Arc<Stream>], entries: &[u32], field: StreamField<'_>) -> Option<Vector> {
        let cached = self.cache.lock().get(field);
        let values = cached.or_else(|| self.load(dictionary, entries.len(), field))?;
        Some(values.take(entries.iter().map(|entry| self.ordinals[*entry as usize])))
    }

    /// Evaluates and caches a field that a query wants for some streams, if it is admitted and fits.
    fn load(&self, dictionary: &[Arc<Stream>], wanted: usize, field: StreamField<'_>) -> Option<Arc<Vector>> {
        if !self.cache.lock().admits(wanted, self.first_entries.len()) {
            return None;
        }
        let bytes_max = self.cache_bytes_max();
        let builder = field.evaluate(dictionary, &self.first_entries, bytes_max);
        let bytes = size_of::<CachedField>() + size_of::<Vector>() + field.name.len() + builder.bytes();
        if bytes > bytes_max {
            return None;
        }
        let values = Arc::new(if builder.bytes() == 0 { Vector::default() } else { builder.finish() });
        let mut cache = self.cache.lock();
        // Another thread may have evaluated the field at the same time.
        if cache.get(field).is_none() {
            let name = field.name.to_owned();
            cache.insert(CachedField { kind: field.kind, name, values: values.clone(), bytes }, bytes_max);
        }
        Some(values)
    }
}

/// Some streams of a segment or batch.
#[derive(Clone, Copy, Debug)]
pub struct StreamList<'a> {
    pub dictionary: &'a [Arc<Stream>],
    /// The index of `dictionary`; `None` for a batch.
    pub index: Option<&'a StreamIndex>,
    /// Positions in `dictionary`.
    pub entries: &'a [u32],
}

impl<'a> StreamList<'a> {
    pub fn iter(self) -> impl ExactSizeIterator<Item = &'a Arc<Stream>> {
        self.entries.iter().map(|entry| &self.dictionary[*entry as usize])
    }

    /// Returns a vector with one row per stream.
    pub fn field(self, field: StreamField<'_>) -> Vector {
        let cached = self.index.and_then(|index| index.field(self.dictionary, self.entries, field));
        cached.unwrap_or_else(|| field.evaluate(self.dictionary, self.entries, usize::MAX).finish())
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use proptest::prelude::*;

    use super::*;
    use crate::column::Scalar;
    use crate::model::{Attributes, Resource, StreamId};

    thread_local! {
        static READS: Cell<usize> = const { Cell::new(0) };
    }

    fn attribute(name: &str) -> StreamField<'_> {
        let read = |stream: &Arc<Stream>, name: &str| {
            READS.set(READS.get() + 1);
            stream.resource.attributes.get(name).cloned()
        };
        StreamField { kind: "attribute", name, read }
    }

    fn presence(name: &str) -> StreamField<'_> {
        let read =
            |stream: &Arc<Stream>, name: &str| Some(stream.resource.attributes.get(name).is_some().into());
        StreamField { kind: "presence", name, read }
    }

    fn stream(attributes: Attributes) -> Arc<Stream> {
        let resource = Arc::new(Resource { attributes, ..Resource::default() });
        Arc::new(Stream { id: StreamId(1), resource, scope: Arc::default() })
    }

    fn pods(count: u32) -> Vec<Arc<Stream>> {
        (0..count).map(|pod| stream([("pod", format!("pod-{pod}"))].into_iter().collect())).collect()
    }

    fn any_stream() -> impl Strategy<Value = Arc<Stream>> {
        let value = prop_oneof![
            "[ab]{0,2}".prop_map(AnyValue::from),
            (0..3i64).prop_map(AnyValue::Int),
            Just(AnyValue::Empty),
            (1..3_usize).prop_map(|kib| "x".repeat(kib << 10).into()),
            Just(AnyValue::Array(vec!["a".into()])),
        ];
        prop::collection::vec(("[0-3]", value), 0..4).prop_map(|pairs| stream(pairs.into_iter().collect()))
    }

    proptest! {
        #[test]
        fn fields_equal_those_read_from_each_stream(
            streams in prop::collection::vec(any_stream(), 1..20),
            picks in prop::collection::vec(any::<prop::sample::Index>(), 1..40),
            lookups in prop::collection::vec(
                (prop_oneof![0..4u8, any::<u8>()], any::<bool>(), prop::collection::vec(any::<u32>(), 0..30)),
                0..4 * CACHED_FIELDS_MAX,
            ),
        ) {
            let dictionary = &Vec::from_iter(picks.iter().map(|pick| pick.get(&streams).clone()));
            let index = StreamIndex::new(dictionary);
            for (key, is_presence, entries) in lookups {
                let name = key.to_string();
                let field = if is_presence { presence(&name) } else { attribute(&name) };
                let entries = &Vec::from_iter(entries.iter().map(|entry| entry % dictionary.len() as u32));
                for index in [None, Some(&index)] {
                    let list = StreamList { dictionary, index, entries };
                    let expected = Vec::from_iter(list.iter().map(|stream| (field.read)(stream, &name)));
                    let values = list.field(field);
                    prop_assert_eq!(
                        Vec::from_iter((0..values.len()).map(|row| values.get(row))),
                        Vec::from_iter(expected.iter().map(|value| value.as_ref().map(Scalar::from)))
                    );
                    prop_assert!(values.code_count() <= entries.len() + 1);
                }
                prop_assert!(index.cache.lock().bytes <= index.cache_bytes_max());
            }
        }
    }

    #[test]
    fn field_is_read_for_all_streams_after_enough_misses() {
        let pods = pods(100);
        let dictionary = &[&pods[..]; 3].concat();
        let index = StreamIndex::new(dictionary);
        for entry in 0..300 {
            StreamList { dictionary, index: Some(&index), entries: &[entry] }.field(attribute("pod"));
        }
        assert_eq!(READS.take(), 49 + 100);
    }

    #[test]
    fn array_that_many_streams_have_is_stored_once() {
        let array = AnyValue::Array(vec![AnyValue::Int(7); 10]);
        let dictionary =
            &Vec::from_iter((0..50).map(|_| stream([("a", array.clone())].into_iter().collect())));
        let list = StreamList { dictionary, index: None, entries: &Vec::from_iter(0..50) };
        assert_eq!(list.field(attribute("a")).code_count(), 2);
    }

    #[test]
    fn too_many_fields_do_not_reload_all_streams_for_each_page() {
        const FIELDS: usize = 4 * CACHED_FIELDS_MAX;
        let dictionary = &pods(200);
        let index = StreamIndex::new(dictionary);
        for entry in 0..200 {
            for name in 0..FIELDS {
                let list = StreamList { dictionary, index: Some(&index), entries: &[entry] };
                list.field(attribute(&name.to_string()));
            }
        }
        assert!(READS.take() <= 3 * FIELDS * 200);
        assert_eq!(index.cache.lock().fields.len(), CACHED_FIELDS_MAX);
    }
}
