//! Page pruning: evaluates a [`Predicate`] on the skip indexes of one segment.

use std::collections::BTreeSet;
use std::ops::Range;

use oteld_columnar::column::values::{BOOL, DOUBLE, INT, TEXT};
use oteld_columnar::index::text::{IndexQuery, RowQuery};
use oteld_columnar::index::{
    FilterKind, KeySummary, service_hash, trace_id_hash, unkeyed_value_hash, value_hasher,
};
use oteld_columnar::model::Signal;
use oteld_columnar::page::BodyMatches;
use oteld_columnar::scan::{KeyPattern, Predicate, StreamList, SubstringFilter, ValueTest};

use super::text_search::TextSearch;
use crate::segment::open::OpenSegment;
use crate::segment::skip_index::IndexReader;
use crate::segment::{PageInfo, Segment, SegmentError, SegmentFile};

/// Maximum number of trace ids that are looked up in the filters of pages, and of segments. With more, most have a false
/// positive.
const PAGE_TRACE_IDS_MAX: usize = 512;
const SEGMENT_TRACE_IDS_MAX: usize = 4096;
/// If the filter of a segment passes at most this many of a larger set of trace ids, they are looked up in its pages.
const NARROWED_TRACE_IDS_MAX: usize = 64;

/// A predicate, prepared for the segments of a scan.
pub(super) struct Pruning<'a> {
    predicate: &'a Predicate<'a>,
    /// The conjunction of the [`Predicate::Body`] operands; `None` if there are neither these nor searches.
    bodies: Option<IndexQuery>,
    searches: Vec<Search<'a>>,
    /// The sorted hashes of the trace ids; `None` if any trace may match.
    traces: Option<Vec<u64>>,
}

