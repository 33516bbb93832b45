//! Selects series through the inverted index of a head or segment, without reading them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use oteld_columnar::model::Shard;
use oteld_columnar::page::PointProjection;
use oteld_columnar::scan::{Counter, Phase, ScanError, SelectSeries, SeriesPredicate};
use oteld_columnar::series::{Dictionary, LabelEntry, PostingKey, SeriesView};
use oteld_env::cancellation_point;
use oteld_types::tombstone::intersection;
use parking_lot::RwLockReadGuard;
use roaring::{MultiOps, RoaringBitmap};

use crate::memtable::{Head, HeadFilter};
use crate::scan::snapshot::{Sources, in_segment};
use crate::segment::deleted::DeletionVector;
use crate::segment::open::{LoadedSegment, OpenSegment};
use crate::segment::{SegmentError, SeriesReader};

/// A predicate is not looked up if its posting lists have more than this many entries per remaining candidate. Reading
/// and testing the candidates is then cheaper.
const POSTINGS_PER_CANDIDATE_MAX: u64 = 256;

/// A head or a segment, opened for a scan of metrics.
pub(super) enum MetricSource<'a> {
    /// The head's writers wait while this is held.
    Head(RwLockReadGuard<'a, Head>, HeadFilter),
    Segment(LoadedSegment<'a>),
}

/// The selected entries of one source in one shard, ascending.
pub(super) type ShardEntries = (Shard, Vec<u32>);

impl<'a> Sources<'a> {
    /// Returns the number of heads and segments. Heads come first.
    pub(super) fn metric_source_count(&self) -> usize {
        self.buckets.len() + self.segments.len()
    }

    /// Returns the deleted points of a head or segment. Call it before opening the source, because it locks a head too.
    pub(super) fn deleted_points(&self, index: usize) -> Result<Option<Arc<DeletionVector>>, ScanError> {
        let Some(pinned) = self.buckets.get(index) else {
            return self.deleted(Some(self.segments[index - self.buckets.len()]));
        };
        let vector = self.deleted_in_memory(std::slice::from_ref(pinned))?;
        Ok((!vector.is_empty()).then(|| Arc::new(vector)))
    }

    /// Opens a head or segment. Blocks while the head catches up, or the segment's dictionary is read.
    pub(super) fn metric_source(&self, index: usize) -> Result<MetricSource<'a>, ScanError> {
        cancellation_point();
        let Some(pinned) = self.buckets.get(index) else {
            return self.read(self.segments[index - self.buckets.len()]).map(MetricSource::Segment);
        };
        let head = pinned.bucket.head(pinned.len, true);
        for (part, reason) in head.failures(pinned.len) {
            let header = part.header();
            let is_in_scope = header.tenant == self.scope.tenant && self.scope.shards.contains(&header.shard);
            let times = header.min_time_unix_nano..=header.max_time_unix_nano;
            if is_in_scope && self.times().may_have(times, u64::MAX) {
                return Err(ScanError::Corrupt {
                    what: "a memtable batch".to_owned(),
                    reason: reason.to_owned(),
                });
            }
        }
        let filter = HeadFilter {
            parts: pinned.len,
            time_unix_nano: self.times().bounds().0,
            projection: PointProjection::Values,
        };
        Ok(MetricSource::Head(head, filter))
    }
}

