//! Grouping on dictionary codes. A key is built and hashed once per distinct code combination in a batch.

use foldhash::HashMap;
use indexmap::IndexSet;
use oteld_store::scan::{MemoryReservation, ScanBudget, ScanError, Vector};

use super::Ids;

/// Terminates each field of a key. It cannot occur in UTF-8.
const TERMINATOR: u8 = 0xff;
/// Memory per group in addition to its key, in bytes.
const GROUP_BYTES: usize = 48;
const UNASSIGNED: u32 = u32::MAX;

/// The distinct combinations of codes in the rows of some vectors.
pub(crate) struct Distinct {
    /// The first row of each combination.
    pub(crate) rows: Vec<usize>,
    /// For each row, an index into `rows`.
    pub(crate) indices: Ids,
}

impl Distinct {
    /// All `vectors` must have `len` rows.
    pub(crate) fn new<'v>(len: usize, vectors: impl IntoIterator<Item = &'v Vector>) -> Self {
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
pub(crate) struct GroupKey(Vec<u8>);

impl GroupKey {
    pub(crate) fn push(&mut self, field: &str) {
        self.0.extend_from_slice(field.as_bytes());
        self.0.push(TERMINATOR);
    }
}

/// Assigns consecutive ids to group keys, and charges the keys to the query's memory budget.
pub(crate) struct Groups<'a> {
    keys: IndexSet<Box<[u8]>, foldhash::fast::RandomState>,
    scratch: GroupKey,
    /// The memory in use. The reservation runs ahead of it, because threads contend for the budget.
    bytes: usize,
    memory: MemoryReservation<'a>,
}

impl<'a> Groups<'a> {
    pub(crate) fn new(budget: &'a ScanBudget) -> Self {
        Groups {
            keys: IndexSet::default(),
            scratch: GroupKey::default(),
            bytes: 0,
            memory: budget.reservation(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.keys.len()
    }

    /// Returns the id of the key that `write` builds.
    pub(crate) fn id(&mut self, write: impl FnOnce(&mut GroupKey)) -> Result<u32, ScanError> {
        self.scratch.0.clear();
        write(&mut self.scratch);
        let key = &self.scratch.0[..];
        if let Some(id) = self.keys.get_index_of(key) {
            return Ok(id as u32);
        }
        self.bytes += key.len() + GROUP_BYTES;
        if self.bytes > self.memory.bytes() {
            self.memory.resize(self.bytes + self.bytes / 16)?;
        }
        Ok(self.keys.insert_full(key.into()).0 as u32)
    }

    /// Returns the group of each row. `write` builds the key of the row at an index.
    pub(crate) fn assign(
        &mut self,
        distinct: Distinct,
        write: impl Fn(usize, &mut GroupKey),
    ) -> Result<Ids, ScanError> {
        let groups = distinct.rows.iter().map(|row| self.id(|key| write(*row, key)));
        let groups = groups.collect::<Result<Vec<_>, _>>()?;
        Ok(match distinct.indices {
            Ids::Constant { len, .. } if len > 0 => Ids::Constant { id: groups[0], len },
            indices => {
                Ids::PerRow(indices.into_vec().into_iter().map(|index| groups[index as usize]).collect())
            }
        })
    }

    /// Returns the position of each group in the order of the keys. Building a large result in that order, instead of
    /// sorting it afterwards, keeps it sequential in memory.
    pub(crate) fn ranks(&self) -> Vec<u32> {
        let first = self.keys.first().map_or(&[][..], |key| key);
        let shared = |key: &[u8]| key.iter().zip(first).take_while(|(a, b)| a == b).count();
        let start = self.keys.iter().map(|key| shared(key)).min().unwrap_or_default();
        // The terminator wraps to zero, so that a string sorts before its extensions.
        let bytes = |id: u32| self.keys[id as usize][start..].iter().map(|byte| byte.wrapping_add(1));
        let prefix =
            |id| bytes(id).chain([0; 8]).take(8).fold(0, |prefix, byte| prefix << 8 | u64::from(byte));
        let mut order: Vec<(u64, u32)> = (0..self.len() as u32).map(|id| (prefix(id), id)).collect();
        order.sort_unstable_by(|a, b| a.0.cmp(&b.0).then_with(|| bytes(a.1).cmp(bytes(b.1))));
        let mut ranks = vec![0; order.len()];
        order.into_iter().zip(0..).for_each(|((_, id), rank)| ranks[id as usize] = rank);
        ranks
    }

    /// Yields the fields of a group's key.
    pub(crate) fn fields(&self, id: u32) -> impl Iterator<Item = &str> {
        let fields = self.keys[id as usize].split_inclusive(|byte| *byte == TERMINATOR);
        fields.map(|field| str::from_utf8(&field[..field.len() - 1]).expect("fields are strings"))
    }

    /// Same as [`Groups::fields`], two at a time.
    pub(crate) fn pairs(&self, id: u32) -> impl Iterator<Item = (&str, &str)> {
        let mut fields = self.fields(id);
        std::iter::from_fn(move || fields.next().zip(fields.next()))
    }
}
