//! Partial aggregates: the state of an aggregation to which series, and other partial aggregates, can be added.
//! Memory use follows the number of groups and steps. Only `quantile` holds every sample, in 8 bytes.

use std::collections::BTreeMap;
use std::iter::repeat;

use foldhash::HashMap;
use oteld_columnar::scan::{MemoryReservation, ScanBudget};
use oteld_env::cancellation_point;
use oteld_query_foundation::labels::cancellable_cmp;
use oteld_query_foundation::{QueryError, QueryErrorKind};
use serde::{Deserialize, Serialize};

use super::super::ast::{Aggregation, Grouping};
use super::super::labels::{LabelView, Labels, METADATA_LABELS, METRIC_NAME};
use super::super::push_down::PushedDown;
use super::super::{STALE, is_stale};
use super::aggregate::{GROUP_BYTES, checked_sum, rank, select_k, value_label};
use super::histogram_sum::{HistogramSum, Term};
use super::samples::Samples;
use super::{Annotations, Column, Finding, Findings, Position, Sample, Timeline, cell};

/// Separates the parts of a group key. It does not occur in UTF-8.
const SEPARATOR: u8 = 0xff;

/// The state of one aggregation group.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Group {
    labels: Labels,
    /// One [`cell`] per step.
    cells: Vec<f64>,
    /// For `sum` and `avg`, the sum and the number of the native histograms at each step. Empty if there are none.
    histograms: Vec<Option<HistogramSum>>,
    /// In a reply, the compensation of each sum in `histograms`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    compensations: Vec<f64>,
    /// The input of `quantile` at each step.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    samples: Vec<Samples>,
    /// The candidates of `topk` and `bottomk`.
    members: Vec<Column>,
    /// The number of members after the last pruning, and the k-th value at each step that had k values then.
    #[serde(skip)]
    pruned: (usize, Vec<f64>),
}

impl Group {
    /// Estimates the memory size, including the group's entry in an index.
    pub(crate) fn bytes(&self) -> usize {
        let histograms = self.histograms.iter().flatten().map(HistogramSum::bytes);
        let key: usize = self.labels.iter().map(|(name, value)| name.len() + value.len()).sum();
        (2 * size_of::<Self>() + key + self.labels.bytes())
            + (size_of_val(&self.cells[..])
                + size_of_val(&self.histograms[..])
                + size_of_val(&self.pruned.1[..]))
            + self.samples.iter().map(Samples::bytes).sum::<usize>()
            + histograms.chain(self.members.iter().map(member_bytes)).sum::<usize>()
    }

    /// Adds histograms at one of `steps` steps. Returns the growth in bytes.
    fn add_histograms(
        &mut self,
        (step, steps): (usize, usize),
        more: Term<'_>,
        op: Aggregation,
        findings: &mut Findings,
    ) -> usize {
        let before = size_of_val(&self.histograms[..]);
        self.histograms.resize(steps, None);
        let slots = size_of_val(&self.histograms[..]) - before;
        let Some(sum) = &mut self.histograms[step] else {
            return slots + self.histograms[step].insert(HistogramSum::new(more)).bytes();
        };
        let before = sum.bytes();
        sum.add(more, op == Aggregation::Avg, findings);
        sum.bytes().saturating_sub(before)
    }
}

fn member_bytes(member: &Column) -> usize {
    Column::float_bytes(member.values.len()) + member.labels.bytes()
}

/// Accumulates one aggregation.
pub(crate) struct Aggregator {
    op: Aggregation,
    grouping: Grouping,
    keeps_name: bool,
    /// Same as [`PushedDown::is_intermediate`].
    pub(crate) is_intermediate: bool,
    k: usize,
    /// The label by which `count_values`, which is run as `count`, groups in addition.
    value_label: Option<String>,
    timeline: Timeline,
    at: Position,
    groups: Vec<Group>,
    /// Maps the encoded grouping labels to an index into `groups`.
    indexes: HashMap<Box<[u8]>, usize>,
    /// The key of the current series. Reused, so that a series of a known group allocates nothing.
    key: Vec<u8>,
    /// The number of members in all groups, not counting candidates that were added since the last pruning.
    members: usize,
    /// The memory in use, and the memory charged so far. A charge is never released, so pruning frees memory
    /// only for reuse.
    bytes: usize,
    charged_bytes: usize,
    has_ignored_histogram: bool,
}

