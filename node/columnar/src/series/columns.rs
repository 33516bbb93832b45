//! Series as columns of dictionary indices, in memory and encoded.

use foldhash::HashMap;

use super::Dictionary;
use crate::column::{Column, Effort, FormatError, Reader, Selection, Table, integers, table};
use crate::entities::Owner;
use crate::model::SeriesId;

/// The ids, 16 big-endian bytes each.
const ID: Column = Column::first(1);
const RESOURCE: Column = Column::first(2);
const SCOPE: Column = Column::first(3);
const METRIC: Column = Column::first(4);
/// The index of each series' *shape*: its sequence of attribute keys. Shapes are numbered in order of first use.
const SHAPE: Column = Column::first(5);
const SHAPE_LENGTH: Column = Column::first(6);
const SHAPE_KEYS: Column = Column::first(7);
/// The code of each attribute, ordered by key and then by series, so that neighbouring codes have similar widths.
const CODES: Column = Column::first(8);

/// A series whose numbers refer to some [`Dictionary`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SeriesView<'a> {
    pub id: SeriesId,
    pub owner: Owner,
    /// The attributes, in the order in which they were sent.
    pub terms: &'a [u32],
}

/// A list of series that share a dictionary.
#[derive(Debug, Default)]
pub struct SeriesColumns {
    ids: Vec<SeriesId>,
    owners: Vec<Owner>,
    /// Where each series' attributes end in `terms`.
    ends: Vec<u32>,
    terms: Vec<u32>,
}

impl SeriesColumns {
    #[inline]
    pub fn len(&self) -> usize {
        self.ids.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    #[inline]
    pub fn get(&self, index: usize) -> SeriesView<'_> {
        let start = index.checked_sub(1).map_or(0, |previous| self.ends[previous]);
        let terms = &self.terms[start as usize..self.ends[index] as usize];
        SeriesView { id: self.ids[index], owner: self.owners[index], terms }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = SeriesView<'_>> {
        (0..self.len()).map(|index| self.get(index))
    }

    #[inline]
    pub fn push(&mut self, view: SeriesView<'_>) {
        self.ids.push(view.id);
        self.owners.push(view.owner);
        self.terms.extend_from_slice(view.terms);
        self.ends.push(u32::try_from(self.terms.len()).expect("a table has fewer than 2^32 attributes"));
    }

    /// Returns the size of the allocations in bytes.
    pub fn heap_bytes(&self) -> usize {
        size_of_val(&*self.ids)
            + size_of_val(&*self.owners)
            + size_of_val(&*self.ends)
            + size_of_val(&*self.terms)
    }

    pub fn clear(&mut self) {
        self.ids.clear();
        self.owners.clear();
        self.ends.clear();
        self.terms.clear();
    }

    /// Appends the series as a table. Their count is not stored.
    pub fn encode(&self, out: &mut Vec<u8>, effort: Effort, dictionary: &Dictionary) {
        let keys: Vec<u32> = self.terms.iter().map(|term| dictionary.terms[*term as usize].key).collect();
        let mut shapes = Vec::<&[u32]>::new();
        let mut numbers = HashMap::default();
        let mut of_series = Vec::<u32>::with_capacity(self.len());
        let mut start = 0;
        for end in &self.ends {
            let shape = &keys[std::mem::replace(&mut start, *end as usize)..*end as usize];
            let previous = of_series.last().copied().filter(|number| shapes[*number as usize] == shape);
            of_series.push(previous.unwrap_or_else(|| {
                *numbers.entry(shape).or_insert_with(|| {
                    shapes.push(shape);
                    shapes.len() as u32 - 1
                })
            }));
        }
        let mut next = key_offsets(&keys, dictionary);
        let mut codes = vec![0; keys.len()];
        for (key, term) in keys.iter().zip(&self.terms) {
            codes[next[*key as usize]] = dictionary.terms[*term as usize].code;
            next[*key as usize] += 1;
        }
        table::write(out, effort, |table| {
            table.column(ID, |out, _| self.ids.iter().for_each(|id| out.extend(id.0.to_be_bytes())));
            let mut column = |column, numbers: &[u32]| {
                table.column(column, |out, effort| {
                    integers::encode(out, effort, numbers.iter().map(|number| i64::from(*number)));
                });
            };
            let owners = |of: fn(&Owner) -> u32| self.owners.iter().map(of).collect::<Vec<_>>();
            column(RESOURCE, &owners(|owner| owner.resource));
            column(SCOPE, &owners(|owner| owner.scope));
            column(METRIC, &owners(|owner| owner.metric));
            column(SHAPE, &of_series);
            column(SHAPE_LENGTH, &shapes.iter().map(|shape| shape.len() as u32).collect::<Vec<_>>());
            column(SHAPE_KEYS, &shapes.concat());
            column(CODES, &codes);
        });
    }

