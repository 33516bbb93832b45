//! Builds the skip indexes of a segment, one page at a time, within a fixed share of its size.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use foldhash::HashSet;

use super::bloom::{FilterShape, STRIPES};
use super::dictionaries::{DictionariesBuilder, Listing};
use super::field_ngrams::FieldNgrams;
use super::ngrams::{self, NgramSet};
use super::text::TextIndexBuilder;
use super::{
    FILTER_KINDS, FIRST_FILTER_KINDS, FilterKind, KeySummary, PageFilters, PageSummary, ZoneMap,
    service_hash, trace_id_hash, unkeyed_value_hash, value_hasher,
};
use crate::attributes::{AttributeValues, GROUP, listed_columns, lists_members};
use crate::column::{Scalar, canonical, values};
use crate::model::Stream;

/// Maximum number of attribute columns listed for the rows of a page, and for their events. More usually means that keys are generated.
const KEYS_MAX: usize = 256;

/// Maximum number of services listed for a page.
const SERVICES_MAX: usize = 256;

/// Maximum size of a page's first three filters, of its filters of fields, and of a segment's dictionaries, in percent of
/// the indexed data.
const FILTERS_PERCENT: usize = 12;
const FIELD_FILTERS_PERCENT: usize = 4;
const DICTIONARIES_PERCENT: usize = 2;

/// Dictionaries do not shrink with their segment, so up to this size in bytes they get the share of the filters.
/// Otherwise the small segments that late data creates would have to be scanned for every listing.
const SMALL_DICTIONARIES_BYTES: usize = 64 << 10;

/// Bits per key of each filter kind: the ratio in which they divide the available space, and the most that is
/// useful. A search tests one value, a few word n-grams or dozens of identifier n-grams.
const BITS_WEIGHT: [f64; FIRST_FILTER_KINDS] = [14.0, 8.0, 1.5];
const BITS_MAX: [f64; FIRST_FILTER_KINDS] = [18.0, 12.0, 6.0];

/// The useful bits per key of the filters of fields. A search for an id tests several keys, so few bits for each still prune.
const FIELD_WORD_BITS: RangeInclusive<usize> = 2..=10;
const FIELD_IDENTIFIER_BITS: RangeInclusive<usize> = 0..=8;

/// The sizes of a page that limit its indexes.
#[derive(Clone, Copy, Debug)]
pub struct PageSize {
    /// The size on disk. It limits the posting lists, which grow with every repetition of a text.
    pub stored_bytes: usize,
    /// The same, with linked columns expanded. It limits the filters, which save a scan of that much.
    pub scanned_bytes: usize,
}

/// The indexed columns of a page of log records, each with one element per row.
pub struct LogColumns<'a> {
    pub streams: &'a [&'a Stream],
    pub times_unix_nano: &'a [u64],
    pub severity_numbers: &'a [u64],
    pub trace_ids: &'a [[u8; 16]],
    pub event_names: &'a [&'a str],
    pub bodies: &'a [Scalar<'a>],
    /// The text of each body.
    pub lines: Vec<Cow<'a, str>>,
    pub attributes: &'a [AttributeValues<'a>],
}

/// The indexed columns of a page of spans.
pub struct SpanColumns<'a> {
    pub streams: &'a [&'a Stream],
    pub trace_ids: &'a [[u8; 16]],
    pub span_and_parent_ids: &'a [[[u8; 8]; 2]],
    pub names: &'a [&'a str],
    pub kinds: &'a [u64],
    pub starts_unix_nano: &'a [u64],
    /// End minus start, with wrapping.
    pub durations_nano: &'a [u64],
    pub status_codes: &'a [u64],
    pub status_messages: &'a [&'a str],
    pub event_names: &'a [&'a str],
    pub attributes: &'a [AttributeValues<'a>],
    pub event_attributes: &'a [AttributeValues<'a>],
    pub link_attributes: &'a [AttributeValues<'a>],
}

/// Accumulates the filters and dictionaries of a segment.
#[derive(Debug, Default)]
pub struct IndexBuilder {
    /// The filter of each page, by kind.
    filters: [Vec<Vec<u8>>; FILTER_KINDS],
    pub dictionaries: DictionariesBuilder,
    pub text: TextIndexBuilder,
    /// The hashes of the trace ids of all pages of spans.
    pub traces: Vec<u64>,
    /// The keys of the current page.
    values: HashSet<u64>,
    ngrams: Option<[NgramSet; 2]>,
}

