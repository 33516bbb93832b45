//! Lists series, and the names and values that they have, from the inverted indexes.
//!
//! A dictionary alone cannot answer a listing: it is shared by tenants and shards, and spans the whole segment's time.
//! For each metric, key or value that the listing still needs, the scan therefore finds a *witness*: a series that
//! has it, matches the selector and has a point in scope. Once a few witnesses are found, further segments add nothing.

use std::collections::hash_map::Entry;
use std::ops::Range;
use std::sync::Arc;

use foldhash::{HashMap, HashSet};
use oteld_columnar::model::{Resource, Series, SeriesId, Shard, value_text, weight};
use oteld_columnar::page::OpenPage;
use oteld_columnar::scan::{ScanError, SelectSeries, SeriesListing};
use oteld_columnar::series::{Dictionary, LabelEntry, PostingKey, ResourceShape, SeriesView};
use oteld_env::cancellation_point;
use roaring::RoaringBitmap;

use super::selection::{MetricSource, SeriesIndex};
use crate::memtable::HeadFilter;
use crate::scan::snapshot::Sources;
use crate::segment::deleted::DeletionVector;
use crate::segment::open::LoadedSegment;

/// If at most one in so many series of a source is a candidate, reading all candidates is cheaper than searching the
/// posting lists for them.
const SPARSE_CANDIDATES: usize = 16;

/// The memory of an id in a half-full set.
const TESTED_ID_BYTES: usize = 2 * size_of::<SeriesId>();

/// Implements [`Scan::series`](oteld_columnar::scan::Scan::series).
pub(crate) fn all_series(
    sources: &Sources<'_>,
    select: &mut dyn SelectSeries,
) -> Result<Vec<Arc<Series>>, ScanError> {
    let mut found = Vec::new();
    // The set of one shard fits into the CPU's cache.
    let mut tested_by_shard = HashMap::<Shard, HashSet<SeriesId>>::default();
    let mut memory = sources.budget.reservation();
    let mut prefetch = sources.start_prefetch();
    for index in 0..sources.metric_source_count() {
        prefetch.next();
        let deleted = sources.deleted_points(index)?;
        let source = sources.metric_source(index)?;
        let mut search = Search::new(sources, &source, deleted, select)?;
        let dictionary = search.index.dictionary();
        let mut metric_matches = vec![None; dictionary.metrics.len()];
        select.start_dictionary();
        for (shard, entries) in source.by_shard(sources, search.candidates.as_ref()) {
            let tested = tested_by_shard.entry(shard).or_default();
            let earlier = tested.len();
            // Charged in advance, and then reduced to the new ids.
            memory.add(entries.len() * TESTED_ID_BYTES)?;
            for entry in entries.iter().copied() {
                if tested.contains(&search.index.series(entry)?.id) || !search.has_point(entry)? {
                    continue;
                }
                let view = search.index.series(entry)?;
                let matches_metric = &mut metric_matches[view.owner.metric as usize];
                if !*matches_metric.get_or_insert_with(|| select.matches_metric(dictionary.metric_of(view))) {
                    continue;
                }
                tested.insert(view.id);
                if let Some(series) = select.select(dictionary, view) {
                    memory.add(weight::of_series(&series))?;
                    found.push(Arc::new(series));
                }
            }
            memory.release((entries.len() + earlier - tested.len()) * TESTED_ID_BYTES);
        }
    }
    found.sort_unstable_by_key(|series| series.id);
    found.dedup_by_key(|series| series.id);
    Ok(found)
}

/// Returns the entries of the only source that match `select` and have a point in scope.
pub(crate) fn matching_entries(
    sources: &Sources<'_>,
    select: &mut dyn SelectSeries,
) -> Result<RoaringBitmap, ScanError> {
    let mut found = RoaringBitmap::new();
    if sources.metric_source_count() == 0 {
        return Ok(found);
    }
    let source = sources.metric_source(0)?;
    let mut search = Search::new(sources, &source, None, select)?;
    let dictionary = search.index.dictionary();
    for entry in source.by_shard(sources, search.candidates.as_ref()).into_iter().flat_map(|of| of.1) {
        cancellation_point();
        let view = search.index.series(entry)?;
        if select.matches_metric(dictionary.metric_of(view))
            && select.matches(&dictionary.series(view))
            && search.has_point(entry)?
        {
            found.insert(entry);
        }
    }
    Ok(found)
}

