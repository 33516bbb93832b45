//! Lists series, and the names and values that they have, from the inverted indexes.
//!
//! A dictionary alone cannot answer a listing: it is shared by tenants and shards, and spans the whole segment's time.
//! For each resource, metric or term that the listing still needs, the scan therefore finds a *witness*: a series that
//! has it, matches the selector and has a point in scope. Once a few witnesses are found, further segments add nothing.

use std::ops::ControlFlow;
use std::sync::Arc;

use foldhash::HashSet;
use roaring::RoaringBitmap;

use super::pin_source::Sources;
use super::series_selection::{MetricSource, SeriesIndex};
use super::{ScanError, SelectSeries};
use crate::model::{AnyValue, Metric, Resource, Series, SeriesId, weight};
use crate::page::OpenPage;
use crate::segment::open::LoadedSegment;
use crate::series::{Dictionary, PostingKey, SeriesView};

/// If at most one in so many series of a source is a candidate, reading all candidates is cheaper than searching the
/// posting lists for them.
const SPARSE_CANDIDATES: usize = 16;

/// Builds a set of names or values from series. The `needs_*` methods return true if a series with that part could add
/// to the set.
pub trait SeriesListing {
    fn needs_metric(&mut self, metric: &Arc<Metric>) -> bool;
    fn needs_resource(&mut self, resource: &Resource) -> bool;
    /// Returns false if no value of the attribute `key` is needed.
    fn needs_key(&mut self, key: &str) -> bool;
    fn needs_value(&mut self, key: &str, value: &AnyValue) -> bool;
    /// Returns whether every series with several needed keys is needed, because their values are joined.
    fn joins_values(&self) -> bool;
    /// Receives a matching series with a point in scope, possibly more than once.
    fn add(&mut self, series: &Series) -> ControlFlow<()>;
    /// Receives a matching metric with a point in scope, which saves reading its series. Returns `None` if the selector
    /// or the result depends on more than the metric.
    fn add_metric(&mut self, _metric: &Metric) -> Option<ControlFlow<()>> {
        None
    }
}

/// Implements [`Scan::series`](super::Scan::series).
pub(super) fn all_series(
    sources: &Sources<'_>,
    select: &mut dyn SelectSeries,
) -> Result<Vec<Arc<Series>>, ScanError> {
    let (mut found, mut tested) = (Vec::new(), HashSet::<SeriesId>::default());
    let (mut memory, mut prefetch) = (sources.budget.reservation(), sources.start_prefetch());
    for index in 0..sources.metric_source_count() {
        prefetch.next();
        let source = sources.metric_source(index)?;
        let mut search = Search::new(sources, &source, select)?;
        for entry in source.by_shard(sources, search.candidates.as_ref()).into_iter().flat_map(|of| of.1) {
            if tested.contains(&search.index.series(entry)?.id) || !search.has_point(entry)? {
                continue;
            }
            let (dictionary, view) = (search.index.dictionary(), search.index.series(entry)?);
            if select.matches_metric(dictionary.metric_of(view)) {
                let series = dictionary.series(view);
                tested.insert(series.id);
                memory.add(2 * size_of::<SeriesId>())?;
                if select.matches(&series) {
                    memory.add(weight::of_series(&series))?;
                    found.push(Arc::new(series));
                }
            }
        }
    }
    found.sort_unstable_by_key(|series| series.id);
    Ok(found)
}

/// Implements [`Scan::list_series`](super::Scan::list_series).
pub(super) fn list(
    sources: &Sources<'_>,
    select: &mut dyn SelectSeries,
    listing: &mut dyn SeriesListing,
) -> Result<(), ScanError> {
    // Witnesses are cheapest in heads, and in segments that are entirely within the time range.
    let mut order: Vec<usize> = (0..sources.metric_source_count()).collect();
    order[sources.buckets.len()..]
        .sort_by_key(|index| !sources.has_whole(sources.segments[index - sources.buckets.len()]));
    let mut prefetch = sources.start_prefetch();
    for index in order {
        prefetch.next();
        let source = sources.metric_source(index)?;
        let mut lister =
            Lister { search: Search::new(sources, &source, select)?, select, listing, is_done: false };
        lister.run()?;
        if lister.is_done {
            break;
        }
    }
    Ok(())
}

