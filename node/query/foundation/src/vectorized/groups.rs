//! Grouping on dictionary codes. A key is built and hashed once per distinct code combination in a batch.

use std::cmp::Ordering;
use std::hash::BuildHasher;
use std::hint::black_box;

use foldhash::HashMap;
use oteld_columnar::scan::{MemoryReservation, ScanBudget, ScanError, Vector};
use oteld_env::cancellation_point;

use super::Ids;
use crate::footprint::reserve;

/// Terminates each field of a key. It cannot occur in UTF-8.
pub const TERMINATOR: u8 = 0xff;
/// From this many groups on, their hash table is unlikely to be in the CPU's cache.
const UNCACHED_GROUPS_MIN: usize = 1 << 13;
/// The number of keys that are looked up together.
const LOOKUP_BATCH: usize = 128;
const UNASSIGNED: u32 = u32::MAX;

/// The distinct combinations of codes in the rows of some vectors.
pub struct Distinct {
    /// The first row of each combination.
    pub rows: Vec<usize>,
    /// For each row, an index into `rows`.
    pub indices: Ids,
}

impl Distinct {
    /// All `vectors` must have `len` rows.
    pub fn new<'v>(len: usize, vectors: impl IntoIterator<Item = &'v Vector>) -> Self {
        let mut distinct = Distinct { rows: vec![0; len.min(1)], indices: Ids::Constant { id: 0, len } };
        for vector in vectors.into_iter().filter(|vector| !vector.is_constant()) {
            distinct = distinct.split_by(vector);
        }
        distinct
    }

    fn split_by(self, vector: &Vector) -> Self {
        let mut indices = self.indices.into_vec();
        let mut rows = Vec::new();
        let width = vector.code_count();
        let mut assign = |slot: &mut u32, row: usize| {
            if *slot == UNASSIGNED {
                *slot = rows.len() as u32;
                rows.push(row);
            }
            *slot
        };
        let pairs = indices.iter_mut().zip(vector.codes()).enumerate();
        if self.rows.len() * width <= 32 * vector.len() {
            let mut slots = vec![UNASSIGNED; self.rows.len() * width];
            for (row, (index, code)) in pairs {
                *index = assign(&mut slots[*index as usize * width + *code as usize], row);
            }
        } else {
            let mut slots: HashMap<(u32, u32), u32> = HashMap::default();
            for (row, (index, code)) in pairs {
                *index = assign(slots.entry((*index, *code)).or_insert(UNASSIGNED), row);
            }
        }
        Distinct { rows, indices: Ids::PerRow(indices) }
    }
}

/// A list of strings that identifies a group.
#[derive(Default)]
pub struct GroupKey(Vec<u8>);

impl GroupKey {
    #[inline]
    pub fn push(&mut self, field: &str) {
        self.0.extend_from_slice(field.as_bytes());
        self.0.push(TERMINATOR);
    }
}

/// Orders keys by their fields.
#[inline]
pub fn compare_keys(a: &[u8], b: &[u8]) -> Ordering {
    // The terminator wraps to zero, so that a string sorts before its extensions.
    match a.iter().zip(b).find(|(a, b)| a != b) {
        Some((a, b)) => a.wrapping_add(1).cmp(&b.wrapping_add(1)),
        None => a.len().cmp(&b.len()),
    }
}

/// Yields the fields of a key; `None` for one that is not a terminated string.
pub fn key_fields(key: &[u8]) -> impl Iterator<Item = Option<&str>> {
    key.split_inclusive(|byte| *byte == TERMINATOR)
        .map(|field| str::from_utf8(field.strip_suffix(&[TERMINATOR])?).ok())
}

/// A slot of the hash table.
#[derive(Clone, Copy)]
struct Slot {
    hash: u32,
    id: u32,
}

const VACANT: Slot = Slot { hash: 0, id: UNASSIGNED };

/// Assigns consecutive ids to group keys, and charges the keys to the query's memory budget.
///
/// It has a hash table of its own, because a library's cannot overlap the cache misses of a batch of lookups.
pub struct Groups<'a> {
    /// The concatenated keys, and the start of each followed by the end of the last.
    keys: Vec<u8>,
    offsets: Vec<usize>,
    /// Open addressing with linear probing. The length is a power of two, and at most half of the slots are in use.
    slots: Vec<Slot>,
    hasher: foldhash::fast::RandomState,
    scratch: GroupKey,
    memory: MemoryReservation<'a>,
}