    /// Reads a table of `count` series. Fails unless every number is valid in `dictionary`.
    pub fn decode(
        reader: &mut Reader<'_>,
        count: usize,
        dictionary: &Dictionary,
    ) -> Result<Self, FormatError> {
        let mut table = Table::open(reader)?;
        let ids = table.read_required(ID, &Selection::all(count), |reader, all| {
            let (ids, _) = reader.take(all.count().saturating_mul(16))?.as_chunks();
            Ok(ids.iter().map(|id| SeriesId(u128::from_be_bytes(*id))).collect())
        })?;
        let resources = read_indices(&mut table, RESOURCE, count, dictionary.resources.len())?;
        let scopes = read_indices(&mut table, SCOPE, count, dictionary.scopes.len())?;
        let metrics = read_indices(&mut table, METRIC, count, dictionary.metrics.len())?;
        let owner = |((resource, scope), metric)| Owner {
            resource: resource as u32,
            scope: scope as u32,
            metric: metric as u32,
        };
        let owners = resources.into_iter().zip(scopes).zip(metrics).map(owner).collect();

        let of_series = read_indices(&mut table, SHAPE, count, count)?;
        let shape_count = of_series.iter().max().map_or(0, |last| last + 1);
        let lengths = read_indices(&mut table, SHAPE_LENGTH, shape_count, u32::MAX as usize)?;
        let shape_keys = read_indices(&mut table, SHAPE_KEYS, lengths.iter().sum(), dictionary.keys.len())?;
        let total = of_series.iter().map(|shape| lengths[*shape]).sum();
        let codes = read_indices(&mut table, CODES, total, dictionary.terms.len())?;

        let mut rest = &shape_keys[..];
        let shapes: Vec<_> = lengths.iter().filter_map(|len| rest.split_off(..*len)).collect();
        let mut terms = Vec::with_capacity(total);
        let mut ends = Vec::with_capacity(count);
        for shape in of_series {
            terms.extend(shapes[shape].iter().map(|key| *key as u32));
            ends.push(u32::try_from(terms.len()).map_err(|_| table.invalid())?);
        }
        // Replace each key by the term that its next code names.
        let mut next = key_offsets(&terms, dictionary);
        for slot in &mut terms {
            let key = *slot as usize;
            *slot = *dictionary.keys[key].terms.get(codes[next[key]]).ok_or_else(|| table.invalid())?;
            next[key] += 1;
        }
        Ok(SeriesColumns { ids, owners, ends, terms })
    }
}

fn read_indices(
    table: &mut Table<'_>,
    column: Column,
    count: usize,
    limit: usize,
) -> Result<Vec<usize>, FormatError> {
    table.read_required(column, &Selection::all(count), |reader, all| {
        integers::decode_indices(reader, all, limit)
    })
}

/// Returns the position of each key's first code, given the keys of all attributes.
fn key_offsets(keys: &[u32], dictionary: &Dictionary) -> Vec<usize> {
    let mut offsets = vec![0; dictionary.keys.len()];
    keys.iter().for_each(|key| offsets[*key as usize] += 1);
    let mut total = 0;
    for offset in &mut offsets {
        let count = std::mem::replace(offset, total);
        total += count;
    }
    offsets
}
