//! Page summaries: attribute keys, zone maps and filter shapes, stored in the segment's directory.

use std::ops::RangeInclusive;
use std::sync::Arc;

use super::bloom::FilterShape;
use super::{FILTER_KINDS, FIRST_FILTER_KINDS};
use crate::column::values::{BOOL, DOUBLE, INT, TEXT};
use crate::column::{Column, FormatError, Selection, Table, TableWriter, bytes, integers};
use crate::format::SegmentVersion;
use crate::model::weight;

/// Column with `n + 1` for a page that lists `n` attribute keys, or 0 if its keys are not listed.
const KEY_COUNT: Column = Column::first(13);
const KEY: Column = Column::first(14);
/// Columns with one value per listed key: its types, minimum and maximum.
const KEY_FIELDS: [Column; 3] = [Column::first(16), Column::first(17), Column::first(18)];
/// Columns with one value per page: the two zone maps, key uniqueness and the first three filter shapes.
const PAGE_FIELDS: [Column; 8] = [
    Column::first(19),
    Column::first(20),
    Column::first(21),
    Column::first(22),
    Column::first(23),
    Column::first(24),
    Column::first(25),
    Column::first(26),
];

/// Columns with the number of body sizes of each page, and these sizes.
const BODY_BYTES_COUNT: Column = Column::first(27);
const BODY_BYTES: Column = Column::first(28);
/// Columns with the number of services of each page, and their hashes.
const SERVICE_COUNT: Column = Column::first(29);
const SERVICE: Column = Column::first(30);
/// Columns of version 2 with one value per page: the other two filter shapes, and whether identifiers are literal and
/// values unkeyed.
const ADDED_PAGE_FIELDS: [Column; 4] =
    [Column::added(31), Column::added(32), Column::added(33), Column::added(34)];
/// Bit in the stored types of a key that marks an event attribute.
const EVENT_FLAG: i64 = 1 << 8;

/// Bounds of the numbers in a column, rounded outwards. The extremes of `i64` stand for infinities.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ZoneMap {
    min: i64,
    max: i64,
}

impl Default for ZoneMap {
    /// Returns bounds that exclude nothing.
    fn default() -> Self {
        ZoneMap { min: i64::MIN, max: i64::MAX }
    }
}

impl ZoneMap {
    pub(super) fn of(numbers: impl Iterator<Item = f64>) -> Self {
        let widen = |(min, max): (f64, f64), number: f64| {
            if number.is_nan() {
                (f64::NEG_INFINITY, f64::INFINITY)
            } else {
                (min.min(number), max.max(number))
            }
        };
        let (min, max) = numbers.fold((f64::INFINITY, f64::NEG_INFINITY), widen);
        if min > max {
            ZoneMap { min: 0, max: 0 }
        } else {
            ZoneMap { min: min.floor() as i64, max: max.ceil() as i64 }
        }
    }

    /// Returns false if no number in the column can be within `range`.
    pub fn may_overlap(self, range: &RangeInclusive<f64>) -> bool {
        let is_below = self.max != i64::MAX && (self.max as f64) < *range.start();
        let is_above = self.min != i64::MIN && self.min as f64 > *range.end();
        !is_below && !is_above
    }
}

/// An attribute column of a page.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct KeySummary {
    /// The key, or the path of a member of a group.
    pub key: Arc<str>,
    /// Whether the attribute belongs to span events rather than to the rows.
    pub is_event: bool,
    /// Bit `n` is set if the values may have type code `n`. A group has no types if its members are listed too.
    pub types: u8,
    pub numbers: ZoneMap,
}

/// The statistics of a log or trace page. The default excludes nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PageSummary {
    /// The attribute columns; `None` if the page has too many. The pages of a decoded directory share equal entries.
    pub keys: Option<Vec<Arc<KeySummary>>>,
    /// Severity numbers of log records, or status codes of spans.
    pub levels: ZoneMap,
    /// Span durations in nanoseconds.
    pub durations: ZoneMap,
    /// True if no two spans in the page are versions of the same span.
    pub has_unique_spans: bool,
    /// The total length of the log bodies of each stream, in row order; empty if a body is not a string.
    pub body_bytes: Vec<u32>,
    /// The [hashes](super::service_hash) of the services of the spans; empty for logs, or if there are too many.
    pub services: Vec<u16>,
    /// True if no log body spells a part of an identifier with an escape, such as `\u0037`.
    pub has_literal_identifiers: bool,
    /// True if the value filter has every string in the attributes of rows and events, at any depth, without its key.
    pub has_unkeyed_values: bool,
    pub filters: [FilterShape; FILTER_KINDS],
}

