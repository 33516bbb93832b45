//! Interns streams across segments. Consecutive segments mostly reference the same ones.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, Weak};

use oteld_columnar::model::{Stream, StreamId, weight};
use parking_lot::Mutex;

/// Process-wide interner for the streams of all loaded segments.
static STREAMS: LazyLock<Interner<StreamId, Stream>> = LazyLock::new(stream_interner);

/// Estimated memory overhead per interned item, in bytes.
const ENTRY_BYTES: usize = 64;

fn stream_interner() -> Interner<StreamId, Stream> {
    Interner::new(|stream| stream.id, |stream| weight::of_stream(stream) + ENTRY_BYTES)
}

/// Interns each stream, replacing it with an existing equal instance if there is one.
pub(super) fn intern_streams(streams: &mut [Arc<Stream>]) {
    STREAMS.intern(streams);
}

/// Drops a segment's references to interned streams and removes the entries that become unused.
pub(super) fn release_streams(streams: &mut Vec<Arc<Stream>>) {
    STREAMS.release(streams);
}

/// Removes interned streams that are no longer referenced, if enough may have accumulated. Returns whether the
/// sweep ran.
pub(super) fn sweep_if_due() -> bool {
    STREAMS.sweep_if_due()
}

/// Returns the estimated memory usage of all interned streams in bytes.
pub(super) fn memory_bytes() -> usize {
    STREAMS.bytes.load(Ordering::Relaxed)
}

struct Interner<I, T> {
    table: Mutex<InternTable<I, T>>,
    /// Estimated size in bytes of all interned items and of the segments' pointers to them.
    bytes: AtomicUsize,
    id: fn(&T) -> I,
    weight: fn(&T) -> usize,
}

struct InternTable<I, T> {
    /// Interned items by id, each with its estimated size in bytes.
    items: HashMap<I, (Weak<T>, usize)>,
    /// Entry count that triggers the next sweep of unreferenced items.
    sweep_at: usize,
    /// Upper estimate of the dead entries since the last sweep. Counts the items that a segment released
    /// while a query or another segment still held them.
    sweep_candidates: usize,
}

impl<I: Eq + Hash, T: PartialEq> Interner<I, T> {
    fn new(id: fn(&T) -> I, weight: fn(&T) -> usize) -> Self {
        let table = Mutex::new(InternTable { items: HashMap::new(), sweep_at: 1024, sweep_candidates: 0 });
        Interner { table, bytes: AtomicUsize::new(0), id, weight }
    }

    fn intern(&self, items: &mut [Arc<T>]) {
        self.bytes.fetch_add(size_of_val(items), Ordering::Relaxed);
        let mut known = self.table.lock();
        let mut added = Vec::new();
        for item in items {
            let id = (self.id)(item);
            match known.items.get(&id).and_then(|(held, _)| held.upgrade()) {
                // Items with the same id can differ, for example in their description.
                Some(held) if held == *item => *item = held,
                Some(_) => {}
                None => {
                    self.subtract_weight(known.items.insert(id, (Arc::downgrade(item), 0)));
                    added.push(item.clone());
                }
            }
        }
        // Items are weighed last, because the replaced ones shared allocations with them.
        for item in &added {
            let weight = (self.weight)(item);
            self.bytes.fetch_add(weight, Ordering::Relaxed);
            known.items.insert((self.id)(item), (Arc::downgrade(item), weight));
        }
        // Sweep items that a query kept alive after their segment was evicted.
        if known.items.len() >= known.sweep_at {
            self.sweep(&mut known);
            known.sweep_at = 2 * known.items.len().max(512);
        }
    }

    /// Removes unreferenced items if their estimated count exceeds a quarter of all entries. Returns whether
    /// the sweep ran.
    fn sweep_if_due(&self) -> bool {
        let mut known = self.table.lock();
        let is_due = known.sweep_candidates * 4 > known.items.len();
        if is_due {
            self.sweep(&mut known);
        }
        is_due
    }

    fn sweep(&self, known: &mut InternTable<I, T>) {
        known.sweep_candidates = 0;
        known.items.retain(|_, (item, weight)| {
            let is_held = item.strong_count() > 0;
            if !is_held {
                self.bytes.fetch_sub(*weight, Ordering::Relaxed);
            }
            is_held
        });
    }

