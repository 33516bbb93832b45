//! Collects the series of a metrics function from the storage nodes' replies, one slice of time after another.
//!
//! Invariant: after the stage that follows the function, the series do not depend on how the intervals were sliced.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use oteld_columnar::scan::ScanBudget;
use oteld_env::cancellation_point;
use oteld_query_foundation::vectorized::{RankedSample, Ranking};
use oteld_query_foundation::{Limits, QueryError};

use super::ast::{Aggregation, MetricsFunction, SeriesStage};
use super::metrics::{self, Group, Intervals, MetricsReply};
use super::series::{GroupAggregates, SAMPLE_BYTES, Series, check_size, check_totals};

#[derive(Debug)]
pub(super) struct SeriesBuilder {
    query: Aggregation,
    /// The `topk` or `bottomk` that follows. Samples that it would remove are dropped early.
    ranking: Option<(End, usize)>,
    intervals: Intervals,
    /// By group and [ordinal](GroupAggregates::ordinals). Zeros are added at the end, when all groups are known.
    series: BTreeMap<(Group, i32), Series>,
    sample_count: usize,
    /// For `topk` of counts, the first `k` groups. Ties go to the earlier series, so only their zeros can rank.
    first_groups: BTreeSet<Group>,
}

/// The end of a ranking that a stage keeps.
#[derive(Clone, Copy, Debug, PartialEq)]
enum End {
    Top,
    Bottom,
}

impl Aggregation {
    /// Returns whether the function has the value 0 in an interval without spans.
    fn is_count(&self) -> bool {
        matches!(self.function, MetricsFunction::Rate | MetricsFunction::Count | MetricsFunction::Histogram)
    }
}

impl SeriesBuilder {
    /// The caller must apply `next_stage` to the result.
    pub(super) fn new(query: Aggregation, next_stage: Option<&SeriesStage>, intervals: Intervals) -> Self {
        let has_several_series = match &query.function {
            MetricsFunction::Quantiles(quantiles) => quantiles.len() != 1,
            function => *function == MetricsFunction::Histogram,
        };
        let ranking = match next_stage {
            _ if has_several_series || query.by.is_empty() => None,
            Some(SeriesStage::Top(k)) => Some((End::Top, *k)),
            Some(SeriesStage::Bottom(k)) => Some((End::Bottom, *k)),
            Some(SeriesStage::Having { .. }) | None => None,
        };
        let (series, first_groups) = Default::default();
        SeriesBuilder { query, ranking, intervals, series, sample_count: 0, first_groups }
    }

    /// Returns whether only the series that rank are held.
    pub(super) fn is_ranked(&self) -> bool {
        self.ranking.is_some()
    }

    /// Returns false for `bottomk` of counts, in which the zeros of any group can rank. It needs all groups at once.
    pub(super) fn accepts_slices(&self) -> bool {
        !(self.query.is_count() && matches!(self.ranking, Some((End::Bottom, _))))
    }

    /// Adds the replies for `slice`, which must follow the earlier slices. The series stay charged to `budget`.
    ///
    /// # Errors
    /// Fails if a reply is malformed, or if the series, sample or memory limit is exceeded.
    pub(super) fn add(
        &mut self,
        replies: &[MetricsReply],
        slice: Intervals,
        limits: &Limits,
        budget: &ScanBudget,
    ) -> Result<(), QueryError> {
        if let Some(ranking) = self.ranking {
            return self.add_ranked(ranking, replies, slice, limits, budget);
        }
        metrics::merge(replies, slice, |merged| {
            let group = merged.group()?;
            let aggregates = GroupAggregates::new(&self.query, &group, merged.by_interval, slice);
            let ordinals = aggregates.ordinals();
            let mut building = budget.reservation();
            building.add(ordinals.len() * aggregates.series_bytes())?;
            let mut all = Vec::from_iter(ordinals.iter().map(|ordinal| aggregates.series(*ordinal)));
            aggregates.attach_exemplars(&mut all, budget)?;
            for (ordinal, series) in ordinals.into_iter().zip(all) {
                self.append((group.clone(), ordinal), series, budget)?;
            }
            if self.query.is_count() {
                // Leaves omit empty intervals, so they cannot check the size of the result.
                return check_size(self.series.len(), self.intervals, limits);
            }
            check_totals(self.series.len(), self.sample_count, limits)
        })
    }