impl PageSummary {
    /// Returns the first version of segments that can have this summary.
    pub fn version(&self) -> SegmentVersion {
        if self.added_fields().iter().all(|field| *field == 0) {
            SegmentVersion::V1
        } else {
            SegmentVersion::V2
        }
    }

    /// Returns false if no row or event of the page has the attribute `key`.
    pub fn may_have_key(&self, key: &str) -> bool {
        self.keys.as_ref().is_none_or(|keys| keys.iter().any(|listed| *listed.key == *key))
    }

    /// Returns false if no attribute of a row or an event has `number`, at any depth.
    pub fn may_have_number(&self, number: f64) -> bool {
        let may_have = |key: &Arc<KeySummary>| match key.types.checked_ilog2().map(|code| code as u8) {
            _ if key.types.count_ones() > 1 => true,
            None | Some(TEXT | BOOL) => false,
            Some(INT | DOUBLE) => key.numbers.may_overlap(&(number..=number)),
            Some(_) => true,
        };
        self.keys.as_ref().is_none_or(|keys| keys.iter().any(may_have))
    }

    /// Returns the columns of row attributes or of event attributes; `None` if they are not listed.
    pub fn attributes(&self, of_events: bool) -> Option<impl Iterator<Item = &KeySummary>> {
        let keys = self.keys.as_ref()?;
        Some(keys.iter().map(Arc::as_ref).filter(move |key| key.is_event == of_events))
    }

    /// Estimates the size of the summary's allocations in bytes.
    pub fn heap_bytes(&self) -> usize {
        let key = |key: &Arc<KeySummary>| size_of_val(key) + weight::share(key, weight::share(&key.key, 0));
        self.keys.iter().flatten().map(key).sum::<usize>()
            + size_of_val(&*self.body_bytes)
            + size_of_val(&*self.services)
    }

    fn fields(&self) -> [i64; PAGE_FIELDS.len()] {
        let PageSummary { levels, durations, has_unique_spans, .. } = *self;
        let [values, words, identifiers, ..] = self.filters.map(FilterShape::encode);
        [
            levels.min,
            levels.max,
            durations.min,
            durations.max,
            has_unique_spans.into(),
            values,
            words,
            identifiers,
        ]
    }

    fn added_fields(&self) -> [i64; ADDED_PAGE_FIELDS.len()] {
        let [words, identifiers] = [0, 1].map(|kind| self.filters[FIRST_FILTER_KINDS + kind].encode());
        [words, identifiers, self.has_literal_identifiers.into(), self.has_unkeyed_values.into()]
    }

    fn from_fields(fields: [i64; PAGE_FIELDS.len()], added: [i64; ADDED_PAGE_FIELDS.len()]) -> Option<Self> {
        let shape = FilterShape::decode;
        Some(PageSummary {
            keys: None,
            body_bytes: Vec::new(),
            services: Vec::new(),
            levels: ZoneMap { min: fields[0], max: fields[1] },
            durations: ZoneMap { min: fields[2], max: fields[3] },
            has_unique_spans: fields[4] == 1,
            has_literal_identifiers: added[2] == 1,
            has_unkeyed_values: added[3] == 1,
            filters: [
                shape(fields[5])?,
                shape(fields[6])?,
                shape(fields[7])?,
                shape(added[0])?,
                shape(added[1])?,
            ],
        })
    }
}

/// Adds the summaries of all pages to the directory's page table.
pub fn encode_summaries(table: &mut TableWriter<'_>, pages: &[&PageSummary]) {
    let keys = || pages.iter().flat_map(|page| page.keys.iter().flatten());
    table.column(KEY_COUNT, |out, effort| {
        integers::encode(
            out,
            effort,
            pages.iter().map(|page| page.keys.as_ref().map_or(0, |keys| keys.len() as i64 + 1)),
        );
    });
    table.column(KEY, |out, effort| {
        bytes::encode(out, effort, &keys().map(|key| key.key.as_bytes()).collect::<Vec<_>>())
    });
    let sizes = || pages.iter().map(|page| &page.body_bytes);
    table.column(BODY_BYTES_COUNT, |out, effort| {
        integers::encode(out, effort, sizes().map(|sizes| sizes.len() as i64))
    });
    table.column(BODY_BYTES, |out, effort| {
        integers::encode(out, effort, sizes().flatten().map(|size| i64::from(*size)))
    });
    let services = || pages.iter().map(|page| &page.services);
    if services().any(|services| !services.is_empty()) {
        table.column(SERVICE_COUNT, |out, effort| {
            integers::encode(out, effort, services().map(|services| services.len() as i64))
        });
        table.column(SERVICE, |out, effort| {
            integers::encode(out, effort, services().flatten().map(|hash| i64::from(*hash)))
        });
    }
    let fields = |key: &KeySummary| {
        [i64::from(key.types) + EVENT_FLAG * i64::from(key.is_event), key.numbers.min, key.numbers.max]
    };
    for (index, column) in KEY_FIELDS.into_iter().enumerate() {
        table.column(column, |out, effort| {
            integers::encode(out, effort, keys().map(|key| fields(key)[index]))
        });
    }
    for (index, column) in PAGE_FIELDS.into_iter().enumerate() {
        table.column(column, |out, effort| {
            integers::encode(out, effort, pages.iter().map(|page| page.fields()[index]))
        });
    }
    if pages.iter().any(|page| page.version() >= SegmentVersion::V2) {
        for (index, column) in ADDED_PAGE_FIELDS.into_iter().enumerate() {
            table.column(column, |out, effort| {
                integers::encode(out, effort, pages.iter().map(|page| page.added_fields()[index]))
            });
        }
    }
}