/// A [`Predicate::Search`].
struct Search<'a> {
    body: IndexQuery,
    others: &'a Predicate<'a>,
    negative: bool,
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
        let mut filters = Vec::new();
        let mut searches = Vec::new();
        for part in predicate.conjuncts() {
            match part {
                Predicate::Body(filter) => filters.push(filter.clone()),
                Predicate::Search { body, others, negative } => {
                    searches.push(Search { body: IndexQuery::new(body), others, negative: *negative });
                }
                _ => {}
            }
        }
        let has_text = !filters.is_empty() || !searches.is_empty();
        let bodies = has_text.then(|| IndexQuery::new(&SubstringFilter::All(filters)));
        let ids = predicate.trace_ids().filter(|ids| ids.len() <= SEGMENT_TRACE_IDS_MAX);
        let mut traces = ids.map(|ids| Vec::from_iter(ids.iter().map(trace_id_hash)));
        traces.iter_mut().for_each(|hashes| hashes.sort_unstable());
        Pruning { predicate, bodies, searches, traces }
    }

    /// Returns the query for the rows of `pages`; `None` if there are none, or no index can tell anything about them.
    fn row_query(
        &self,
        pruner: &mut Pruner<'_>,
        pages: &[usize],
    ) -> Result<Option<IndexQuery>, SegmentError> {
        let Some(mut query) = self.bodies.clone().filter(|_| !pages.is_empty()) else { return Ok(None) };
        for Search { body, others, negative } in &self.searches {
            let found = body.clone().or_any_row_of(pruner.filter(others, pages.to_vec())?);
            query = query.intersection(if *negative { found.complement() } else { found });
        }
        let is_useful =
            query.possible != RowQuery::Constant(true) || query.certain != RowQuery::Constant(false);
        Ok(is_useful.then_some(query))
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
        let pages = match self.row_query(&mut pruner, &pages)? {
            Some(query) => {
                let mut search = TextSearch::new(&mut pruner.index, directory);
                let found = search.run(&query, &pages)?;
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
        let Ok(pages) = pruner.filter(self.predicate, pages) else { return };
        let Ok(query) = self.row_query(&mut pruner, &pages) else { return };
        let Some(mut planned) = pruner.planned.filter(|_| !pages.is_empty()) else { return };
        for IndexQuery { certain, possible } in query.iter() {
            planned.add(possible);
            planned.add(certain);
        }
        let PlannedReads { keys, needs_streams, needs_text } = planned;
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
        if self.bodies.is_none() {
            return Ok(());
        }
        let mut pruner = self.pruner(segment, directory);
        let pages = pruner.filter(self.predicate, pages)?;
        if let Some(query) = self.row_query(&mut pruner, &pages)? {
            segment.prefetch(&TextSearch::new(&mut pruner.index, directory).plan(&query, &pages)?);
        }
        Ok(())
    }
}

#[derive(Default)]
struct PlannedReads {
    keys: BTreeSet<(FilterKind, u64)>,
    needs_streams: bool,
    needs_text: bool,
}

impl PlannedReads {
    fn add(&mut self, query: &RowQuery) {
        query.for_each_leaf(&mut |leaf| match leaf {
            RowQuery::Filter(kind, hashes) => self.keys.extend(hashes.iter().map(|hash| (*kind, *hash))),
            RowQuery::Constant(_) | RowQuery::Pages(_) => {}
            _ => self.needs_text = true,
        });
    }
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
            Predicate::True | Predicate::Body(_) | Predicate::Search { .. } => Ok(pages),
            Predicate::Text(filter) => self.by_ngrams(&RowQuery::of_fields(filter), pages),
            Predicate::ParsedValue(value) => {
                let is_literal = |page: &usize| infos[*page].summary.has_literal_identifiers;
                let literal = pages.iter().copied().filter(is_literal).collect();
                let found = self.by_ngrams(&RowQuery::of_parsed_value(value), literal)?;
                try_retain(pages, |page| Ok(!is_literal(&page) || found.binary_search(&page).is_ok()))
            }
            Predicate::Number(number) => {
                try_retain(pages, |page| Ok(infos[page].summary.may_have_number(*number)))
            }
            Predicate::Unlisted(listed) => {
                Ok(if listed.0.contains(&self.segment.meta.id) { Vec::new() } else { pages })
            }
            Predicate::Stream { matches, .. } => self.by_streams(matches, pages),
            Predicate::Attribute(key, test) => self.by_attribute(pages, false, *key, test),
            Predicate::EventAttribute(key, test) => self.by_attribute(pages, true, *key, test),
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

    /// Returns those of `pages` that have a row of `query`, which tests only Bloom filters.
    fn by_ngrams(&mut self, query: &RowQuery, pages: Vec<usize>) -> Result<Vec<usize>, SegmentError> {
        match &mut self.planned {
            _ if pages.is_empty() || *query == RowQuery::Constant(true) => Ok(pages),
            Some(planned) => {
                planned.add(query);
                Ok(pages)
            }
            None => TextSearch::new(&mut self.index, self.directory).possible_pages(query, &pages),
        }
    }

    fn by_streams(
        &mut self,
        matches: &dyn Fn(StreamList<'_>) -> Vec<bool>,
        mut pages: Vec<usize>,
    ) -> Result<Vec<usize>, SegmentError> {
        if let Some(planned) = &mut self.planned {
            planned.needs_streams = true;
            return Ok(pages);
        }
        let segment = self.segment.read()?;
        let results = match_streams(&segment, matches, &pages);
        if !results.contains(&false) || !results.contains(&true) {
            return Ok(if results.contains(&true) { pages } else { Vec::new() });
        }
        let is_match = |entry: usize| results[segment.stream_index().ordinal(entry)];
        // The services of each group's matching streams.
        let mut services = foldhash::HashMap::default();
        pages.retain(|page| {
            let PageInfo { group, summary, .. } = &segment.pages()[*page];
            let mut entries = segment.page_entries(*page);
            if summary.services.is_empty() {
                return entries.any(is_match);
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

    fn by_attribute(
        &mut self,
        pages: Vec<usize>,
        of_events: bool,
        key: KeyPattern<'_>,
        test: &ValueTest<'_>,
    ) -> Result<Vec<usize>, SegmentError> {
        let mut matching = Vec::new();
        let mut undecided = Vec::new();
        for page in pages {
            match self.test_page(page, of_events, key, test)? {
                Verdict::Absent => {}
                Verdict::TestNgrams => undecided.push(page),
                Verdict::Possible => matching.push(page),
            }
        }
        if !undecided.is_empty() {
            matching.extend(self.by_ngrams(&ngrams_of(test), undecided)?);
            matching.sort_unstable();
        }
        Ok(matching)
    }

    fn test_page(
        &mut self,
        page: usize,
        of_events: bool,
        key: KeyPattern<'_>,
        test: &ValueTest<'_>,
    ) -> Result<Verdict, SegmentError> {
        let summary = &self.directory.pages()[page].summary;
        let Some(columns) = summary.attributes(of_events) else {
            let Some(text) = required_string(test).filter(|_| summary.has_unkeyed_values) else {
                return Ok(Verdict::Possible);
            };
            let is_absent = self.pages_with_value(vec![page], unkeyed_value_hash(text))?.is_empty();
            return Ok(if is_absent { Verdict::Absent } else { Verdict::Possible });
        };
        // The members of a group are tested themselves.
        let supplies = |column: &&KeySummary| match column.types {
            0 => *column.key == *key.name,
            _ => (key.matches)(&column.key, key.name),
        };
        let mut verdict = Verdict::Absent;
        for column in columns.filter(supplies) {
            verdict = verdict.max(self.test_column(page, column, test)?);
            if verdict == Verdict::Possible {
                break;
            }
        }
        Ok(verdict)
    }

    fn test_column(
        &mut self,
        page: usize,
        column: &KeySummary,
        test: &ValueTest<'_>,
    ) -> Result<Verdict, SegmentError> {
        let code = column.types.is_power_of_two().then(|| column.types.ilog2() as u8);
        let is_possible = match (test, code) {
            (ValueTest::Equals(text), Some(TEXT)) => {
                !self.pages_with_value(vec![page], value_hasher(&column.key)(text))?.is_empty()
            }
            (ValueTest::Equals(text), Some(BOOL)) => text.parse::<bool>().is_ok(),
            (ValueTest::Equals(text), Some(INT | DOUBLE)) => {
                text.parse().is_ok_and(|number| column.numbers.may_overlap(&(number..=number)))
            }
            (ValueTest::Range(range), Some(INT | DOUBLE)) => column.numbers.may_overlap(range),
            (ValueTest::Matches(_), Some(TEXT)) => return Ok(Verdict::TestNgrams),
            _ if required_string(test).is_some() => return Ok(Verdict::TestNgrams),
            _ => true,
        };
        Ok(if is_possible { Verdict::Possible } else { Verdict::Absent })
    }
}

/// Returns whether each distinct stream of `segment` satisfies `matches`. Those that `pages` cannot have may be false.
fn match_streams(
    segment: &Segment,
    matches: &dyn Fn(StreamList<'_>) -> Vec<bool>,
    pages: &[usize],
) -> Vec<bool> {
    let index = segment.stream_index();
    let distinct = index.first_entries();
    let mut ranges = Vec::from_iter(pages.iter().map(|page| segment.page_entries(*page)));
    ranges.dedup();
    if ranges.iter().map(Range::len).sum::<usize>() >= distinct.len() {
        return matches(segment.stream_list(distinct));
    }
    let entries = Vec::from_iter(ranges.into_iter().flatten().map(|entry| entry as u32));
    let mut results = vec![false; distinct.len()];
    for (entry, is_match) in entries.iter().zip(matches(segment.stream_list(&entries))) {
        results[index.ordinal(*entry as usize)] = is_match;
    }
    results
}

/// What the summary and the value filter of a page say about an attribute.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Absent,
    /// Only a string can pass the test, so the page must have the [`ngrams_of`] it.
    TestNgrams,
    Possible,
}

/// Returns the string that a value of any type must be or contain to pass `test`.
fn required_string<'a>(test: &ValueTest<'a>) -> Option<&'a str> {
    let ValueTest::Equals(text) = *test else { return None };
    let may_be_other_type = text.is_empty()
        || text.starts_with(['{', '['])
        || text.parse::<f64>().is_ok()
        || text.parse::<bool>().is_ok();
    (!may_be_other_type).then_some(text)
}

/// Returns the pages that can have a string that passes `test`.
fn ngrams_of(test: &ValueTest<'_>) -> RowQuery {
    match test {
        ValueTest::Equals(text) => RowQuery::of_fields(&SubstringFilter::Contains((*text).to_owned())),
        ValueTest::Matches(filter) => RowQuery::of_fields(filter),
        ValueTest::Exists | ValueTest::Range(_) => RowQuery::Constant(true),
    }
}
