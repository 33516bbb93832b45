//! Collects the series of a metrics function from the storage nodes' replies, one slice of time after another.
//!
//! Invariant: after the stage that follows the function, the series do not depend on how the intervals were sliced.

use std::cmp::Ordering;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use oteld_columnar::scan::ScanBudget;
use oteld_env::cancellation_point;
use oteld_query_foundation::vectorized::{RankedSample, Ranking};
use oteld_query_foundation::{Limits, QueryError};

use super::ast::{Aggregation, MetricsFunction, SeriesStage};
use super::confidence::Estimator;
use super::metrics::{self, Exemplar, Group, Intervals, MetricsReply, Summary};
use super::series::{BOUNDS_BYTES, GroupAggregates, SAMPLE_BYTES, Series, check_size, check_totals};

/// An adaptive sample needs this many traces in the series and interval of an average span. Counts are then within about 20 %.
const CELL_TRACES_MIN: f64 = 100.0;

#[derive(Debug)]
pub(super) struct SeriesBuilder {
    query: Aggregation,
    /// The `topk` or `bottomk` that follows. Samples that it would remove are dropped early.
    ranking: Option<(End, usize)>,
    intervals: Intervals,
    /// By group and [ordinal](GroupAggregates::ordinals). Zeros are added at the end, when all groups are known.
    series: BTreeMap<(Group, i32), Series>,
    sample_count: usize,
    /// For `topk` of counts, the groups that are among the first `k` of some interval, with a zero in those intervals. Ties go
    /// to the earlier series, so only the zeros of the first `k` of all these groups can rank.
    first_groups: BTreeMap<Group, Series>,
    /// Set if the replies are of a sample.
    estimator: Option<Estimator>,
    sample_size: SampleSize,
}

/// Sums over the cells of a sample. Dividing by `spans` gives the figure for the cell of an average span.
#[derive(Clone, Copy, Debug, Default)]
struct SampleSize {
    spans: f64,
    weighted_traces: f64,
    weighted_spans_per_trace: f64,
}

impl SampleSize {
    fn add(&mut self, cell: &Summary) {
        let spans = cell.count as f64;
        let spans_per_trace = cell.moments.spans_per_trace(cell.count);
        self.spans += spans;
        self.weighted_traces += spans * spans / spans_per_trace;
        self.weighted_spans_per_trace += spans * spans_per_trace;
    }

    fn spans_per_trace(self) -> f64 {
        (self.weighted_spans_per_trace / self.spans.max(1.0)).max(1.0)
    }
}

/// A series of one operand of a metrics query, before zeros are added and operators are applied. Each of its samples depends
/// only on the spans of its own interval.
#[derive(Clone, Debug, PartialEq)]
pub struct OperandSeries {
    pub(super) operand: usize,
    group: Group,
    /// `None` if the series only marks one of the first groups.
    ordinal: Option<i32>,
    pub series: Series,
}

impl OperandSeries {
    /// Orders series by their identity, which is the same for any intervals.
    pub fn compare_keys(&self, other: &Self) -> Ordering {
        (self.operand, &self.group, self.ordinal).cmp(&(other.operand, &other.group, other.ordinal))
    }

    /// Returns a series with the same identity and labels, but other contents.
    #[must_use]
    pub fn with_samples(&self, samples: BTreeMap<u64, f64>, exemplars: Vec<(u64, Exemplar)>) -> Self {
        let series = Series { exemplars, ..Series::new(self.series.labels.clone(), samples) };
        OperandSeries { group: self.group.clone(), series, ..*self }
    }

    /// Estimates the memory size in bytes.
    pub fn bytes(&self) -> usize {
        group_bytes(&self.group) + self.series.bytes() + size_of_val(&self.series.exemplars[..])
    }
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
    pub(super) fn new(
        query: Aggregation,
        next_stage: Option<&SeriesStage>,
        intervals: Intervals,
        estimator: Option<Estimator>,
    ) -> Self {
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
        let (series, first_groups, sample_size) = Default::default();
        SeriesBuilder {
            query,
            ranking,
            intervals,
            series,
            sample_count: 0,
            first_groups,
            estimator,
            sample_size,
        }
    }

    /// Returns the traces of the sample, relative to those that a useful estimate needs.
    pub(super) fn adequacy(&self) -> f64 {
        self.sample_size.weighted_traces / self.sample_size.spans.max(1.0) / CELL_TRACES_MIN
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
            if self.estimator.is_some() {
                merged.by_interval.iter().for_each(|(_, cell)| self.sample_size.add(cell));
            }
            let aggregates = GroupAggregates::new(&self.query, &group, merged.by_interval, slice)
                .with_estimator(self.estimator);
            let ordinals = aggregates.ordinals();
            let mut building = budget.reservation();
            building.add(ordinals.len() * aggregates.series_bytes())?;
            let mut all = Vec::from_iter(ordinals.iter().map(|ordinal| aggregates.series(*ordinal)));
            aggregates.attach_exemplars(&mut all, budget)?;
            for (ordinal, series) in ordinals.into_iter().zip(all) {
                self.append((group.clone(), ordinal), series, budget)?;
            }
            self.check_limits(limits)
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
        let first_groups_max = if self.query.is_count() && end == End::Top { k } else { 0 };
        let mut groups_by_interval = vec![0; slice.count as usize];
        // The intervals in which a count of zero could still rank at the bottom.
        let mut open = Vec::from_iter((0..slice.count).filter(|_| !self.accepts_slices()));
        metrics::merge(replies, slice, |merged| {
            let by_interval = merged.by_interval;
            let mut zeros = BTreeMap::new();
            for (index, _) in by_interval {
                let groups = &mut groups_by_interval[*index as usize];
                zeros.extend((*groups < first_groups_max).then(|| (slice.end_unix_nano(*index), 0.0)));
                *groups += 1;
            }
            if !zeros.is_empty() {
                append(
                    &mut self.first_groups,
                    merged.group()?,
                    Series::new(Vec::new(), zeros),
                    group_bytes,
                    budget,
                )?;
            }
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
            self.check_limits(limits)
        })
    }

