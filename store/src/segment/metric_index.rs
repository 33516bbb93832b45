//! Loads the series of a segment on demand, per metric. A segment can have 100,000 series, but most queries
//! need only one metric. Series that the query has already evaluated in another segment are recognized by id
//! and not decoded again.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use super::definitions::SeriesOwners;
use super::file::SegmentFile;
use super::open::SeriesVisitor;
use super::{SegmentError, interner};
use crate::column::Selection;
use crate::model::{Metric, Series, SeriesId};

#[derive(Debug)]
pub(super) struct MetricIndex {
    metrics: Vec<MetricEntry>,
    /// Total number of series in the segment.
    series_count: usize,
    /// The ids of all series in the segment, kept to save the first lookup a file read. That lookup copies
    /// the ids it needs and frees the rest.
    ids: Mutex<Option<Ids>>,
    /// The series loaded so far. Copy-on-write, so that readers do not hold the lock while iterating.
    series: Mutex<Arc<LoadedSeries>>,
    /// Held while loading from the file, so that a query's threads do not load the same series twice.
    load_lock: Mutex<()>,
}

/// The series loaded so far, each with its index in the segment's series dictionary, sorted by that index.
type LoadedSeries = Vec<(u32, Arc<Series>)>;

#[derive(Debug)]
struct MetricEntry {
    metric: Arc<Metric>,
    /// Positions of this metric's series in the segment's series dictionary, as sorted ranges.
    ranges: Vec<Range<u32>>,
    /// Ids of the metric's series, loaded on first use.
    ids: OnceLock<Ids>,
}

/// Series ids whose memory is charged to the segment cache until they are dropped.
#[derive(Debug)]
struct Ids(Box<[SeriesId]>);

impl Ids {
    fn new(ids: Box<[SeriesId]>) -> Self {
        interner::charge_memory(size_of_val(&*ids));
        Ids(ids)
    }
}

impl Drop for Ids {
    fn drop(&mut self) {
        interner::release_memory(size_of_val(&*self.0));
    }
}

impl MetricEntry {
    /// Returns this metric's series that lie within `named`, a sorted list of ranges in the segment's series
    /// dictionary. Yields (index range, series ids) pairs.
    fn intersect<'a>(
        &'a self,
        named: &'a [Range<usize>],
    ) -> impl Iterator<Item = (Range<u32>, &'a [SeriesId])> + use<'a> {
        let mut ids = &*self.ids.get().expect("series ids are loaded before use").0;
        self.ranges.iter().flat_map(move |names| {
            let of_run;
            (of_run, ids) = ids.split_at(names.len());
            let first = named.partition_point(|named| named.end <= names.start as usize);
            let within = named[first..].iter().take_while(|named| named.start < names.end as usize);
            within.map(|named| {
                let run = names.start.max(named.start as u32)..names.end.min(named.end as u32);
                let ids = &of_run[(run.start - names.start) as usize..(run.end - names.start) as usize];
                (run, ids)
            })
        })
    }
}

impl MetricIndex {
    /// Builds the per-metric series index of `file`. Returns `None` if series cannot be loaded on demand: the
    /// file lacks per-series row counts or has duplicate series ids.
    pub(super) fn of(file: &SegmentFile) -> Result<Option<Self>, SegmentError> {
        if !file.row_ends().are_known() {
            return Ok(None);
        }
        let SeriesOwners { mut metrics, of_metric, ids } = file.read_series_owners()?;
        let is_once =
            |group: &super::Group| ids[group.entries.clone()].windows(2).all(|pair| pair[0] != pair[1]);
        if !file.groups().iter().all(is_once) {
            return Ok(None);
        }
        let mut ranges: Vec<Vec<Range<u32>>> = vec![Vec::new(); metrics.len()];
        for (name, metric) in (0..).zip(&of_metric) {
            match ranges[*metric].last_mut() {
                Some(last) if last.end == name => last.end += 1,
                _ => ranges[*metric].push(name..name + 1),
            }
        }
        interner::intern_metrics(&mut metrics);
        let with_names = |(metric, ranges)| MetricEntry { metric, ranges, ids: OnceLock::new() };
        let metrics = metrics.into_iter().zip(ranges).map(with_names).collect();
        let ids = Mutex::new(Some(Ids::new(ids.into())));
        let (series, load_lock) = Default::default();
        Ok(Some(MetricIndex { metrics, series_count: of_metric.len(), ids, series, load_lock }))
    }

