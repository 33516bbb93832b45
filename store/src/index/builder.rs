//! Builds the skip indexes of a segment, one page at a time, within a fixed share of its size.

use foldhash::HashSet;

use super::bloom::{FilterShape, STRIPES};
use super::dictionaries::{DictionariesBuilder, Listing};
use super::ngrams::{self, NgramSet};
use super::{FILTER_KINDS, KeySummary, PageSummary, ZoneMap, trace_id_hash, value_hasher};
use crate::attributes::Shapes;
use crate::column::TableFormat;
use crate::model::{AnyValue, Attributes, LogRow, Rows, SpanRow, value_text};

/// Maximum number of attribute columns listed for a page. More usually means that keys are generated.
const KEYS_MAX: usize = 256;

/// Maximum size of a page's filters, and of a segment's dictionaries, in percent of the indexed data.
const FILTERS_PERCENT: usize = 12;
const DICTIONARIES_PERCENT: usize = 2;

/// Dictionaries do not shrink with their segment, so up to this size in bytes they get the share of the filters.
/// Otherwise the small segments that late data creates would have to be scanned for every listing.
const SMALL_DICTIONARIES_BYTES: usize = 64 << 10;

/// Bits per key of each filter kind: the ratio in which they divide the available space, and the most that is
/// useful. A search tests one value, a few word n-grams or dozens of identifier n-grams.
const BITS_WEIGHT: [f64; FILTER_KINDS] = [14.0, 8.0, 1.5];
const BITS_MAX: [f64; FILTER_KINDS] = [18.0, 12.0, 6.0];

/// Accumulates the filters and dictionaries of a segment.
#[derive(Debug, Default)]
pub(crate) struct IndexBuilder {
    /// False for formats that record only the attribute keys of pages.
    is_enabled: bool,
    /// The filter of each page, by kind.
    filters: [Vec<Vec<u8>>; FILTER_KINDS],
    dictionaries: DictionariesBuilder,
    /// The keys of the current page.
    values: HashSet<u64>,
    ngrams: Option<[NgramSet; 2]>,
}

impl IndexBuilder {
    pub(crate) fn new(format: TableFormat) -> Self {
        IndexBuilder { is_enabled: format >= TableFormat::Indexed, ..IndexBuilder::default() }
    }

    /// Indexes the next page, which belongs to the (shard, tenant) group `group` and takes `page_bytes` on disk.
    pub(crate) fn add_page(&mut self, group: u32, rows: &Rows, page_bytes: usize) -> PageSummary {
        self.values.clear();
        let available = if self.is_enabled { page_bytes * FILTERS_PERCENT / 100 } else { 0 };
        let (mut summary, has_ngrams) = match rows {
            Rows::Metrics(_) => return PageSummary::default(),
            Rows::Logs(rows) if available >= STRIPES => {
                self.add_bodies(rows);
                (self.add_logs(rows), true)
            }
            Rows::Logs(rows) => (self.add_logs(rows), false),
            Rows::Traces(rows) => (self.add_spans(group, rows), false),
        };
        summary.keys.take_if(|keys| keys.len() > KEYS_MAX);
        let ngrams = self.ngrams.iter().flatten().filter(|_| has_ngrams);
        let counts: Vec<usize> =
            [self.values.len()].into_iter().chain(ngrams.clone().map(NgramSet::len)).collect();
        summary.filters = shapes(&counts, available);
        self.filters[0].push(summary.filters[0].build(self.values.iter().copied()));
        for (ngrams, kind) in ngrams.zip(1..) {
            self.filters[kind].push(summary.filters[kind].build(ngrams.hashes()));
        }
        summary
    }

    fn add_logs(&mut self, rows: &[LogRow]) -> PageSummary {
        self.values.extend(rows.iter().map(|row| trace_id_hash(&row.record.trace_id)));
        let len = |row: &LogRow| {
            if let AnyValue::String(text) = &row.record.body { Some(text.len() as u32) } else { None }
        };
        let body_bytes = rows
            .chunk_by(|a, b| a.stream.id == b.stream.id)
            .map(|run| run.iter().map(len).sum::<Option<u32>>());
        PageSummary {
            body_bytes: body_bytes.collect::<Option<_>>().unwrap_or_default(),
            keys: Some(self.add_attributes(rows.iter().map(|row| &row.record.attributes), None)),
            levels: ZoneMap::of(rows.iter().map(|row| f64::from(row.record.severity_number))),
            ..PageSummary::default()
        }
    }

    /// Collects the n-grams of the bodies.
    fn add_bodies(&mut self, rows: &[LogRow]) {
        let [words, identifiers] = self.ngrams.get_or_insert_default();
        words.clear();
        identifiers.clear();
        rows.iter().for_each(|row| ngrams::add(&value_text(&row.record.body), words, identifiers));
    }