/// Implements [`Scan::list_series`](oteld_columnar::scan::Scan::list_series).
pub(crate) fn list(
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
        let deleted = sources.deleted_points(index)?;
        let source = sources.metric_source(index)?;
        let search = Search::new(sources, &source, deleted, select)?;
        let groups = source.groups(sources);
        let mut lister = Lister { search, groups, select, listing, accepts_values: false, is_done: false };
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
    deleted: Option<Arc<DeletionVector>>,
    /// The entries with a point in a time range, by page and range. It has only the last pages that were read for deleted entries.
    within: HashMap<(usize, Range<u64>), Vec<usize>>,
}

impl<'a> Search<'a> {
    fn new(
        sources: &'a Sources<'a>,
        source: &'a MetricSource<'a>,
        deleted: Option<Arc<DeletionVector>>,
        select: &mut dyn SelectSeries,
    ) -> Result<Self, ScanError> {
        let mut index = source.index();
        let candidates = index.candidates(sources, select)?;
        let (read_pages, in_time, within) = Default::default();
        Ok(Search { sources, source, index, candidates, ended: None, read_pages, in_time, deleted, within })
    }

    fn has_point(&mut self, entry: u32) -> Result<bool, ScanError> {
        cancellation_point();
        let times = || self.source.times(self.sources);
        if let Some(live) = self.deleted.as_ref().and_then(|deleted| deleted.live_times(entry, &times())) {
            for times in live {
                if self.has_point_within(entry, times)? {
                    return Ok(true);
                }
            }
            return Ok(false);
        }
        match self.source {
            MetricSource::Head(head, filter) => Ok(head.has_point(entry, filter)),
            MetricSource::Segment(segment) if self.sources.has_whole(segment.open) => Ok(true),
            MetricSource::Segment(segment) => {
                Ok(!self.has_ended(entry)? && self.has_point_in(segment, entry)?)
            }
        }
    }