    /// Visits the series of the metrics that `filter` accepts, restricted to the sorted ranges `named` of the
    /// segment's series dictionary. Blocks on I/O if the series are not loaded.
    pub(super) fn each_series(
        &self,
        file: &SegmentFile,
        named: &[Range<usize>],
        filter: &mut impl SeriesVisitor,
    ) -> Result<(), SegmentError> {
        let taken: Vec<&MetricEntry> =
            self.metrics.iter().filter(|of| filter.matches_metric(&of.metric)).collect();
        if taken.is_empty() {
            *self.ids.lock() = None;
            return Ok(());
        }
        self.read_ids(file, &taken)?;
        let has_chosen = filter.has_cached();
        let mut unknown: Vec<u32> = Vec::new();
        for (names, ids) in taken.iter().flat_map(|of| of.intersect(named)) {
            if has_chosen {
                let series = names.zip(ids).filter(|(name, id)| !filter.visit_cached(*name as usize, **id));
                unknown.extend(series.map(|(name, _)| name));
            } else {
                unknown.extend(names);
            }
        }
        if unknown.is_empty() {
            return Ok(());
        }
        // Already sorted if only one metric matched.
        if !unknown.is_sorted() {
            unknown.sort_unstable();
        }
        let mut visit = |name: u32, series: &Arc<Series>| filter.visit(name as usize, series);
        let known = self.series.lock().clone();
        let missing = &unknown[visit_loaded(&known, &unknown, &mut visit)..];
        if !missing.is_empty() {
            visit_loaded(&*self.read_series(file, missing)?, missing, visit);
        }
        Ok(())
    }

    fn read_ids(&self, file: &SegmentFile, taken: &[&MetricEntry]) -> Result<(), SegmentError> {
        let is_known = || taken.iter().all(|of| of.ids.get().is_some());
        if is_known() {
            return Ok(());
        }
        let _reading = self.load_lock.lock();
        if is_known() {
            return Ok(());
        }
        let ids = self.ids.lock().take();
        let ids = match ids {
            Some(ids) => ids,
            None => Ids::new(file.read_series_owners()?.ids.into()),
        };
        for of in taken {
            let of_range = |names: &Range<u32>| &ids.0[names.start as usize..names.end as usize];
            of.ids.get_or_init(|| Ids::new(of.ranges.iter().flat_map(of_range).copied().collect()));
        }
        Ok(())
    }

    /// Ensures that the series at the sorted dictionary indices `names` are loaded. Returns all series loaded
    /// so far.
    fn read_series(&self, file: &SegmentFile, names: &[u32]) -> Result<Arc<LoadedSeries>, SegmentError> {
        let known = || {
            let known = self.series.lock().clone();
            (visit_loaded(&known, names, |_, _| ()) == names.len()).then_some(known)
        };
        if let Some(known) = known() {
            return Ok(known);
        }
        let _reading = self.load_lock.lock();
        if let Some(known) = known() {
            return Ok(known);
        }
        let known = self.series.lock().clone();
        let mut missing = names.to_vec();
        missing.retain(|name| known.binary_search_by_key(name, |(known, _)| *known).is_err());
        let ranges = missing.iter().map(|name| *name as usize..*name as usize + 1);
        let mut series = file.read_series(&Selection::of(self.series_count, ranges))?;
        interner::intern_series(&mut series);
        let mut all: LoadedSeries = known.iter().cloned().chain(missing.into_iter().zip(series)).collect();
        all.sort_unstable_by_key(|(name, _)| *name);
        let all = Arc::new(all);
        *self.series.lock() = all.clone();
        Ok(all)
    }

    pub(super) fn is_loading(&self) -> bool {
        self.load_lock.is_locked()
    }

    /// Estimates the index's memory usage in bytes, excluding series and series ids.
    pub(super) fn memory_bytes(&self) -> usize {
        self.metrics.iter().map(|of| 256 + size_of_val(&*of.ranges)).sum()
    }
}

/// Visits the series at the sorted indices `names`, stopping at the first one not loaded. Returns the number
/// visited.
fn visit_loaded(series: &LoadedSeries, names: &[u32], mut visit: impl FnMut(u32, &Arc<Series>)) -> usize {
    let mut series = series.iter();
    let found = names.iter().take_while(|name| {
        let next = series.find(|(known, _)| known >= *name).filter(|(known, _)| known == *name);
        next.inspect(|(name, series)| visit(*name, series)).is_some()
    });
    found.count()
}

impl Drop for MetricIndex {
    fn drop(&mut self) {
        let series = Arc::unwrap_or_clone(std::mem::take(self.series.get_mut()));
        let mut series: Vec<Arc<Series>> = series.into_iter().map(|(_, series)| series).collect();
        interner::release_series(&mut series);
        let mut metrics: Vec<Arc<Metric>> = self.metrics.drain(..).map(|of| of.metric).collect();
        interner::release_metrics(&mut metrics);
    }
}