impl IndexBuilder {
    /// Indexes the next page, which has log records.
    pub fn add_logs(&mut self, logs: &LogColumns<'_>, size: PageSize) -> PageSummary {
        self.values.clear();
        let keys = self.add_attributes(logs.attributes, None);
        let summary = self.list_keys(keys, &[logs.attributes]);
        self.values.extend(logs.trace_ids.chunk_by(|a, b| a == b).map(|run| trace_id_hash(&run[0])));
        let available = size.scanned_bytes * FILTERS_PERCENT / 100;
        if available >= STRIPES {
            let [words, identifiers] = self.ngrams.get_or_insert_default();
            words.clear();
            identifiers.clear();
            logs.lines.iter().for_each(|line| ngrams::add_identifiers(line, identifiers));
            self.text.add_page(
                &Vec::from_iter(logs.lines.iter().map(|line| &**line)),
                size.stored_bytes,
                words,
            );
        } else {
            self.text.copy_page(logs.bodies.len(), None);
        }
        let len =
            |body: &Scalar<'_>| if let Scalar::Text(text) = body { Some(text.len() as u32) } else { None };
        let mut bodies = logs.bodies.iter();
        let body_bytes = (logs.streams.chunk_by(|a, b| a.id == b.id))
            .map(|run| bodies.by_ref().take(run.len()).map(len).sum::<Option<u32>>());
        let summary = PageSummary {
            body_bytes: body_bytes.collect::<Option<_>>().unwrap_or_default(),
            levels: ZoneMap::of(logs.severity_numbers.iter().map(|number| *number as f64)),
            ..summary
        };
        let mut summary = self.finish_page(summary, available, available >= STRIPES);
        summary.has_literal_identifiers = summary.filters[FilterKind::Identifiers as usize].width > 0
            && logs.lines.iter().all(|line| ngrams::has_literal_identifiers(line));
        self.add_fields(&mut summary, size.scanned_bytes, &[logs.event_names], &[logs.attributes]);
        summary
    }

    /// Same as [`IndexBuilder::add_logs`], for spans of the (shard, tenant) group `group`.
    pub fn add_spans(&mut self, group: u32, spans: &SpanColumns<'_>, page_bytes: usize) -> PageSummary {
        self.values.clear();
        let mut keys = self.add_attributes(spans.attributes, Some(group));
        let events = self.add_attributes(spans.event_attributes, None);
        self.dictionaries.add_spans(group, spans);
        keys.extend(events.into_iter().map(|key| KeySummary { is_event: true, ..key }));
        let attributes = [spans.attributes, spans.event_attributes];
        let summary = self.list_keys(keys, &attributes);
        let mut has_unique_spans = true;
        let mut ids = Vec::new();
        let mut rows = spans.span_and_parent_ids.iter().zip(spans.kinds);
        for trace in spans.trace_ids.chunk_by(|a, b| a == b) {
            let hash = trace_id_hash(&trace[0]);
            self.values.insert(hash);
            self.traces.push(hash);
            ids.clear();
            ids.extend(
                rows.by_ref().take(trace.len()).map(|([id, _], kind)| (u64::from_le_bytes(*id), *kind)),
            );
            ids.sort_unstable();
            has_unique_spans &= ids.is_sorted_by(|a, b| a < b);
        }
        let duration =
            |(start, duration): (&u64, &u64)| start.wrapping_add(*duration).saturating_sub(*start) as f64;
        let summary = PageSummary {
            levels: ZoneMap::of(spans.status_codes.iter().map(|code| *code as f64)),
            durations: ZoneMap::of(spans.starts_unix_nano.iter().zip(spans.durations_nano).map(duration)),
            has_unique_spans,
            services: services(spans.streams),
            ..summary
        };
        let mut summary = self.finish_page(summary, page_bytes * FILTERS_PERCENT / 100, false);
        let names = [spans.names, spans.status_messages, spans.event_names];
        self.add_fields(&mut summary, page_bytes, &names, &attributes);
        summary
    }