/// Decides which entries of one source are in scope.
struct Search<'a> {
    sources: &'a Sources<'a>,
    source: &'a MetricSource<'a>,
    index: SeriesIndex<'a>,
    candidates: Option<RoaringBitmap>,
    /// The entries of resources without a point in the time range, once a page had to be read.
    ended: Option<RoaringBitmap>,
    /// The pages whose times were read, and their entries with a point in the time range.
    read_pages: HashSet<usize>,
    in_time: RoaringBitmap,
}

impl<'a> Search<'a> {
    fn new(
        sources: &'a Sources<'a>,
        source: &'a MetricSource<'a>,
        select: &mut dyn SelectSeries,
    ) -> Result<Self, ScanError> {
        let mut index = source.index();
        let candidates = index.candidates(sources, select)?;
        let (read_pages, in_time) = Default::default();
        Ok(Search { sources, source, index, candidates, ended: None, read_pages, in_time })
    }

    fn has_point(&mut self, entry: u32) -> Result<bool, ScanError> {
        self.sources.budget.check()?;
        match self.source {
            MetricSource::Head(head, filter) => Ok(head.has_point(entry, filter)),
            MetricSource::Segment(segment) if self.sources.has_whole(segment.open) => Ok(true),
            MetricSource::Segment(segment) => {
                Ok(!self.has_ended(entry)? && self.has_point_in(segment, entry)?)
            }
        }
    }

    /// Rules out the series of replaced pods and the like without reading their pages.
    fn has_ended(&mut self, entry: u32) -> Result<bool, ScanError> {
        if self.ended.is_none() {
            let (reader, times) = (&self.index.reader, self.sources.times());
            let resources = 0..self.index.dictionary().resources.len() as u32;
            let ended: Vec<_> =
                resources.filter(|of| !times.may_have(reader.resource_times(*of), u64::MAX)).collect();
            self.ended = Some(self.index.union(ended.into_iter().map(PostingKey::Resource))?);
        }
        Ok(self.ended.as_ref().is_some_and(|ended| ended.contains(entry)))
    }