    fn add_ranked(
        &mut self,
        (end, k): (End, usize),
        replies: &[MetricsReply],
        slice: Intervals,
        limits: &Limits,
        budget: &ScanBudget,
    ) -> Result<(), QueryError> {
        let mut ranking = Ranking::new(k, budget);
        let sign = if end == End::Top { -1.0 } else { 1.0 };
        let sample = |step, value: f64| RankedSample { step, value, rank: sign * value };
        let mut first_groups_left = if self.query.is_count() && end == End::Top { k } else { 0 };
        // The intervals in which a count of zero could still rank at the bottom.
        let mut open = Vec::from_iter((0..slice.count).filter(|_| !self.accepts_slices()));
        metrics::merge(replies, slice, |merged| {
            if first_groups_left > 0 {
                first_groups_left -= 1;
                self.offer_first_group(merged.group()?, k, budget)?;
            }
            let by_interval = merged.by_interval;
            let aggregates = GroupAggregates::new(&self.query, &[], by_interval, slice);
            open.retain(|index| ranking.admits(0, sample(*index, 0.0)));
            let zeros =
                open.iter().filter(|index| by_interval.binary_search_by_key(*index, |cell| cell.0).is_err());
            let values = by_interval.iter().map(|(index, summary)| sample(*index, aggregates.value(summary)));
            ranking.add(0, zeros.map(|index| sample(*index, 0.0)).chain(values), || {
                let group = merged.group()?;
                let histograms: usize = by_interval.iter().map(|(_, one)| one.buckets.bytes()).sum();
                let bytes = group_bytes(&group) + size_of_val(by_interval) + histograms;
                Ok::<_, QueryError>(((group, by_interval.to_vec()), bytes))
            })
        })?;
        ranking.try_for_each(|(group, by_interval), values| {
            let aggregates = GroupAggregates::new(&self.query, &group, &by_interval, slice);
            let values = values.into_iter().map(|(index, value)| (slice.end_unix_nano(index), value));
            let mut series = Series::new(aggregates.series_labels(), values.collect());
            aggregates.attach_exemplars(std::slice::from_mut(&mut series), budget)?;
            self.append((group, 0), series, budget)?;
            check_totals(self.series.len(), self.sample_count, limits)
        })
    }

    fn offer_first_group(&mut self, group: Group, k: usize, budget: &ScanBudget) -> Result<(), QueryError> {
        let bytes = group_bytes(&group);
        if !self.first_groups.insert(group) {
            return Ok(());
        }
        if self.first_groups.len() > k {
            self.first_groups.pop_last();
            return Ok(());
        }
        Ok(budget.reserve(bytes)?)
    }

    /// Adds a series, or appends its samples to those of earlier slices.
    fn append(
        &mut self,
        key: (Group, i32),
        mut series: Series,
        budget: &ScanBudget,
    ) -> Result<(), QueryError> {
        self.sample_count += series.samples.len();
        match self.series.entry(key) {
            Entry::Vacant(vacant) => {
                budget.reserve(group_bytes(&vacant.key().0) + series.bytes())?;
                vacant.insert(series);
            }
            Entry::Occupied(earlier) => {
                budget.reserve(SAMPLE_BYTES * series.samples.len())?;
                let earlier = earlier.into_mut();
                // Unlike insertion, this leaves the nodes full.
                earlier.samples.append(&mut series.samples);
                earlier.exemplars.extend(series.exemplars);
            }
        }
        Ok(())
    }

    /// Returns the series in the order of their groups. Fails if the series, sample or memory limit is exceeded.
    pub(super) fn finish(mut self, limits: &Limits, budget: &ScanBudget) -> Result<Vec<Series>, QueryError> {
        let mut first_groups = std::mem::take(&mut self.first_groups);
        // An ungrouped count of no spans is 0, so an error ratio is defined when there are no errors.
        if self.query.by.is_empty() && self.query.field.is_none() {
            first_groups.insert(Group::new());
        }
        check_size(first_groups.len(), self.intervals, limits)?;
        for group in &first_groups {
            let empty = GroupAggregates::new(&self.query, group, &[], self.intervals).series(0);
            self.append((group.clone(), 0), empty, budget)?;
        }
        let has_all_zeros = self.query.is_count() && !self.is_ranked();
        for ((group, _), series) in &mut self.series {
            if has_all_zeros || first_groups.contains(group) {
                cancellation_point();
                budget.reserve((self.intervals.count as usize - series.samples.len()) * SAMPLE_BYTES)?;
                let times = (0..self.intervals.count).map(|index| self.intervals.end_unix_nano(index));
                let sample = |time| (time, series.samples.get(&time).copied().unwrap_or(0.0));
                series.samples = times.map(sample).collect();
            }
        }
        // The list is allocated before the map is freed.
        let mut list_memory = budget.reservation();
        list_memory.add(self.series.len() * size_of::<Series>())?;
        Ok(self.series.into_values().collect())
    }
}

/// Estimates the memory size of a group in a map.
fn group_bytes(group: &Group) -> usize {
    let text: usize = group.iter().flatten().map(|(_, text)| text.len()).sum();
    2 * size_of::<Group>() + size_of_val(&group[..]) + text
}