    /// Same as [`Search::has_point`], for a part of the time range.
    fn has_point_within(&mut self, entry: u32, time_unix_nano: Range<u64>) -> Result<bool, ScanError> {
        let segment = match self.source {
            MetricSource::Head(head, filter) => {
                return Ok(head.has_point(entry, &HeadFilter { time_unix_nano, ..filter.clone() }));
            }
            MetricSource::Segment(segment) => segment,
        };
        let pages = segment.pages_of_entry(entry);
        self.within.retain(|(page, _), _| pages.contains(page));
        for page in pages {
            let entries = match self.within.entry((page, time_unix_nano.clone())) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(vacant) => vacant.insert(self.sources.with_page(segment, page, |page| {
                    page.series_within(segment.dictionary_len(), &time_unix_nano)
                })?),
            };
            if entries.contains(&(entry as usize)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Rules out the series of replaced pods and the like without reading their pages.
    fn has_ended(&mut self, entry: u32) -> Result<bool, ScanError> {
        if self.ended.is_none() {
            let reader = &self.index.reader;
            let times = self.sources.times();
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
                segment.prefetch_around(index);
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

/// Something that series have, and for which a listing may need a witness.
#[derive(Clone, Copy)]
enum Feature<'a> {
    /// An index into the dictionary.
    Metric(u32),
    Key(u32),
    /// The entries of a label index for one value.
    ResourceShape(&'a [LabelEntry]),
    Value(&'a [LabelEntry]),
}

impl<'a> Feature<'a> {
    /// Yields the posting lists of the series that have this feature.
    fn lists(self, dictionary: &'a Dictionary) -> impl Iterator<Item = PostingKey> + use<'a> {
        let (metric, terms, entries) = match self {
            Feature::Metric(index) => (Some(PostingKey::Metric(index)), &[][..], &[][..]),
            Feature::Key(index) => (None, &dictionary.keys[index as usize].terms[..], &[][..]),
            Feature::ResourceShape(entries) | Feature::Value(entries) => (None, &[][..], entries),
        };
        let terms =
            terms.iter().filter(|term| !value_text(&dictionary.terms[**term as usize].value).is_empty());
        metric
            .into_iter()
            .chain(terms.copied().map(PostingKey::Term))
            .chain(entries.iter().map(|(_, key)| *key))
    }
}

/// Finds the witnesses of one source.
struct Lister<'a, 'l> {
    search: Search<'a>,
    /// Whether each group of the source is in scope, and its number of series.
    groups: Vec<(bool, usize)>,
    select: &'l mut dyn SelectSeries,
    listing: &'l mut dyn SeriesListing,
    /// The result of [`SeriesListing::accepts_values_of`] for this source.
    accepts_values: bool,
    is_done: bool,
}

impl Lister<'_, '_> {
    fn run(&mut self) -> Result<(), ScanError> {
        let Search { index, candidates, .. } = &self.search;
        let in_scope: usize =
            self.groups.iter().filter(|(is_in_scope, _)| *is_in_scope).map(|(_, count)| count).sum();
        let count =
            candidates.as_ref().map_or(in_scope, |candidates| in_scope.min(candidates.len() as usize));
        if count == 0 {
            return Ok(());
        }
        let label = self.listing.label().map(|label| index.reader.label_index(label)).unwrap_or_default();
        if count * SPARSE_CANDIDATES <= index.reader.len() {
            self.read_candidates(label.keys())?;
        } else {
            let dictionary = index.dictionary();
            let shapes = index.reader.label_index(&ResourceShape);
            let features = ((0..dictionary.metrics.len() as u32).map(Feature::Metric))
                .chain((0..dictionary.keys.len() as u32).map(Feature::Key))
                .chain(shapes.values().map(Feature::ResourceShape))
                .chain(label.values().map(Feature::Value));
            let source = label.only_source(dictionary);
            self.accepts_values =
                source.is_some_and(|of| self.listing.accepts_values_of(of, &dictionary.metrics));
            self.find_witnesses(features)?;
        }
        for entry in self.search.index.with_several(label.keys())? {
            self.offer(entry, None)?;
        }
        Ok(())
    }

    fn needs(&mut self, feature: Feature<'_>) -> bool {
        let dictionary = self.search.index.dictionary();
        !self.is_done
            && match feature {
                Feature::Metric(index) => {
                    let metric = &dictionary.metrics[index as usize];
                    self.listing.needs_metric(metric) && self.select.matches_metric(metric)
                }
                Feature::Key(index) => self.listing.needs_key(&dictionary.keys[index as usize].name),
                Feature::ResourceShape(entries) => self
                    .resource(entries[0].1)
                    .is_some_and(|example| self.listing.needs_resources_like(example)),
                Feature::Value(entries) => self.listing.needs_value(&entries[0].0),
            }
    }

    fn resource(&self, list: PostingKey) -> Option<&Resource> {
        let PostingKey::Resource(index) = list else { return None };
        Some(&self.search.index.dictionary().resources[index as usize])
    }

    fn needs_list(&self, list: PostingKey) -> bool {
        self.resource(list).is_none_or(|resource| self.listing.needs_resource(resource))
    }

    /// Offers series with each feature until it is no longer needed. The first candidate usually suffices. Posting lists and
    /// series are read in storage order, so that each chunk and block is read once.
    fn find_witnesses<'f>(&mut self, features: impl Iterator<Item = Feature<'f>>) -> Result<(), ScanError> {
        let dictionary = self.search.index.dictionary();
        let position =
            |feature: Feature<'_>| feature.lists(dictionary).next().map(|of| dictionary.posting_position(of));
        let mut needed: Vec<_> = features.filter(|of| self.needs(*of)).map(|of| (position(of), of)).collect();
        if matches!(self.search.source, MetricSource::Segment(_)) {
            needed.sort_by_key(|(position, _)| *position);
        }
        let mut firsts = Vec::with_capacity(needed.len());
        for (_, feature) in needed {
            firsts.extend(self.first_candidate(feature)?.map(|entry| (entry, feature)));
        }
        firsts.sort_by_key(|(entry, _)| *entry);
        for (entry, feature) in firsts.iter().copied() {
            if self.needs(feature) {
                self.offer(entry, Some(feature))?;
            }
        }
        firsts.into_iter().try_for_each(|(_, feature)| self.offer_all(feature))
    }

    fn first_candidate(&mut self, feature: Feature<'_>) -> Result<Option<u32>, ScanError> {
        for list in feature.lists(self.search.index.dictionary()) {
            cancellation_point();
            if !self.needs_list(list) {
                continue;
            }
            let Search { source, index, candidates, .. } = &mut self.search;
            let is_in_scope = |entry: &u32| source.group_of(*entry).is_some_and(|group| self.groups[group].0);
            let find = |mut run: Range<u32>| match candidates {
                Some(all) if run.len() > 1 => all.range(run).find(is_in_scope),
                Some(all) => run.find(|entry| all.contains(*entry) && is_in_scope(entry)),
                None => run.find(is_in_scope),
            };
            if let Some(entry) = index.reader.find_posting(list, find).map_err(|error| index.error(error))? {
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }

    /// Offers the series with a feature while it is needed.
    fn offer_all(&mut self, feature: Feature<'_>) -> Result<(), ScanError> {
        for list in feature.lists(self.search.index.dictionary()) {
            if !self.needs(feature) {
                break;
            }
            if !self.needs_list(list) {
                continue;
            }
            let entries = self.search.index.reader.postings(list);
            for entry in &*entries.map_err(|error| self.search.index.error(error))? {
                if self.offer(entry, Some(feature))? && !(self.needs(feature) && self.needs_list(list)) {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Offers each candidate that has a needed feature. `label_keys` are the attribute keys of the listing's label.
    fn read_candidates(&mut self, label_keys: &[u32]) -> Result<(), ScanError> {
        let Search { sources, source, index, candidates, .. } = &self.search;
        let dictionary = index.dictionary();
        let mut lists = Vec::new();
        // Whether the series of each posting list may still be needed.
        let mut is_open = vec![true; dictionary.posting_list_count()];
        for entry in source.by_shard(sources, candidates.as_ref()).into_iter().flat_map(|of| of.1) {
            let SeriesView { owner, terms, .. } = self.search.index.series(entry)?;
            lists.extend([PostingKey::Resource(owner.resource), PostingKey::Metric(owner.metric)]);
            lists.extend(terms.iter().copied().map(PostingKey::Term));
            let is_needed = lists.drain(..).any(|list| {
                let is_open = &mut is_open[dictionary.posting_position(list)];
                *is_open = *is_open && self.needs_feature_of(list, label_keys);
                *is_open
            });
            if is_needed {
                self.offer(entry, None)?;
            }
        }
        Ok(())
    }

    /// Returns whether the series of a posting list have a needed feature.
    fn needs_feature_of(&mut self, list: PostingKey, label_keys: &[u32]) -> bool {
        let dictionary = self.search.index.dictionary();
        let listing = &*self.listing;
        match list {
            PostingKey::Scope(_) => false,
            PostingKey::Metric(index) => self.needs(Feature::Metric(index)),
            PostingKey::Resource(index) => {
                let resource = &dictionary.resources[index as usize];
                let value = listing.label().and_then(|label| label.resource_value(resource));
                (value.is_some_and(|value| listing.needs_value(&value))
                    || listing.needs_resources_like(resource))
                    && listing.needs_resource(resource)
            }
            PostingKey::Term(index) => {
                let term = &dictionary.terms[index as usize];
                label_keys.contains(&term.key) && listing.needs_value(&value_text(&term.value))
                    || listing.needs_key(&dictionary.keys[term.key as usize].name)
            }
        }
    }

    /// Adds an entry to the listing if it is in scope and matches. Returns whether it did. `feature` is a needed feature
    /// that the entry is known to have.
    fn offer(&mut self, entry: u32, feature: Option<Feature<'_>>) -> Result<bool, ScanError> {
        let search = &mut self.search;
        let is_candidate = search.candidates.as_ref().is_none_or(|candidates| candidates.contains(entry))
            && search.source.group_of(entry).is_some_and(|group| self.groups[group].0);
        if self.is_done || !is_candidate || !search.has_point(entry)? {
            return Ok(false);
        }
        let dictionary = search.index.dictionary();
        let without_series = match feature {
            Some(Feature::Metric(index)) => self.listing.add_metric(&dictionary.metrics[index as usize]),
            Some(Feature::Value(entries)) if self.accepts_values => {
                Some(self.listing.add_value(&entries[0].0))
            }
            _ => None,
        };
        if let Some(flow) = without_series {
            self.is_done = flow.is_break();
            return Ok(true);
        }
        let series = dictionary.series(search.index.series(entry)?);
        let is_match = self.select.matches_metric(&series.metric) && self.select.matches(&series);
        self.is_done = is_match && self.listing.add(&series).is_break();
        Ok(is_match)
    }
}