impl<'a> Groups<'a> {
    pub fn new(budget: &'a ScanBudget) -> Self {
        let (keys, hasher, scratch) = Default::default();
        Groups {
            keys,
            offsets: vec![0],
            slots: vec![VACANT; 2],
            hasher,
            scratch,
            memory: budget.reservation(),
        }
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.offsets.len() - 1
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn memory_bytes(&self) -> usize {
        self.memory.bytes()
    }

    #[inline]
    pub fn key(&self, id: u32) -> &[u8] {
        &self.keys[self.offsets[id as usize]..self.offsets[id as usize + 1]]
    }

    /// Returns the id of the key that `write` builds.
    pub fn id(&mut self, write: impl FnOnce(&mut GroupKey)) -> Result<u32, ScanError> {
        let mut key = std::mem::take(&mut self.scratch);
        key.0.clear();
        write(&mut key);
        let id = self.intern(&key.0, self.hash(&key.0));
        self.scratch = key;
        id
    }

    /// Returns the group of each row. `write` builds the key of the row at an index.
    pub fn assign(
        &mut self,
        distinct: Distinct,
        write: impl Fn(usize, &mut GroupKey),
    ) -> Result<Ids, ScanError> {
        let mut groups = Vec::with_capacity(distinct.rows.len());
        let mut keys = std::mem::take(&mut self.scratch);
        let mut batch = Vec::new();
        for rows in distinct.rows.chunks(LOOKUP_BATCH) {
            keys.0.clear();
            batch.clear();
            for row in rows {
                let start = keys.0.len();
                write(*row, &mut keys);
                batch.push((start..keys.0.len(), self.hash(&keys.0[start..])));
            }
            if self.len() >= UNCACHED_GROUPS_MIN {
                self.prefetch(batch.iter().map(|(_, hash)| *hash));
            }
            for (range, hash) in batch.drain(..) {
                groups.push(self.intern(&keys.0[range], hash)?);
            }
        }
        self.scratch = keys;
        Ok(match distinct.indices {
            Ids::Constant { len, .. } if len > 0 => Ids::Constant { id: groups[0], len },
            indices => {
                Ids::PerRow(indices.into_vec().into_iter().map(|index| groups[index as usize]).collect())
            }
        })
    }

    #[inline]
    fn hash(&self, key: &[u8]) -> u32 {
        (self.hasher.hash_one(key) >> 32) as u32
    }

    /// Returns the first slot that has `hash` and satisfies `is_match`, or else the vacant slot that ends the search.
    #[inline]
    fn probe(&self, hash: u32, is_match: impl Fn(u32) -> bool) -> usize {
        let mut index = self.home(hash);
        loop {
            let slot = self.slots[index];
            if slot.id == UNASSIGNED || slot.hash == hash && is_match(slot.id) {
                return index;
            }
            index = (index + 1) & (self.slots.len() - 1);
        }
    }

    #[inline]
    fn home(&self, hash: u32) -> usize {
        ((u64::from(hash) * self.slots.len() as u64) >> 32) as usize
    }

    /// Loads what the lookups of `hashes` will read. The loads within each loop are independent, so the CPU overlaps them.
    fn prefetch(&self, hashes: impl Iterator<Item = u32> + Clone) {
        black_box(hashes.clone().fold(0, |sum, hash| sum ^ self.slots[self.home(hash)].id));
        let mut ids = [0; LOOKUP_BATCH];
        for (id, hash) in ids.iter_mut().zip(hashes) {
            *id = (self.slots[self.probe(hash, |_| true)].id as usize).min(self.len() - 1);
        }
        let ends = |id: &usize| [self.offsets[*id], self.offsets[id + 1].saturating_sub(1)];
        black_box(ids.iter().flat_map(ends).fold(0, |sum, offset| sum ^ self.keys.get(offset).unwrap_or(&0)));
    }

    #[inline]
    fn intern(&mut self, key: &[u8], hash: u32) -> Result<u32, ScanError> {
        let index = self.probe(hash, |id| self.key(id) == key);
        match self.slots[index].id {
            UNASSIGNED => self.insert(key, hash, index),
            id => Ok(id),
        }
    }

    fn insert(&mut self, key: &[u8], hash: u32, index: usize) -> Result<u32, ScanError> {
        let id = self.len() as u32;
        reserve(&mut self.keys, key.len(), &mut self.memory)?;
        reserve(&mut self.offsets, 1, &mut self.memory)?;
        self.keys.extend_from_slice(key);
        self.offsets.push(self.keys.len());
        self.slots[index] = Slot { hash, id };
        if 2 * self.len() > self.slots.len() {
            let bytes = size_of_val(&*self.slots);
            self.memory.add(2 * bytes)?;
            let doubled = vec![VACANT; 2 * self.slots.len()];
            for slot in
                std::mem::replace(&mut self.slots, doubled).into_iter().filter(|slot| slot.id != UNASSIGNED)
            {
                let index = self.probe(slot.hash, |_| false);
                self.slots[index] = slot;
            }
            self.memory.release(bytes);
        }
        Ok(id)
    }

    /// Removes the groups at which `mask` is false. The others get consecutive ids in their previous order.
    pub fn retain(&mut self, mask: &[bool]) {
        self.slots.fill(VACANT);
        let mut len = 0;
        let mut start = 0;
        for (id, is_kept) in mask.iter().enumerate() {
            let key = std::mem::replace(&mut start, self.offsets[id + 1])..start;
            if *is_kept {
                let hash = self.hash(&self.keys[key.clone()]);
                let index = self.probe(hash, |_| false);
                self.slots[index] = Slot { hash, id: len as u32 };
                self.offsets[len + 1] = self.offsets[len] + key.len();
                self.keys.copy_within(key, self.offsets[len]);
                len += 1;
            }
        }
        self.offsets.truncate(len + 1);
        self.keys.truncate(self.offsets[len]);
    }

    /// Returns the groups in the order of their keys.
    pub(crate) fn sorted(&self, budget: &ScanBudget) -> Result<Vec<u32>, ScanError> {
        /// The number of bytes of a key that are sorted as an integer, along with the id.
        const PREFIX_BYTES: usize = 12;
        let ids = 0..self.len() as u32;
        let Some(first) = ids.clone().next().map(|id| self.key(id)) else { return Ok(Vec::new()) };
        let shared =
            |len: usize, id| self.key(id).iter().zip(&first[..len]).take_while(|(a, b)| a == b).count();
        let start = ids.clone().fold(first.len(), shared);
        let sort_key = |id: u32| {
            let mut bytes = u128::from(id).to_be_bytes();
            let prefix = bytes[..PREFIX_BYTES].iter_mut().zip(&self.key(id)[start..]);
            prefix.for_each(|(target, byte)| *target = byte.wrapping_add(1));
            u128::from_be_bytes(bytes)
        };
        let mut memory = budget.reservation();
        memory.add(self.len() * size_of::<(u128, u32)>())?;
        let mut order = Vec::from_iter(ids.map(sort_key));
        cancellation_point();
        order.sort_unstable();
        for ties in order.chunk_by_mut(|a, b| a >> u32::BITS == b >> u32::BITS) {
            ties.sort_unstable_by(|a, b| {
                cancellation_point();
                compare_keys(&self.key(*a as u32)[start..], &self.key(*b as u32)[start..])
            });
        }
        Ok(Vec::from_iter(order.iter().map(|sort_key| *sort_key as u32)))
    }

    /// Yields the fields of a group's key.
    pub fn fields(&self, id: u32) -> impl Iterator<Item = &str> {
        key_fields(self.key(id)).map(|field| field.expect("fields are strings"))
    }

    /// Same as [`Groups::fields`], two at a time.
    pub fn pairs(&self, id: u32) -> impl Iterator<Item = (&str, &str)> {
        let mut fields = self.fields(id);
        std::iter::from_fn(move || fields.next().zip(fields.next()))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn groups_have_stable_ids_and_sort_by_their_fields() {
        let budget = ScanBudget::unlimited();
        let mut groups = Groups::new(&budget);
        let fields = |number: usize| {
            [format!("{}{}", "x".repeat(number % 17), number % 1009), (number % 3).to_string()]
        };
        let mut expected = BTreeMap::new();
        for first in (0..60_000).step_by(3000) {
            let distinct = Distinct { rows: (0..4000).collect(), indices: Ids::PerRow((0..4000).collect()) };
            let ids = groups
                .assign(distinct, |row, key| fields(first + row).iter().for_each(|field| key.push(field)));
            for (row, id) in ids.unwrap().into_vec().into_iter().enumerate() {
                let next = expected.len() as u32;
                assert_eq!(*expected.entry(fields(first + row)).or_insert(next), id);
            }
        }
        assert!(groups.len() > UNCACHED_GROUPS_MIN);
        assert_eq!(groups.sorted(&budget).unwrap(), Vec::from_iter(expected.into_values()));
    }
}