impl Aggregator {
    pub(crate) fn new(pushed: &PushedDown) -> Self {
        let keeps_name = pushed.keeps_name();
        let mut grouping = pushed.grouping.clone();
        match &mut grouping {
            _ if keeps_name => {}
            Grouping::By(names) => names.retain(|name| !METADATA_LABELS.contains(&name.as_str())),
            Grouping::Without(names) => names.extend(METADATA_LABELS.map(String::from)),
        }
        match (&mut grouping, &pushed.value_label) {
            (_, None) => {}
            (Grouping::By(names), Some(label)) => {
                names.extend((!names.contains(label)).then(|| label.clone()))
            }
            (Grouping::Without(names), Some(label)) => names.retain(|name| name != label),
        }
        Aggregator {
            op: if pushed.value_label.is_some() { Aggregation::Count } else { pushed.op },
            value_label: pushed.value_label.clone(),
            grouping,
            keeps_name,
            is_intermediate: pushed.is_intermediate,
            k: pushed.k,
            timeline: pushed.timeline,
            at: pushed.positions.aggregation,
            groups: Vec::new(),
            indexes: HashMap::default(),
            key: Vec::new(),
            members: 0,
            bytes: 0,
            charged_bytes: 0,
            has_ignored_histogram: false,
        }
    }

    /// Returns the memory that this aggregator has charged, in bytes.
    pub(crate) fn charged_bytes(&self) -> usize {
        self.charged_bytes
    }

    /// Returns the number of series that count towards the series limit.
    pub(crate) fn series_count(&self) -> usize {
        self.groups.len().max(self.members)
    }

    pub(crate) fn steps(&self) -> usize {
        self.timeline.steps()
    }

    /// Adds a series with the given value at each step.
    pub(crate) fn add(
        &mut self,
        labels: &impl LabelView,
        values: &[Option<Sample>],
        notes: &mut Annotations,
        budget: &ScanBudget,
    ) -> Result<(), QueryError> {
        let op = self.op;
        let width = cell::width(self.op);
        let steps = values.len();
        let counts = matches!(op, Aggregation::Count | Aggregation::Group);
        let sums = matches!(op, Aggregation::Sum | Aggregation::Avg);
        let is_histogram = |value: &Option<Sample>| matches!(value, Some(Sample::Histogram(_)));
        if !counts && !sums && !self.has_ignored_histogram && values.iter().any(is_histogram) {
            self.has_ignored_histogram = true;
            notes.add(Finding::IgnoredInAggregation(op), "", self.at);
        }

        // A series that contributes no value must not create a group.
        if values.iter().all(|value| value.is_none() || (!counts && !sums && is_histogram(value))) {
            return Ok(());
        }
        if let Some(label) = self.value_label.clone() {
            return self.count_values(labels, &label, values, budget);
        }
        let index = self.group_of(labels);

        // Operators without a fixed-size state per step keep samples or member series instead.
        if op == Aggregation::Quantile {
            for (samples, value) in self.groups[index].samples.iter_mut().zip(values) {
                self.bytes += if let Some(Sample::Float(value)) = value { samples.push(*value) } else { 0 };
            }
            return self.charge(budget);
        }
        if width == 0 {
            self.add_member(index, labels, values);
            return self.charge(budget);
        }

        let group = &mut self.groups[index];
        let mut has_histograms = false;
        let float = |value: &Option<Sample>| match value.as_ref()? {
            Sample::Float(value) => Some(*value),
            Sample::Histogram(_) => {
                has_histograms = true;
                counts.then_some(1.0)
            }
        };
        cell::add_all(op, &mut group.cells, values.iter().map(float));
        if !(sums && has_histograms) {
            return self.charge(budget);
        }

        // Histograms are summed in a separate pass, which keeps the common float-only loop simple.
        let mut findings = Findings::default();
        for (step, value) in values.iter().enumerate() {
            let Some(Sample::Histogram(more)) = value else { continue };
            self.bytes += group.add_histograms((step, steps), Term::new(more, 1), op, &mut findings);
            // One histogram can be copied to every step, so charge before the next copy.
            budget.reserve(self.bytes.saturating_sub(self.charged_bytes))?;
            self.charged_bytes = self.charged_bytes.max(self.bytes);
        }
        notes.add_all(&findings, "", self.at);
        self.charge(budget)
    }

    /// Counts a series in the group of each of its values.
    fn count_values(
        &mut self,
        labels: &impl LabelView,
        label: &str,
        values: &[Option<Sample>],
        budget: &ScanBudget,
    ) -> Result<(), QueryError> {
        let mut labels = self.grouping.key(&labels.materialize());
        let is_same = |a: &Option<Sample>, b: &Option<Sample>| match (a, b) {
            (Some(Sample::Float(a)), Some(Sample::Float(b))) => a.to_bits() == b.to_bits(),
            _ => false,
        };
        let mut end = 0;
        for run in values.chunk_by(is_same) {
            cancellation_point();
            end += run.len();
            let Some(value) = &run[0] else { continue };
            labels.set(label, &value_label(value));
            let index = self.group_of(&labels);
            cell::add_all(self.op, &mut self.groups[index].cells[end - run.len()..end], repeat(Some(1.0)));
            self.charge(budget)?;
        }
        Ok(())
    }