impl MetricSource<'_> {
    pub(super) fn index(&self) -> SeriesIndex<'_> {
        match self {
            MetricSource::Head(head, _) => {
                SeriesIndex { reader: SeriesReader::of_table(head.table()), segment: None }
            }
            MetricSource::Segment(segment) => {
                SeriesIndex { reader: segment.series_reader(), segment: Some(segment.open) }
            }
        }
    }

    /// Returns whether each group of the source belongs to the scan's tenant and shards, and its number of series.
    pub(super) fn groups(&self, sources: &Sources<'_>) -> Vec<(bool, usize)> {
        let tenant = &sources.scope.tenant;
        match self {
            MetricSource::Head(head, _) => (head.groups().iter())
                .map(|group| {
                    (
                        group.tenant == *tenant && sources.scope.shards.contains(&group.shard),
                        group.entries.len(),
                    )
                })
                .collect(),
            MetricSource::Segment(segment) => (segment.groups().iter())
                .map(|group| {
                    let shards = sources.shards(segment.open);
                    (group.tenant == *tenant && shards.contains(&group.shard), group.entries.len())
                })
                .collect(),
        }
    }

    /// Returns a range that includes the event times of the source's points in scope.
    pub(super) fn times(&self, sources: &Sources<'_>) -> Range<u64> {
        let in_scope = sources.times().bounds().0;
        let MetricSource::Segment(segment) = self else { return in_scope };
        let info = segment.info();
        intersection(&in_scope, &(info.min_time_unix_nano..info.max_time_unix_nano.saturating_add(1)))
    }

    /// Returns the index of the group in which an entry has points.
    pub(super) fn group_of(&self, entry: u32) -> Option<usize> {
        match self {
            MetricSource::Head(head, _) => head.group_of(entry),
            MetricSource::Segment(segment) => Some(segment.group_of(entry)),
        }
    }

    /// Returns the `candidates` that belong to the scan's tenant and shards. `None` stands for all entries.
    pub(super) fn by_shard(
        &self,
        sources: &Sources<'_>,
        candidates: Option<&RoaringBitmap>,
    ) -> Vec<ShardEntries> {
        if candidates.is_some_and(RoaringBitmap::is_empty) {
            return Vec::new();
        }
        let mut selected: BTreeMap<Shard, Vec<u32>> = BTreeMap::new();
        match self {
            MetricSource::Head(head, _) => {
                // A head interleaves the series of its groups, so each entry needs a lookup.
                let groups = self.groups(sources);
                let mut all = RoaringBitmap::new();
                if candidates.is_none() {
                    all.insert_range(0..head.table().len() as u32);
                }
                let mut of_group = vec![Vec::new(); groups.len()];
                for entry in candidates.unwrap_or(&all) {
                    if let Some(group) = head.group_of(entry).filter(|group| groups[*group].0) {
                        of_group[group].push(entry);
                    }
                }
                selected.extend(
                    head.groups().iter().map(|group| group.shard).zip(of_group).filter(|of| !of.1.is_empty()),
                );
            }
            MetricSource::Segment(segment) => {
                // In a segment, each group is a contiguous range of entries.
                for group in segment.groups_of(&sources.scope.tenant, sources.shards(segment.open)) {
                    let range = group.entries.start as u32..group.entries.end as u32;
                    let entries: Vec<u32> = match candidates {
                        Some(candidates) => candidates.range(range).collect(),
                        None => range.collect(),
                    };
                    selected.extend((!entries.is_empty()).then_some((group.shard, entries)));
                }
            }
        }
        selected.into_iter().collect()
    }
}

/// The series and posting lists of one source.
pub(super) struct SeriesIndex<'a> {
    pub(super) reader: SeriesReader<'a>,
    segment: Option<&'a OpenSegment>,
}

/// The posting lists whose union contains the series that satisfy one predicate.
struct Conjunct {
    lists: Vec<PostingKey>,
    /// The keys of which a series may have several.
    keys: Vec<u32>,
}

/// Records any data loss that `error` reveals, and converts it.
pub(in crate::scan) fn read_error(segment: Option<&OpenSegment>, error: SegmentError) -> ScanError {
    let segment = segment.expect("only segments are read from files");
    in_segment(segment)(segment.check_loss(Err::<(), _>(error)).expect_err("it is an error"))
}

