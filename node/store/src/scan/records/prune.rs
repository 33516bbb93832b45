//! Page pruning: evaluates a [`Predicate`] on the skip indexes of one segment.

use std::collections::BTreeSet;
use std::sync::Arc;

use oteld_columnar::column::values::{BOOL, DOUBLE, INT, TEXT};
use oteld_columnar::index::text::{IndexQuery, RowQuery};
use oteld_columnar::index::{FilterKind, KeySummary, service_hash, trace_id_hash, value_hasher};
use oteld_columnar::model::{Signal, Stream};
use oteld_columnar::page::BodyMatches;
use oteld_columnar::scan::{BodyFilter, KeyPattern, Predicate, ValueTest};

use super::text_search::TextSearch;
use crate::segment::open::OpenSegment;
use crate::segment::skip_index::IndexReader;
use crate::segment::{PageInfo, SegmentError, SegmentFile};

/// Maximum number of trace ids that are looked up in the filters of pages, and of segments. With more, most have a false
/// positive.
const PAGE_TRACE_IDS_MAX: usize = 512;
const SEGMENT_TRACE_IDS_MAX: usize = 4096;
/// If the filter of a segment passes at most this many of a larger set of trace ids, they are looked up in its pages.
const NARROWED_TRACE_IDS_MAX: usize = 64;

/// A predicate, prepared for the segments of a scan.
pub(super) struct Pruning<'a> {
    predicate: &'a Predicate<'a>,
    /// `None` if no index can tell anything about the bodies.
    bodies: Option<IndexQuery>,
    /// The sorted hashes of the trace ids; `None` if any trace may match.
    traces: Option<Vec<u64>>,
}

/// The pages of a segment that may satisfy a predicate.
pub(super) struct Candidates {
    /// Ascending indices into the segment's pages, each with what the text index knows of its rows.
    pub(super) pages: Vec<(usize, Option<BodyMatches>)>,
    pub(super) index_bytes: u64,
    /// The temporary memory that finding them took.
    pub(super) memory_bytes: usize,
}

impl<'a> Pruning<'a> {
    pub(super) fn new(predicate: &'a Predicate<'a>) -> Self {
        let filters = predicate.body_filters();
        let bodies = (!filters.is_empty()).then(|| IndexQuery::new(&BodyFilter::All(filters)));
        let is_useful = |query: &IndexQuery| {
            query.possible != RowQuery::Constant(true) || query.certain != RowQuery::Constant(false)
        };
        let ids = predicate.trace_ids().filter(|ids| ids.len() <= SEGMENT_TRACE_IDS_MAX);
        let mut traces = ids.map(|ids| Vec::from_iter(ids.iter().map(trace_id_hash)));
        traces.iter_mut().for_each(|hashes| hashes.sort_unstable());
        Pruning { predicate, bodies: bodies.filter(is_useful), traces }
    }

    /// Returns false if the whole segment can be pruned without loading its directory.
    pub(super) fn may_match(&self, segment: &OpenSegment) -> Result<bool, SegmentError> {
        self.traces.as_ref().map_or(Ok(true), |hashes| Ok(!segment.possible_traces(hashes, 1)?.is_empty()))
    }

    fn pruner<'s>(&'s self, segment: &'s OpenSegment, directory: &'s SegmentFile) -> Pruner<'s> {
        let index = IndexReader::new(segment, directory);
        Pruner { segment, directory, index, traces: self.traces.as_deref(), planned: None }
    }

    /// Prunes `pages`, which are ascending indices into the segment's pages.
    pub(super) fn prune(
        &self,
        segment: &OpenSegment,
        directory: &SegmentFile,
        pages: Vec<usize>,
    ) -> Result<Candidates, SegmentError> {
        let mut pruner = self.pruner(segment, directory);
        let pages = pruner.filter(self.predicate, pages)?;
        let mut memory_bytes = 0;
        let pages = match self.bodies.as_ref().filter(|_| !pages.is_empty()) {
            Some(query) => {
                let mut search = TextSearch::new(&mut pruner.index, directory);
                let found = search.run(query, &pages)?;
                memory_bytes = search.memory_bytes();
                found.into_iter().map(|(page, matches)| (page, Some(matches))).collect()
            }
            None => pages.into_iter().map(|page| (page, None)).collect(),
        };
        Ok(Candidates { pages, index_bytes: pruner.index.bytes_read(), memory_bytes })
    }

    /// Starts fetching the parts of a tiered segment that [`Pruning::prune`] will read first.
    pub(super) fn prefetch(&self, segment: &OpenSegment, directory: &SegmentFile, pages: Vec<usize>) {
        let mut pruner = Pruner { planned: Some(PlannedReads::default()), ..self.pruner(segment, directory) };
        let is_pruned = pruner.filter(self.predicate, pages).is_ok_and(|pages| pages.is_empty());
        let Some(PlannedReads { mut keys, needs_streams }) = pruner.planned.filter(|_| !is_pruned) else {
            return;
        };
        let mut needs_text = false;
        for query in self.bodies.iter().flat_map(|query| [&query.possible, &query.certain]) {
            query.for_each_leaf(&mut |leaf| match leaf {
                RowQuery::Filter(kind, hashes) => keys.extend(hashes.iter().map(|hash| (*kind, *hash))),
                leaf => needs_text |= !matches!(leaf, RowQuery::Constant(_)),
            });
        }
        let stripes = keys.into_iter().filter_map(|(kind, hash)| pruner.index.stripe_range(kind, hash));
        let text = pruner.index.text_dictionary_range().filter(|_| needs_text);
        let dictionary = (needs_streams && !segment.has_dictionary()).then(|| directory.dictionary_range());
        segment.prefetch(&stripes.chain(text).chain(dictionary).collect::<Vec<_>>());
    }

    /// Waits for the result of [`Pruning::prefetch`], and starts fetching the posting lists that it points to.
    pub(super) fn prefetch_postings(
        &self,
        segment: &OpenSegment,
        directory: &SegmentFile,
        pages: Vec<usize>,
    ) -> Result<(), SegmentError> {
        let Some(query) = &self.bodies else { return Ok(()) };
        let mut pruner = self.pruner(segment, directory);
        let pages = pruner.filter(self.predicate, pages)?;
        segment.prefetch(&TextSearch::new(&mut pruner.index, directory).plan(query, &pages)?);
        Ok(())
    }
}