    /// Returns the index of the group of a series, which it creates if necessary.
    #[inline]
    fn group_of(&mut self, labels: &impl LabelView) -> usize {
        self.find(labels).unwrap_or_else(|| {
            self.insert(Group {
                labels: self.grouping.key(&labels.materialize()),
                cells: vec![f64::from_bits(STALE); cell::width(self.op) * self.steps()],
                samples: vec![Samples::default(); self.sampled_steps()],
                ..Group::default()
            })
        })
    }

    /// Returns the length of [`Group::samples`].
    fn sampled_steps(&self) -> usize {
        if self.op == Aggregation::Quantile { self.steps() } else { 0 }
    }

    /// Returns the index of the group of a series, if the group exists. Leaves its key in `self.key`.
    fn find(&mut self, labels: &impl LabelView) -> Option<usize> {
        let key = &mut self.key;
        key.clear();
        let mut push = |text: &str| {
            key.extend_from_slice(text.as_bytes());
            key.push(SEPARATOR);
        };
        match &self.grouping {
            Grouping::By(names) => names.iter().for_each(|name| labels.with(name, &mut push)),
            Grouping::Without(names) => labels.each(|name, value| {
                if name != METRIC_NAME && !names.iter().any(|dropped| dropped == name) {
                    push(name);
                    push(value);
                }
            }),
        }
        self.indexes.get(&self.key[..]).copied()
    }

    /// Inserts the group that [`Self::find`] did not find, and returns its index.
    fn insert(&mut self, group: Group) -> usize {
        self.bytes += group.bytes();
        self.indexes.insert(self.key[..].into(), self.groups.len());
        self.groups.push(group);
        self.groups.len() - 1
    }

    #[inline]
    fn charge(&mut self, budget: &ScanBudget) -> Result<(), QueryError> {
        if self.bytes > self.charged_bytes {
            budget.reserve(self.bytes - self.charged_bytes)?;
            self.charged_bytes = self.bytes;
        }
        Ok(())
    }

    /// Adds a series to the members of a group, unless `k` other series rank before it at every step.
    fn add_member(&mut self, index: usize, labels: &impl LabelView, values: &[Option<Sample>]) {
        let floats = values.iter().map(|value| match value {
            Some(Sample::Float(value)) => Some(*value),
            _ => None,
        });
        let group = &mut self.groups[index];
        let may_rank = |(step, value): (usize, Option<f64>)| {
            let kth = group.pruned.1.get(step).filter(|kth| !is_stale(**kth));
            value.is_some_and(|value| kth.is_none_or(|kth| rank(self.op, value, *kth).is_le()))
        };
        if !floats.clone().enumerate().any(may_rank) {
            return;
        }
        let mut member_labels = labels.materialize();
        if !self.keeps_name {
            METADATA_LABELS.iter().for_each(|name| member_labels.set(name, ""));
        }
        let member = Column::floats(member_labels, floats.collect());
        self.bytes += member_bytes(&member);
        group.members.push(member);
        if group.members.len() > 2 * group.pruned.0.max(self.k) {
            self.prune_group(index);
        }
    }

    /// Drops the candidates of `topk` or `bottomk` that cannot be in the result.
    pub(crate) fn prune(&mut self) {
        (0..self.groups.len()).for_each(|index| self.prune_group(index));
    }

    fn prune_group(&mut self, index: usize) {
        if !matches!(self.op, Aggregation::Topk | Aggregation::Bottomk) {
            return;
        }
        let group = &mut self.groups[index];
        let steps = self.timeline.steps();
        self.bytes -= group.bytes();
        group.members = select_k(
            self.op,
            std::mem::take(&mut group.members),
            &vec![self.k as f64; steps],
            &self.timeline,
        );
        let kth = |step: usize| {
            let values = group.members.iter().filter_map(|member| member.values[step]);
            let is_full = values.clone().count() == self.k;
            values.max_by(|a, b| rank(self.op, *a, *b)).filter(|_| is_full).unwrap_or(f64::from_bits(STALE))
        };
        self.members = self.members - group.pruned.0 + group.members.len();
        group.pruned = (group.members.len(), (0..steps).map(kth).collect());
        self.bytes += group.bytes();
    }

    pub(crate) fn into_groups(mut self) -> Vec<Group> {
        self.prune();
        for group in &mut self.groups {
            group.compensations = group.histograms.iter().flatten().map(|sum| sum.compensation).collect();
        }
        self.groups
    }