/// Reads the summaries of `pages` pages.
pub fn decode_summaries(table: &mut Table<'_>, pages: usize) -> Result<Vec<PageSummary>, FormatError> {
    let counts: Vec<u32> = table.read(KEY_COUNT, &Selection::all(pages), integers::decode_as)?;
    let total = counts.iter().map(|count| count.saturating_sub(1) as usize).sum();
    let mut keys = decode_keys(table, total)?;
    let (size_counts, all) = table.counts(BODY_BYTES_COUNT, BODY_BYTES, &Selection::all(pages))?;
    let mut sizes = table.read(BODY_BYTES, &all, integers::decode_as)?.into_iter();
    let (service_counts, all) = table.counts(SERVICE_COUNT, SERVICE, &Selection::all(pages))?;
    let mut services = table.read(SERVICE, &all, integers::decode_as)?.into_iter();

    let mut added = vec![[0; ADDED_PAGE_FIELDS.len()]; pages];
    for (index, column) in ADDED_PAGE_FIELDS.into_iter().enumerate() {
        let values = table.find(column, &Selection::all(pages), integers::decode)?.unwrap_or_default();
        added.iter_mut().zip(values).for_each(|(fields, value)| fields[index] = value);
    }
    let fields = read_fields(table, PAGE_FIELDS, pages)?.into_iter().zip(added);
    let decoded = fields.map(|(fields, added)| PageSummary::from_fields(fields, added));
    let mut summaries: Vec<_> = decoded.collect::<Option<_>>().ok_or_else(|| table.invalid())?;
    for (page, summary) in summaries.iter_mut().enumerate() {
        summary.body_bytes = sizes.by_ref().take(size_counts[page]).collect();
        summary.services = services.by_ref().take(service_counts[page]).collect();
        summary.keys = counts[page].checked_sub(1).map(|count| keys.by_ref().take(count as usize).collect());
    }
    Ok(summaries)
}

/// Yields the `count` keys of all pages, and allocates each distinct one once. Only the bounds of numbers differ between most
/// pages.
fn decode_keys(
    table: &mut Table<'_>,
    count: usize,
) -> Result<impl Iterator<Item = Arc<KeySummary>> + use<>, FormatError> {
    let mut names = Vec::<Arc<str>>::new();
    let mut index_of = foldhash::HashMap::default();
    let add_name = |name: &[u8]| {
        let name = std::str::from_utf8(name).map_err(|_| FormatError::Invalid { what: "UTF-8" })?;
        Ok(*index_of.entry(Arc::<str>::from(name)).or_insert_with_key(|name| {
            names.push(name.clone());
            names.len() - 1
        }))
    };
    let name_indices = table.read_required(KEY, &Selection::all(count), |reader, all| {
        bytes::decode_with(reader, all, add_name)
    })?;
    let mut distinct = foldhash::HashMap::default();
    let fields = read_fields(table, KEY_FIELDS, count)?;
    Ok(name_indices.into_iter().zip(fields).map(move |(name, [types, min, max])| {
        let create = || {
            let key = names[name].clone();
            let is_event = types & EVENT_FLAG != 0;
            Arc::new(KeySummary { key, is_event, types: types as u8, numbers: ZoneMap { min, max } })
        };
        distinct.entry((name, types, min, max)).or_insert_with(create).clone()
    }))
}

fn read_fields<const N: usize>(
    table: &mut Table<'_>,
    columns: [Column; N],
    count: usize,
) -> Result<Vec<[i64; N]>, FormatError> {
    let mut rows = vec![[0; N]; count];
    for (index, column) in columns.into_iter().enumerate() {
        let values = table.read_required(column, &Selection::all(count), integers::decode)?;
        rows.iter_mut().zip(values).for_each(|(row, value)| row[index] = value);
    }
    Ok(rows)
}