    /// Adds a series, or appends its samples to those of earlier slices.
    fn append(&mut self, key: (Group, i32), series: Series, budget: &ScanBudget) -> Result<(), QueryError> {
        self.sample_count += series.samples.len();
        append(&mut self.series, key, series, |(group, _)| group_bytes(group), budget)
    }

    /// Returns the series that were added, as those of the operand with the index `operand`.
    pub(super) fn into_operand_series(self, operand: usize) -> impl Iterator<Item = OperandSeries> {
        let of_spans =
            self.series.into_iter().map(|((group, ordinal), series)| (group, Some(ordinal), series));
        let all = of_spans.chain(self.first_groups.into_iter().map(|(group, series)| (group, None, series)));
        all.map(move |(group, ordinal, series)| OperandSeries { operand, group, ordinal, series })
    }

    /// Adds a result of [`Self::into_operand_series`], instead of replies. Fails if a limit is exceeded.
    pub(super) fn add_operand_series(
        &mut self,
        OperandSeries { group, ordinal, series, .. }: OperandSeries,
        limits: &Limits,
    ) -> Result<(), QueryError> {
        let Some(ordinal) = ordinal else {
            self.first_groups.insert(group, series);
            return Ok(());
        };
        self.sample_count += series.samples.len();
        self.series.insert((group, ordinal), series);
        self.check_limits(limits)
    }

    fn check_limits(&self, limits: &Limits) -> Result<(), QueryError> {
        if self.query.is_count() && !self.is_ranked() {
            // Leaves omit empty intervals, so they cannot check the size of the result.
            return check_size(self.series.len(), self.intervals, limits);
        }
        check_totals(self.series.len(), self.sample_count, limits)
    }

    /// Returns the series in the order of their groups. Fails if the series, sample or memory limit is exceeded.
    pub(super) fn finish(mut self, limits: &Limits, budget: &ScanBudget) -> Result<Vec<Series>, QueryError> {
        let k = self.ranking.map_or(0, |(_, k)| k);
        let mut first_groups =
            BTreeSet::from_iter(std::mem::take(&mut self.first_groups).into_keys().take(k));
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
        let bounds_of_zero = GroupAggregates::new(&self.query, &[], &[], self.intervals)
            .with_estimator(self.estimator)
            .bounds_of_zero(self.sample_size.spans_per_trace());
        for ((group, _), series) in &mut self.series {
            if has_all_zeros || first_groups.contains(group) {
                cancellation_point();
                budget.reserve((self.intervals.count as usize - series.samples.len()) * SAMPLE_BYTES)?;
                let times = (0..self.intervals.count).map(|index| self.intervals.end_unix_nano(index));
                let sample = |time| (time, series.samples.get(&time).copied().unwrap_or(0.0));
                series.samples = times.clone().map(sample).collect();
                if let Some(of_zero) = bounds_of_zero {
                    budget.reserve((self.intervals.count as usize - series.bounds.len()) * BOUNDS_BYTES)?;
                    let bounds = |time| (time, series.bounds.get(&time).copied().unwrap_or(of_zero));
                    series.bounds = times.map(bounds).collect();
                }
            }
        }
        // The list is allocated before the map is freed.
        let mut list_memory = budget.reservation();
        list_memory.add(self.series.len() * size_of::<Series>())?;
        Ok(self.series.into_values().collect())
    }
}

/// Adds a series to `all`, or appends its samples to those of the one with the same key.
fn append<K: Ord>(
    all: &mut BTreeMap<K, Series>,
    key: K,
    mut series: Series,
    key_bytes: impl Fn(&K) -> usize,
    budget: &ScanBudget,
) -> Result<(), QueryError> {
    match all.entry(key) {
        Entry::Vacant(vacant) => {
            budget.reserve(key_bytes(vacant.key()) + series.bytes())?;
            vacant.insert(series);
        }
        Entry::Occupied(earlier) => {
            budget.reserve(SAMPLE_BYTES * series.samples.len() + BOUNDS_BYTES * series.bounds.len())?;
            let earlier = earlier.into_mut();
            // Unlike insertion, this leaves the nodes full.
            earlier.samples.append(&mut series.samples);
            earlier.bounds.append(&mut series.bounds);
            earlier.exemplars.extend(series.exemplars);
        }
    }
    Ok(())
}

/// Estimates the memory size of a group in a map.
fn group_bytes(group: &Group) -> usize {
    let text: usize = group.iter().flatten().map(|(_, text)| text.len()).sum();
    2 * size_of::<Group>() + size_of_val(&group[..]) + text
}