    /// Adds the groups of another aggregator, which the caller has already charged.
    pub(crate) fn merge(&mut self, groups: Vec<Group>, notes: &mut Annotations) -> Result<(), QueryError> {
        let op = self.op;
        let width = cell::width(self.op);
        let steps = self.steps();
        let mut findings = Findings::default();
        for mut more in groups {
            cancellation_point();

            // The group may come from another node, so validate its shape before indexing into it.
            let is_valid = more.cells.len() == width * steps
                && more.samples.len() == self.sampled_steps()
                && [0, steps].contains(&more.histograms.len())
                && more
                    .members
                    .iter()
                    .all(|member| member.values.len() == steps && member.histograms.is_empty());
            if !is_valid {
                let message = "PromQL query failed: a storage node returned a malformed partial aggregate";
                return Err(QueryError::new(QueryErrorKind::Internal, message));
            }

            more.pruned = Default::default();
            let sums = more.histograms.iter_mut().flatten().zip(std::mem::take(&mut more.compensations));
            sums.for_each(|(sum, compensation)| sum.compensation = compensation);

            // A new group is moved in, together with the charge that the caller made for it.
            let Some(index) = self.find(&more.labels) else {
                self.charged_bytes += more.bytes();
                self.insert(more);
                continue;
            };

            let group = &mut self.groups[index];
            if width > 0 {
                let pairs = group.cells.chunks_exact_mut(width).zip(more.cells.chunks_exact(width));
                pairs.for_each(|(cell, other)| cell::merge(op, cell, other));
            }
            // The growth replaces memory of `more`.
            let mut growth = more.members.iter().map(member_bytes).sum::<usize>();
            group.members.append(&mut more.members);
            growth +=
                group.samples.iter_mut().zip(more.samples).map(|(all, more)| all.append(more)).sum::<usize>();
            for (step, histograms) in more.histograms.into_iter().enumerate() {
                growth += histograms
                    .map_or(0, |sum| group.add_histograms((step, steps), sum.as_term(), op, &mut findings));
            }
            self.bytes += growth;
            self.charged_bytes += growth;
        }
        notes.add_all(&findings, "", self.at);
        Ok(())
    }

    /// Returns the result, sorted by labels; `None` if the aggregation must be computed from [`Self::members`].
    pub(super) fn result(
        &self,
        notes: &mut Annotations,
        memory: &mut MemoryReservation<'_>,
    ) -> Result<Option<Vec<Column>>, QueryError> {
        let width = cell::width(self.op);
        if width == 0 {
            return Ok(None);
        }
        let mut columns = Vec::with_capacity(self.groups.len());
        let mut findings = Findings::default();
        for group in &self.groups {
            let value = |(step, cell): (usize, &[f64])| {
                let float = cell::result(self.op, cell);
                let Some(Some(sum)) = group.histograms.get(step) else {
                    return float.map(Sample::Float);
                };
                checked_sum(sum.clone().finish(self.op == Aggregation::Avg), float.is_some(), &mut findings)
            };
            let values = group.cells.chunks_exact(width).enumerate().map(value);
            columns.push(Column::of(group.labels.clone(), values, memory)?);
        }
        notes.add_all(&findings, "", self.at);
        columns.sort_unstable_by(|a, b| cancellable_cmp(&a.labels, &b.labels));
        Ok(Some(columns))
    }

    /// Returns the result of `quantile`, sorted by labels, given its parameter at each step.
    pub(super) fn quantiles(
        &self,
        parameters: &[f64],
        memory: &mut MemoryReservation<'_>,
    ) -> Result<Vec<Column>, QueryError> {
        let mut columns = Vec::with_capacity(self.groups.len());
        for Group { labels, samples, .. } in &self.groups {
            let copy_bytes = samples.iter().map(Samples::bytes).max().unwrap_or(0);
            memory.add(copy_bytes)?;
            let values =
                samples.iter().zip(parameters).map(|(samples, q)| samples.quantile(*q).map(Sample::Float));
            columns.push(Column::of(labels.clone(), values, memory)?);
            memory.release(copy_bytes);
        }
        columns.sort_unstable_by(|a, b| cancellable_cmp(&a.labels, &b.labels));
        Ok(columns)
    }

    /// Returns a copy of the members of each group.
    pub(super) fn members(
        &self,
        memory: &mut MemoryReservation<'_>,
    ) -> Result<BTreeMap<Labels, Vec<Column>>, QueryError> {
        let copy = |group: &Group| {
            let members = group.members.iter().map(Column::bytes).sum::<usize>();
            memory.add(GROUP_BYTES + group.labels.shallow_bytes() + members)?;
            Ok((group.labels.clone(), group.members.clone()))
        };
        self.groups.iter().map(copy).collect()
    }
}