impl<'a> SeriesIndex<'a> {
    pub(super) fn dictionary(&self) -> &'a Dictionary {
        self.reader.dictionary()
    }

    #[inline]
    pub(super) fn series(&mut self, entry: u32) -> Result<SeriesView<'_>, ScanError> {
        self.reader.series(entry).map_err(|error| read_error(self.segment, error))
    }

    pub(super) fn error(&self, error: SegmentError) -> ScanError {
        read_error(self.segment, error)
    }

    pub(super) fn union(
        &mut self,
        keys: impl Iterator<Item = PostingKey>,
    ) -> Result<RoaringBitmap, ScanError> {
        let lists: Result<Vec<_>, _> = keys.map(|key| self.reader.postings(key)).collect();
        Ok(lists.map_err(|error| self.error(error))?.iter().map(|list| &**list).union())
    }

    /// Returns the series that have more than one attribute with one of `keys`, and possibly others with one.
    pub(super) fn with_several(&mut self, keys: &[u32]) -> Result<RoaringBitmap, ScanError> {
        let mut once = RoaringBitmap::new();
        let mut several = RoaringBitmap::new();
        let dictionary = self.dictionary();
        for key in keys.iter().map(|key| &dictionary.keys[*key as usize]) {
            if key.is_repeated || keys.len() > 1 {
                let with_key = self.union(key.terms.iter().copied().map(PostingKey::Term))?;
                several |= if key.is_repeated { with_key.clone() } else { &once & &with_key };
                once |= with_key;
            }
        }
        Ok(several)
    }

    /// Returns a superset of the entries that match `select`; `None` if the index rules out none.
    pub(super) fn candidates(
        &mut self,
        sources: &Sources<'_>,
        select: &mut dyn SelectSeries,
    ) -> Result<Option<RoaringBitmap>, ScanError> {
        let profile = sources.budget.profile();
        let _timer = profile.time(Phase::Prune);
        let dictionary = self.dictionary();
        let total = self.reader.len() as u64;

        // The selector becomes an intersection of conjuncts, each a union of posting lists.
        let metrics = dictionary
            .metrics_within(select.name_words())
            .filter(|(_, metric)| select.matches_metric(metric));
        let lists: Vec<_> = metrics.map(|(index, _)| PostingKey::Metric(index)).collect();
        let mut conjuncts = vec![Conjunct { lists, keys: Vec::new() }];
        if !conjuncts[0].lists.is_empty() {
            let scopes = (0..).zip(&dictionary.scopes).filter(|(_, scope)| select.matches_scope(scope));
            let lists = scopes.map(|(index, _)| PostingKey::Scope(index)).collect();
            conjuncts.push(Conjunct { lists, keys: Vec::new() });
            select.each_predicate(&mut |predicate| conjuncts.push(Conjunct::of(&self.reader, predicate)));
        }

        // Intersect the most selective conjuncts first. A superset suffices, so stop once reading the
        // postings would cost more than checking the remaining candidates.
        let count =
            |conjunct: &Conjunct| conjunct.lists.iter().map(|key| self.reader.posting_count(*key)).sum();
        let mut conjuncts: Vec<(u64, Conjunct)> = conjuncts.into_iter().map(|of| (count(&of), of)).collect();
        conjuncts.sort_by_key(|(count, _)| *count);
        let mut candidates: Option<RoaringBitmap> = None;
        for (count, Conjunct { lists, keys }) in conjuncts {
            let remaining = candidates.as_ref().map_or(total, RoaringBitmap::len);
            if count >= total
                || remaining == 0
                || count > remaining.saturating_mul(POSTINGS_PER_CANDIDATE_MAX)
            {
                break;
            }
            cancellation_point();
            let matching = self.union(lists.into_iter())? | self.with_several(&keys)?;
            candidates = Some(match candidates {
                Some(candidates) => candidates & matching,
                None => matching,
            });
        }

        if self.segment.is_some() {
            profile.add(Counter::Segments, 1);
            profile.add(
                Counter::SegmentsPruned,
                candidates.as_ref().is_some_and(RoaringBitmap::is_empty).into(),
            );
        }
        Ok(candidates)
    }
}

impl Conjunct {
    fn of(reader: &SeriesReader<'_>, predicate: SeriesPredicate<'_>) -> Self {
        let list = |(_, key): &LabelEntry| *key;
        match predicate {
            SeriesPredicate::Equal(label, value) => {
                let index = reader.label_index(label);
                Conjunct { lists: index.get(value).iter().map(list).collect(), keys: index.keys().to_vec() }
            }
            SeriesPredicate::Matches(label, test) => {
                let index = reader.label_index(label);
                let matching = index.values().filter(|entries| test(&entries[0].0));
                Conjunct { lists: matching.flatten().map(list).collect(), keys: index.keys().to_vec() }
            }
            SeriesPredicate::Resource(test) => {
                let matching =
                    (0..).zip(&reader.dictionary().resources).filter(|(_, resource)| test(resource));
                Conjunct {
                    lists: matching.map(|(index, _)| PostingKey::Resource(index)).collect(),
                    keys: Vec::new(),
                }
            }
        }
    }
}