#[derive(Default)]
struct PlannedReads {
    keys: BTreeSet<(FilterKind, u64)>,
    needs_streams: bool,
}

struct Pruner<'a> {
    segment: &'a OpenSegment,
    directory: &'a SegmentFile,
    index: IndexReader<'a>,
    /// Same as [`Pruning::traces`].
    traces: Option<&'a [u64]>,
    /// If set, reads are only recorded here, and every lookup counts as a match.
    planned: Option<PlannedReads>,
}

fn try_retain(
    pages: Vec<usize>,
    mut matches: impl FnMut(usize) -> Result<bool, SegmentError>,
) -> Result<Vec<usize>, SegmentError> {
    pages
        .into_iter()
        .filter_map(|page| matches(page).map(|is_match| is_match.then_some(page)).transpose())
        .collect()
}

impl Pruner<'_> {
    fn filter(&mut self, predicate: &Predicate<'_>, pages: Vec<usize>) -> Result<Vec<usize>, SegmentError> {
        let infos = self.directory.pages();
        match predicate {
            _ if pages.is_empty() => Ok(pages),
            Predicate::True | Predicate::Body(_) => Ok(pages),
            Predicate::Unlisted(listed) => {
                Ok(if listed.0.contains(&self.segment.meta.id) { Vec::new() } else { pages })
            }
            Predicate::Stream { matches, .. } => self.by_streams(matches, pages),
            Predicate::Attribute(key, test) => {
                try_retain(pages, |page| self.may_have_attribute(page, false, *key, test))
            }
            Predicate::EventAttribute(key, test) => {
                try_retain(pages, |page| self.may_have_attribute(page, true, *key, test))
            }
            Predicate::Level(range) => {
                let range = f64::from(*range.start())..=f64::from(*range.end());
                try_retain(pages, |page| Ok(infos[page].summary.levels.may_overlap(&range)))
            }
            Predicate::Duration(range) => {
                try_retain(pages, |page| Ok(infos[page].summary.durations.may_overlap(range)))
            }
            Predicate::Time(times) => try_retain(pages, |page| {
                Ok(times.may_have(infos[page].time_unix_nano.clone(), infos[page].last_end_unix_nano))
            }),
            Predicate::TraceIds(ids) => self.by_trace_ids(ids, pages),
            Predicate::TraceIdRange(range) => try_retain(pages, |page| {
                let ids = &infos[page].ids;
                Ok(ids.start() <= range.end() && ids.end() >= range.start())
            }),
            Predicate::And(parts) => parts.iter().try_fold(pages, |pages, part| self.filter(part, pages)),
            Predicate::Or(parts) => {
                let mut is_match = vec![false; infos.len()];
                for part in parts {
                    let undecided =
                        pages.iter().copied().filter(|page| !is_match[*page] || self.planned.is_some());
                    self.filter(part, undecided.collect())?
                        .into_iter()
                        .for_each(|page| is_match[page] = true);
                }
                try_retain(pages, |page| Ok(is_match[page]))
            }
        }
    }

    /// Returns those of `pages` whose value filter may contain a key.
    fn pages_with_value(&mut self, pages: Vec<usize>, hash: u64) -> Result<Vec<usize>, SegmentError> {
        let kind = FilterKind::Values;
        let Some(planned) = &mut self.planned else { return self.index.pages_with_key(pages, kind, hash) };
        if pages.iter().any(|page| self.directory.pages()[*page].summary.filters[kind as usize].width > 0) {
            planned.keys.insert((kind, hash));
        }
        Ok(pages)
    }

    fn by_streams(
        &mut self,
        matches: &dyn Fn(&Arc<Stream>) -> bool,
        mut pages: Vec<usize>,
    ) -> Result<Vec<usize>, SegmentError> {
        if let Some(planned) = &mut self.planned {
            planned.needs_streams = true;
            return Ok(pages);
        }
        let segment = self.segment.read()?;
        let mut results = foldhash::HashMap::default();
        let mut is_match = |entry: usize| {
            segment
                .stream(entry)
                .is_some_and(|stream| *results.entry(Arc::as_ptr(stream)).or_insert_with(|| matches(stream)))
        };
        // Often all streams agree. Checking that is worthwhile unless few of them are in the remaining pages.
        let entries: usize =
            pages.iter().map(|page| segment.groups()[segment.pages()[*page].group].entries.len()).sum();
        if segment.distinct_streams().len() <= entries {
            let mut results = segment.distinct_streams().map(&mut is_match);
            if let Some(first) = results.next()
                && results.all(|result| result == first)
            {
                return Ok(if first { pages } else { Vec::new() });
            }
        }
        // The services of each group's matching streams.
        let mut services = foldhash::HashMap::default();
        pages.retain(|page| {
            let PageInfo { group, summary, .. } = &segment.pages()[*page];
            let mut entries = segment.page_entries(*page);
            if summary.services.is_empty() {
                return entries.any(&mut is_match);
            }
            let matching = services.entry(group).or_insert_with(|| {
                let streams =
                    entries.filter(|entry| is_match(*entry)).filter_map(|entry| segment.stream(entry));
                foldhash::HashSet::from_iter(streams.map(|stream| service_hash(stream)))
            });
            summary.services.iter().any(|service| matching.contains(service))
        });
        Ok(pages)
    }

    /// Returns the few of many trace ids that the segment may have; `None` if all must be considered. Without this, one false
    /// positive of the trace filter would have all pages read.
    fn narrow(&self, ids: &BTreeSet<[u8; 16]>) -> Result<Option<BTreeSet<[u8; 16]>>, SegmentError> {
        let is_many = |hashes: &&[u64]| hashes.len() > PAGE_TRACE_IDS_MAX;
        let Some(hashes) = self.traces.filter(is_many) else { return Ok(None) };
        let possible = self.segment.possible_traces(hashes, NARROWED_TRACE_IDS_MAX + 1)?;
        let narrowed = ids.iter().filter(|id| possible.binary_search(&trace_id_hash(id)).is_ok());
        Ok((possible.len() <= NARROWED_TRACE_IDS_MAX).then(|| narrowed.copied().collect()))
    }

    fn by_trace_ids(
        &mut self,
        ids: &BTreeSet<[u8; 16]>,
        pages: Vec<usize>,
    ) -> Result<Vec<usize>, SegmentError> {
        let directory = self.directory;
        // Only pages of spans record their range of trace ids.
        let range = |page: usize| match directory.info().signal {
            Signal::Traces => directory.pages()[page].ids.clone(),
            _ => 0..=u128::MAX,
        };
        let narrowed = self.narrow(ids)?;
        let ids = narrowed.as_ref().unwrap_or(ids);
        if ids.len() > PAGE_TRACE_IDS_MAX {
            return try_retain(pages, |page| {
                Ok(ids
                    .range(range(page).start().to_be_bytes()..=range(page).end().to_be_bytes())
                    .next()
                    .is_some())
            });
        }
        let ranges = Vec::from_iter(pages.iter().map(|page| (*page, range(*page))));
        let mut is_match = vec![false; directory.pages().len()];
        for id in ids {
            let number = u128::from_be_bytes(*id);
            let in_range = ranges.iter().filter(|(_, ids)| ids.contains(&number)).map(|(page, _)| *page);
            for page in self.pages_with_value(in_range.collect(), trace_id_hash(id))? {
                is_match[page] = true;
            }
        }
        try_retain(pages, |page| Ok(is_match[page]))
    }

    fn may_have_attribute(
        &mut self,
        page: usize,
        of_events: bool,
        key: KeyPattern<'_>,
        test: &ValueTest<'_>,
    ) -> Result<bool, SegmentError> {
        let Some(columns) = self.directory.pages()[page].summary.attributes(of_events) else {
            return Ok(true);
        };
        // The members of a group are tested themselves.
        let supplies = |column: &&KeySummary| match column.types {
            0 => *column.key == *key.name,
            _ => (key.matches)(&column.key, key.name),
        };
        for column in columns.filter(supplies) {
            if self.may_pass(page, column, test)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn may_pass(
        &mut self,
        page: usize,
        column: &KeySummary,
        test: &ValueTest<'_>,
    ) -> Result<bool, SegmentError> {
        let code = column.types.is_power_of_two().then(|| column.types.ilog2() as u8);
        Ok(match (test, code) {
            (ValueTest::Equals(text), Some(TEXT)) => {
                !self.pages_with_value(vec![page], value_hasher(&column.key)(text))?.is_empty()
            }
            (ValueTest::Equals(text), Some(BOOL)) => text.parse::<bool>().is_ok(),
            (ValueTest::Equals(text), Some(INT | DOUBLE)) => {
                text.parse().is_ok_and(|number| column.numbers.may_overlap(&(number..=number)))
            }
            (ValueTest::Range(range), Some(INT | DOUBLE)) => column.numbers.may_overlap(range),
            _ => true,
        })
    }
}