    fn add_spans(&mut self, group: u32, rows: &[SpanRow]) -> PageSummary {
        let spans = || rows.iter().map(|row| &row.span);
        let mut keys =
            self.add_attributes(spans().map(|span| &span.attributes), self.is_enabled.then_some(group));
        if self.is_enabled {
            let events = self
                .add_attributes(spans().flat_map(|span| &span.events).map(|event| &event.attributes), None);
            for (listing, keys) in [(Listing::SpanKeys, &keys), (Listing::EventKeys, &events)] {
                self.dictionaries.add(
                    listing,
                    group,
                    keys.iter().map(|key| AnyValue::String(key.key.clone())),
                );
            }
            self.dictionaries.add_spans(group, rows);
            keys.extend(events.into_iter().map(|key| KeySummary { is_event: true, ..key }));
        }
        let (mut has_unique_spans, mut ids) = (true, Vec::new());
        for trace in rows.chunk_by(|a, b| a.span.trace_id == b.span.trace_id) {
            self.values.insert(trace_id_hash(&trace[0].span.trace_id));
            ids.clear();
            ids.extend(trace.iter().map(|row| (u64::from_le_bytes(row.span.span_id), row.span.kind)));
            ids.sort_unstable();
            has_unique_spans &= ids.is_sorted_by(|a, b| a < b);
        }
        PageSummary {
            keys: Some(keys),
            levels: ZoneMap::of(spans().map(|span| f64::from(span.status_code))),
            durations: ZoneMap::of(
                spans().map(|span| (span.last_time_unix_nano() - span.start_time_unix_nano) as f64),
            ),
            has_unique_spans,
            ..PageSummary::default()
        }
    }

    /// Summarizes attribute columns and collects their string values. If `group` is set, all values also go
    /// into the dictionaries.
    fn add_attributes<'a>(
        &mut self,
        rows: impl Iterator<Item = &'a Attributes>,
        group: Option<u32>,
    ) -> Vec<KeySummary> {
        let mut shapes = Shapes::default();
        rows.for_each(|row| shapes.push(row));
        let mut keys = Vec::with_capacity(shapes.columns.len());
        for mut column in shapes.columns {
            let hash = value_hasher(column.key);
            let mut previous = &AnyValue::Empty;
            column.values.retain(|value| match (std::mem::replace(&mut previous, value), value) {
                (_, AnyValue::String(text)) => self.values.insert(hash(text)),
                (AnyValue::Int(previous), AnyValue::Int(value)) => previous != value,
                _ => true,
            });
            let numbers = ZoneMap::of(column.values.iter().map_while(|value| match value {
                AnyValue::Int(value) => Some(*value as f64),
                AnyValue::Double(value) => Some(*value),
                _ => None,
            }));
            keys.push(KeySummary {
                key: column.key.into(),
                is_event: false,
                types: 1 << column.code,
                numbers,
            });
            if let Some(group) = group {
                self.dictionaries.add(
                    Listing::Values(column.key.to_owned()),
                    group,
                    column.values.into_iter().cloned(),
                );
            }
        }
        keys
    }

    /// Yields the stripes of all filters, ordered by kind.
    pub(crate) fn stripes(&self) -> impl Iterator<Item = Vec<u8>> {
        self.filters.iter().flat_map(|filters| {
            (0..STRIPES).map(move |stripe| {
                let partitions = filters
                    .iter()
                    .map(|filter| &filter[stripe * filter.len() / STRIPES..][..filter.len() / STRIPES]);
                partitions.collect::<Vec<_>>().concat()
            })
        })
    }

    /// Encodes the dictionaries of a segment whose pages take `data_bytes`.
    pub(crate) fn dictionaries(&self, data_bytes: usize) -> Vec<u8> {
        let small = (data_bytes * FILTERS_PERCENT / 100).min(SMALL_DICTIONARIES_BYTES);
        self.dictionaries.encode(small.max(data_bytes * DICTIONARIES_PERCENT / 100))
    }
}

/// Divides `available` bytes among filters with the given key counts. Each passes on the space it does not use.
fn shapes(counts: &[usize], mut available: usize) -> [FilterShape; FILTER_KINDS] {
    let weight = |kind: usize| counts[kind].max(1) as f64 * BITS_WEIGHT[kind];
    let mut shapes = [FilterShape::default(); FILTER_KINDS];
    for (kind, count) in counts.iter().enumerate() {
        let share = available as f64 * weight(kind) / (kind..counts.len()).map(weight).sum::<f64>();
        let bytes = share.min(*count as f64 * BITS_MAX[kind] / 8.0) as usize;
        shapes[kind] = FilterShape::new(*count, bytes.max(1).next_multiple_of(STRIPES).min(available));
        available -= shapes[kind].bytes();
    }
    shapes
}