    /// Starts the summary of the current page. If its keys are too many to list, nothing can tell which to look up in the value
    /// filter, so the collected values are replaced with all strings of `attributes`, without their keys.
    fn list_keys(&mut self, keys: Vec<KeySummary>, attributes: &[&[AttributeValues<'_>]]) -> PageSummary {
        let of_events = keys.iter().filter(|key| key.is_event).count();
        if of_events.max(keys.len() - of_events) <= KEYS_MAX {
            return PageSummary {
                keys: Some(keys.into_iter().map(Arc::new).collect()),
                ..PageSummary::default()
            };
        }
        self.values.clear();
        for column in attributes.iter().copied().flatten() {
            column.for_each_string(&mut |text| _ = self.values.insert(unkeyed_value_hash(text)));
        }
        PageSummary { has_unkeyed_values: true, ..PageSummary::default() }
    }

    /// Builds the filters of the current page's fields. Words come first, because they need the least space.
    fn add_fields(
        &mut self,
        summary: &mut PageSummary,
        page_bytes: usize,
        names: &[&[&str]],
        attributes: &[&[AttributeValues<'_>]],
    ) {
        let mut available = page_bytes * FIELD_FILTERS_PERCENT / 100;
        if available < STRIPES {
            return;
        }
        let [words, identifiers] = self.ngrams.get_or_insert_default();
        let mut fields = FieldNgrams::new(words, identifiers);
        names.iter().for_each(|names| fields.add_names(names));
        attributes.iter().for_each(|columns| fields.add_attributes(columns));
        fields.flush();
        for (kind, ngrams, bits) in [
            (FilterKind::FieldWords, words, FIELD_WORD_BITS),
            (FilterKind::FieldIdentifiers, identifiers, FIELD_IDENTIFIER_BITS),
        ] {
            if ngrams.len() * bits.start() > available * 8 {
                continue;
            }
            let bytes = (ngrams.len() * bits.end() / 8).max(1).next_multiple_of(STRIPES);
            let shape = FilterShape::new(ngrams.len(), bytes.min(available));
            available -= shape.bytes();
            summary.filters[kind as usize] = shape;
            self.filters[kind as usize].push(shape.build(ngrams.hashes()));
        }
    }

    /// Adds the next page, whose filters were built for another segment.
    pub fn add_filters(&mut self, filters: PageFilters) {
        self.filters.iter_mut().zip(filters).for_each(|(of_kind, filter)| of_kind.push(filter));
    }

    /// Builds the first three filters of the current page in `available` bytes.
    fn finish_page(&mut self, mut summary: PageSummary, available: usize, has_ngrams: bool) -> PageSummary {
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

    /// Summarizes attribute columns and collects their string values. If `group` is set, the top-level values also
    /// go into the dictionaries.
    fn add_attributes(&mut self, attributes: &[AttributeValues<'_>], group: Option<u32>) -> Vec<KeySummary> {
        let mut keys = Vec::with_capacity(attributes.len());
        // A group whose members are not listed counts as a map.
        let group_types = if lists_members(attributes) { 0 } else { 1 << values::MAP };
        for (_, column) in listed_columns(attributes) {
            let hash = value_hasher(column.path());
            let distinct = column.distinct_values();
            for value in &distinct {
                let Scalar::Text(text) = value else { break };
                self.values.insert(hash(text));
            }

            // A column has a single type, so the first non-numeric value ends the iteration.
            let numbers = ZoneMap::of(distinct.iter().map_while(|value| match value {
                Scalar::Int(value) => Some(*value as f64),
                Scalar::Double(value) => Some(*value),
                _ => None,
            }));
            keys.push(KeySummary {
                key: column.path().into(),
                is_event: false,
                types: if column.code == GROUP { group_types } else { 1 << column.code },
                numbers,
            });
            if let Some(group) = group.filter(|_| column.parent.is_none() && column.code != GROUP) {
                self.dictionaries.add(
                    Listing::Values(column.key.to_owned()),
                    group,
                    distinct.iter(),
                    |out, value| {
                        canonical::put_scalar(out, *value);
                    },
                );
            }
        }
        keys
    }

    /// Yields the stripes of all filters, ordered by kind.
    pub fn stripes(&self) -> impl Iterator<Item = Vec<u8>> {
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
    pub fn dictionaries(&self, data_bytes: usize) -> Vec<u8> {
        let small = (data_bytes * FILTERS_PERCENT / 100).min(SMALL_DICTIONARIES_BYTES);
        self.dictionaries.encode(small.max(data_bytes * DICTIONARIES_PERCENT / 100))
    }
}

/// Returns [`PageSummary::services`].
fn services(streams: &[&Stream]) -> Vec<u16> {
    let mut seen = HashSet::default();
    let distinct = streams.iter().filter(|stream| seen.insert(stream.id));
    let services = BTreeSet::from_iter(distinct.map(|stream| service_hash(stream)));
    if services.len() <= SERVICES_MAX { Vec::from_iter(services) } else { Vec::new() }
}

/// Divides `available` bytes among filters with the given key counts. Each passes on the space it does not use.
fn shapes(counts: &[usize], mut available: usize) -> [FilterShape; FILTER_KINDS] {
    let weight = |kind: usize| counts[kind].max(1) as f64 * BITS_WEIGHT[kind];
    let mut shapes = [FilterShape::default(); FILTER_KINDS];
    for (kind, count) in counts.iter().enumerate() {
        let share = available as f64 * weight(kind) / (kind..counts.len()).map(weight).sum::<f64>();
        let bytes = share.min(*count as f64 * BITS_MAX[kind] / 8.0) as usize;
        // Rounding up must leave the later filters their smallest size, unless that is all there is.
        let reserved = (counts.len() - 1 - kind) * STRIPES;
        let bytes_max = available.saturating_sub(reserved).max(STRIPES).min(available);
        shapes[kind] = FilterShape::new(*count, bytes.max(1).next_multiple_of(STRIPES).min(bytes_max));
        available -= shapes[kind].bytes();
    }
    shapes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_values_do_not_displace_the_other_filters() {
        let [values, words, identifiers, ..] = shapes(&[50_000, 0, 0], 40 * STRIPES);
        assert_eq!([values.width, words.width, identifiers.width], [38, 1, 1]);
    }
}