    fn has_point_in(&mut self, segment: &LoadedSegment<'_>, entry: u32) -> Result<bool, ScanError> {
        let times = self.sources.times();
        for index in segment.pages_of_entry(entry) {
            if times.may_have(segment.pages()[index].time_unix_nano.clone(), u64::MAX)
                && self.read_pages.insert(index)
            {
                let read =
                    |page: &OpenPage<'_>| page.series_within(segment.dictionary_len(), &times.bounds().0);
                self.in_time.extend(
                    self.sources.with_page(segment, index, read)?.into_iter().map(|entry| entry as u32),
                );
            }
            if self.in_time.contains(entry) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Finds the witnesses of one source.
struct Lister<'a, 'l> {
    search: Search<'a>,
    select: &'l mut dyn SelectSeries,
    listing: &'l mut dyn SeriesListing,
    is_done: bool,
}

impl Lister<'_, '_> {
    fn run(&mut self) -> Result<(), ScanError> {
        let Search { sources, source, index, candidates, .. } = &self.search;
        let groups = source.groups(sources);
        let in_scope: usize =
            groups.iter().filter(|(is_in_scope, _)| *is_in_scope).map(|(_, count)| count).sum();
        let count =
            candidates.as_ref().map_or(in_scope, |candidates| in_scope.min(candidates.len() as usize));
        if count == 0 {
            return Ok(());
        }
        let dictionary = index.dictionary();
        let keys = (0..).zip(&dictionary.keys).filter(|(_, key)| self.listing.needs_key(&key.name));
        let keys: Vec<u32> = keys.map(|(index, _)| index).collect();
        let terms =
            keys.iter().flat_map(|key| &dictionary.keys[*key as usize].terms).copied().map(PostingKey::Term);
        let lists =
            dictionary.posting_keys().take_while(|key| !matches!(key, PostingKey::Term(_))).chain(terms);
        if count * SPARSE_CANDIDATES <= index.reader.len() {
            self.read_candidates(dictionary, lists)?;
        } else {
            for key in lists {
                self.find_witnesses(dictionary, key, &groups)?;
            }
        }
        if self.listing.joins_values() {
            for entry in self.search.index.with_several(&keys)? {
                self.offer(entry, None, &groups)?;
            }
        }
        Ok(())
    }

    fn needs(&mut self, dictionary: &Dictionary, key: PostingKey) -> bool {
        !self.is_done
            && match key {
                PostingKey::Resource(index) => {
                    self.listing.needs_resource(&dictionary.resources[index as usize])
                }
                PostingKey::Scope(_) => false,
                PostingKey::Metric(index) => {
                    let metric = &dictionary.metrics[index as usize];
                    self.select.matches_metric(metric) && self.listing.needs_metric(metric)
                }
                PostingKey::Term(index) => {
                    let term = &dictionary.terms[index as usize];
                    self.listing.needs_value(&dictionary.keys[term.key as usize].name, &term.value)
                }
            }
    }

    /// Offers the series of one posting list until its key is no longer needed.
    fn find_witnesses(
        &mut self,
        dictionary: &Dictionary,
        key: PostingKey,
        groups: &[(bool, usize)],
    ) -> Result<(), ScanError> {
        if !self.needs(dictionary, key) {
            return Ok(());
        }
        let (mut next, count) = (0, self.search.index.reader.posting_count(key));
        let metric = if let PostingKey::Metric(index) = key {
            Some(&*dictionary.metrics[index as usize])
        } else {
            None
        };
        for is_whole in [false, true] {
            let reader = &mut self.search.index.reader;
            let entries = if is_whole { reader.postings(key) } else { reader.first_postings(key) };
            let entries = entries.map_err(|error| self.search.index.error(error))?;
            for entry in entries.range(next..) {
                next = entry + 1;
                if self.offer(entry, metric, groups)? && !self.needs(dictionary, key) {
                    return Ok(());
                }
            }
            if entries.len() == count {
                break;
            }
        }
        Ok(())
    }

    /// Offers each candidate that has a needed part among `lists`.
    fn read_candidates(
        &mut self,
        dictionary: &Dictionary,
        lists: impl Iterator<Item = PostingKey>,
    ) -> Result<(), ScanError> {
        // Whether each part may still be needed. The listing is only asked about parts that candidates have.
        let mut is_open = vec![false; dictionary.posting_list_count()];
        lists.for_each(|key| is_open[dictionary.posting_position(key)] = true);
        let Search { sources, source, candidates, .. } = &self.search;
        let (groups, mut parts) = (source.groups(sources), Vec::new());
        for entry in source.by_shard(sources, candidates.as_ref()).into_iter().flat_map(|of| of.1) {
            let SeriesView { owner, terms, .. } = self.search.index.series(entry)?;
            parts.extend([PostingKey::Resource(owner.resource), PostingKey::Metric(owner.metric)]);
            parts.extend(terms.iter().copied().map(PostingKey::Term));
            let is_needed = parts.drain(..).any(|key| {
                let is_open = &mut is_open[dictionary.posting_position(key)];
                *is_open = *is_open && self.needs(dictionary, key);
                *is_open
            });
            if is_needed {
                self.offer(entry, None, &groups)?;
            }
        }
        Ok(())
    }

    /// Adds an entry to the listing if it is in scope and matches. Returns whether it did. `metric` is the entry's
    /// metric if that is known to match.
    fn offer(
        &mut self,
        entry: u32,
        metric: Option<&Metric>,
        groups: &[(bool, usize)],
    ) -> Result<bool, ScanError> {
        let search = &mut self.search;
        let is_candidate = search.candidates.as_ref().is_none_or(|candidates| candidates.contains(entry))
            && search.source.group_of(entry).is_some_and(|group| groups[group].0);
        if self.is_done || !is_candidate || !search.has_point(entry)? {
            return Ok(false);
        }
        if let Some(flow) = metric.and_then(|metric| self.listing.add_metric(metric)) {
            self.is_done = flow.is_break();
            return Ok(true);
        }
        let series = search.index.dictionary().series(search.index.series(entry)?);
        let is_match = self.select.matches_metric(&series.metric) && self.select.matches(&series);
        self.is_done = is_match && self.listing.add(&series).is_break();
        Ok(is_match)
    }
}