    fn release(&self, items: &mut Vec<Arc<T>>) {
        self.bytes.fetch_sub(size_of_val(&**items), Ordering::Relaxed);
        // Drop under the lock, so that the second of two concurrent releases sees that it has the last
        // reference.
        let mut known = self.table.lock();
        for item in items.drain(..) {
            if Arc::strong_count(&item) > 1 {
                known.sweep_candidates += 1;
                continue;
            }
            let id = (self.id)(&item);
            if known.items.get(&id).is_some_and(|(held, _)| std::ptr::eq(held.as_ptr(), &*item)) {
                self.subtract_weight(known.items.remove(&id));
            }
        }
    }

    fn subtract_weight(&self, item: Option<(Weak<T>, usize)>) {
        self.bytes.fetch_sub(item.map_or(0, |(_, weight)| weight), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use oteld_columnar::model::{AnyValue, Attributes, Resource, Scope};

    use super::*;
    use crate::segment::tests::memory::assert_estimate;

    type Item = (u32, String);

    fn shared() -> Interner<u32, Item> {
        Interner::new(|item| item.0, |item| item.1.len())
    }

    fn intern(shared: &Interner<u32, Item>, id: u32, text: &str) -> Vec<Arc<Item>> {
        let mut items = vec![Arc::new((id, text.to_owned()))];
        shared.intern(&mut items);
        items
    }

    #[test]
    fn equal_items_are_interned_and_removed_with_the_last_reference() {
        let shared = shared();
        let first = intern(&shared, 1, "a");
        let again = intern(&shared, 1, "a");
        let other = intern(&shared, 1, "b");
        assert!(Arc::ptr_eq(&first[0], &again[0]) && !Arc::ptr_eq(&first[0], &other[0]));
        assert_eq!(other[0].1, "b");
        drop((first, again));
        let new = intern(&shared, 1, "c");
        assert!(Arc::ptr_eq(&new[0], &intern(&shared, 1, "c")[0]));
        (0..5_000).for_each(|id| drop(intern(&shared, id, "gone")));
        assert!(shared.table.lock().items.len() <= 1025);
    }

    /// Returns the dictionary of a segment in which each of 500 pods has a stream per scope in every shard.
    fn streams_of_pods(scopes: u128, shards: usize) -> Vec<Arc<Stream>> {
        let keys: Vec<Arc<str>> = (0..20).map(|key| format!("k8s.pod.label.{key}").into()).collect();
        let scope = Arc::new(Scope::default());
        let mut streams = Vec::new();
        for pod in 0..500 {
            let value = || AnyValue::String(format!("checkout-{pod:015}").into());
            let attributes = Attributes(keys.iter().map(|key| (key.clone(), value())).collect());
            let resource = Arc::new(Resource { attributes, ..Resource::default() });
            for id in (0..scopes).map(|index| StreamId(pod * scopes + index)) {
                let stream = Stream { id, resource: resource.clone(), scope: scope.clone() };
                streams.extend(std::iter::repeat_n(stream, shards).map(Arc::new));
            }
        }
        streams.shrink_to_fit();
        streams
    }

    #[test]
    fn the_size_of_streams_includes_each_resource_once() {
        for (scopes, shards) in [(1, 1), (1, 16), (6, 1), (6, 16)] {
            let interner = stream_interner();
            let load = || {
                let mut streams = streams_of_pods(scopes, shards);
                interner.intern(&mut streams);
                streams
            };
            assert_estimate(load, |_| interner.bytes.load(Ordering::Relaxed));
        }
    }

    #[test]
    fn interned_items_are_counted_once() {
        let shared = shared();
        let pointers = std::cell::Cell::new(0);
        let bytes = || shared.bytes.load(Ordering::Relaxed) - pointers.get() * size_of::<usize>();
        let mut first = intern(&shared, 1, "four");
        let mut again = intern(&shared, 1, "four");
        let mut other = intern(&shared, 2, "three");
        pointers.set(3);
        assert_eq!(bytes(), 9);
        shared.release(&mut first);
        pointers.set(2);
        assert_eq!(bytes(), 9, "another segment references it");
        shared.release(&mut again);
        pointers.set(1);
        assert_eq!(bytes(), 5);
        let of_query = other[0].clone();
        shared.release(&mut other);
        pointers.set(0);
        assert_eq!(bytes(), 5, "a query still has it");
        drop(of_query);
        let mut new = intern(&shared, 2, "ab");
        pointers.set(1);
        assert_eq!(bytes(), 2);
        shared.release(&mut new);
        pointers.set(0);
        assert_eq!(bytes(), 0);
    }
}
