//! Aggregations over the series of a vector.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use oteld_env::cancellation_point;
use oteld_query_foundation::QueryError;
use oteld_query_foundation::footprint::btree_bytes;
use oteld_query_foundation::labels::cancellable_cmp;
use xxhash_rust::xxh64::xxh64;

use super::super::ast::{Aggregation, Grouping, Node};
use super::super::labels::Labels;
use super::super::number::{format_float, format_sample, format_short};
use super::histogram_sum::{HistogramSum, Term};
use super::sort::is_sort;
use super::{
    Aggregator, Column, Evaluator, Finding, Findings, Position, Sample, Timeline, drop_empty, sum, text,
};

/// Size of an aggregation group's entries in vectors and maps, without its labels.
pub(super) const GROUP_BYTES: usize = 96;

impl Evaluator<'_> {
    /// Evaluates an aggregation. If it was pushed down, `pushed` replaces the input `expr`.
    pub(super) fn aggregate(
        &mut self,
        (op, grouping): (Aggregation, &Grouping),
        (expr, at): (&Node, Position),
        (param, param_at): (Option<&Node>, Position),
        pushed: Option<&Aggregator>,
        when: &Timeline,
    ) -> Result<Vec<Column>, QueryError> {
        // A pushed-down aggregation yields either its final result or the member series to aggregate here.
        self.has_computed_labels |= op == Aggregation::CountValues;
        let groups = match pushed {
            Some(pushed) if op == Aggregation::Quantile => {
                let params = param.map_or(Ok(Vec::new()), |param| self.scalar(param, when))?;
                self.warn_of_quantiles(&params, param_at);
                return Ok(drop_empty(pushed.quantiles(&params, &mut self.reservation)?));
            }
            Some(pushed) => match pushed.result(&mut self.notes, &mut self.reservation)? {
                Some(columns) => return Ok(drop_empty(columns)),
                None => pushed.members(&mut self.reservation)?,
            },
            None => self.groups(expr, grouping, when)?,
        };

        let params = match (op, param) {
            (Aggregation::CountValues, Some(label)) => return self.count_values(groups, text(label)?, when),
            (_, Some(param)) => self.scalar(param, when)?,
            (_, None) => Vec::new(),
        };
        match op {
            Aggregation::Limitk => {
                return limitk(
                    groups,
                    &params,
                    matches!(expr, Node::Call { function, .. } if is_sort(function)),
                );
            }
            Aggregation::LimitRatio => return self.limit_ratio(groups, &params, param_at),
            Aggregation::Quantile => self.warn_of_quantiles(&params, param_at),
            _ => {}
        }

        let only_floats =
            !matches!(op, Aggregation::Sum | Aggregation::Avg | Aggregation::Count | Aggregation::Group);
        if only_floats && groups.values().flatten().any(Column::has_histograms) {
            self.notes.add(Finding::IgnoredInAggregation(op), "", at);
        }
        if matches!(op, Aggregation::Topk | Aggregation::Bottomk) {
            check_k(&params)?;
            return Ok(groups.into_values().flat_map(|g| select_k(op, g, &params, when)).collect());
        }

        // The remaining operators reduce each group to one series, so its inputs can be released right away.
        let mut aggregated = Vec::with_capacity(groups.len());
        let mut members = Vec::new();
        let mut findings = Findings::default();
        for (labels, group) in groups {
            let step_value = |step: usize| {
                cancellation_point();
                members.clear();
                members.extend(group.iter().filter_map(|column| column.values[step]));
                let native = || group.iter().filter_map(|column| column.histogram(step));
                match op {
                    Aggregation::Sum | Aggregation::Avg if native().next().is_some() => {
                        let terms = native().map(|histogram| Term::new(histogram, 1));
                        let sum = HistogramSum::of(terms, op == Aggregation::Avg, &mut findings);
                        checked_sum(sum, !members.is_empty(), &mut findings)
                    }
                    Aggregation::Count | Aggregation::Group => {
                        // Only the number of members matters, so any float can stand in for a histogram.
                        members.extend(native().map(|histogram| histogram.count));
                        (!members.is_empty()).then(|| Sample::Float(reduce(op, &members, None)))
                    }
                    _ => (!members.is_empty())
                        .then(|| Sample::Float(reduce(op, &members, params.get(step).copied()))),
                }
            };
            aggregated.push(Column::of(labels, (0..when.steps()).map(step_value), &mut self.reservation)?);
            self.reservation.release(group.len() * Column::float_bytes(when.steps()));
        }
        self.notes.add_all(&findings, "", at);
        Ok(drop_empty(aggregated))
    }

    /// Evaluates an aggregation's input and groups its series.
    fn groups(
        &mut self,
        expr: &Node,
        grouping: &Grouping,
        when: &Timeline,
    ) -> Result<BTreeMap<Labels, Vec<Column>>, QueryError> {
        let mut groups: BTreeMap<Labels, Vec<Column>> = BTreeMap::new();
        for column in self.vector(expr, when)? {
            cancellation_point();
            match groups.entry(grouping.key(&column.labels)) {
                Entry::Occupied(group) => group.into_mut().push(column),
                Entry::Vacant(group) => {
                    self.reservation.add(GROUP_BYTES + group.key().shallow_bytes())?;
                    group.insert(vec![column]);
                }
            }
        }
        Ok(groups)
    }

    /// Implements `limit_ratio`. The hash of a series' labels maps it to a point in `[0, 1)`. A positive ratio keeps
    /// the start of that interval and a negative one its end, so `r` and `r - 1` are complements.
    fn limit_ratio(
        &mut self,
        groups: BTreeMap<Labels, Vec<Column>>,
        ratios: &[f64],
        at: Position,
    ) -> Result<Vec<Column>, QueryError> {
        if ratios.iter().any(|ratio| ratio.is_nan()) {
            return Err(QueryError::bad("Ratio value is NaN"));
        }
        let extremes = [f64::min, f64::max].map(|extreme| ratios.iter().copied().fold(0.0, extreme));
        for ratio in extremes.into_iter().filter(|ratio| ratio.abs() > 1.0) {
            let got = format_short(ratio);
            let cap = ratio.signum();
            self.notes
                .warn(&format!("ratio value should be between -1 and 1, got {got}, capping to {cap}"), at);
        }
        let mut columns: Vec<Column> = groups.into_values().flatten().collect();
        for column in &mut columns {
            cancellation_point();
            let point = (prometheus_hash(&column.labels) >> 11) as f64 / (1_u64 << 53) as f64;
            for (step, ratio) in ratios.iter().enumerate() {
                let is_kept = if *ratio < 0.0 { point >= 1.0 + ratio } else { point < *ratio };
                if !is_kept {
                    column.set(step, None);
                }
            }
        }
        Ok(drop_empty(columns))
    }

    /// Implements `count_values`: one series per distinct value in each group, with the value in `label`.
    /// Groups that differed only in that label are merged.
    fn count_values(
        &mut self,
        groups: BTreeMap<Labels, Vec<Column>>,
        label: &str,
        when: &Timeline,
    ) -> Result<Vec<Column>, QueryError> {
        if label.is_empty() {
            return Err(QueryError::bad("invalid label name \"\" in count_values"));
        }
        let mut counted: Vec<Column> = Vec::new();
        // Indexes into `counted`, by group and value.
        let mut slots: BTreeMap<Labels, BTreeMap<String, usize>> = BTreeMap::new();
        for (labels, group) in groups {
            self.reservation.add(btree_bytes::<String, usize>(1))?;
            let by_value = slots.entry(labels.without(&[label])).or_default();
            for column in group {
                for step in 0..when.steps() {
                    cancellation_point();
                    let Some(value) = column.at(step) else { continue };
                    let slot = match by_value.entry(value_label(&value)) {
                        Entry::Occupied(slot) => *slot.get(),
                        Entry::Vacant(slot) => {
                            let mut labels = labels.clone();
                            self.set_label(&mut labels, label, slot.key())?;
                            self.reservation.add(GROUP_BYTES + slot.key().capacity())?;
                            counted.push(Column::empty(labels, when.steps(), &mut self.reservation)?);
                            *slot.insert(counted.len() - 1)
                        }
                    };
                    *counted[slot].values[step].get_or_insert(0.0) += 1.0;
                }
            }
        }
        counted.sort_unstable_by(|a, b| cancellable_cmp(&a.labels, &b.labels));
        Ok(counted)
    }
}

/// Returns the label value under which `count_values` counts a sample.
pub(super) fn value_label(sample: &Sample) -> String {
    match sample {
        Sample::Float(value) => format_float(*value),
        Sample::Histogram(histogram) => histogram.to_string(),
    }
}

/// Rejects a `topk`, `bottomk` or `limitk` parameter that is NaN or overflows `i64`.
fn check_k(params: &[f64]) -> Result<(), QueryError> {
    const LARGEST: f64 = i64::MAX as f64;
    for k in params {
        if k.is_nan() {
            return Err(QueryError::bad("Parameter value is NaN"));
        }
        if *k >= LARGEST {
            return Err(QueryError::bad(format!("Scalar value {} overflows int64", format_sample(*k))));
        }
    }
    Ok(())
}

/// Implements `limitk`: keeps the first `k` series of each group at each step. Unless the query has sorted them, they
/// are ordered by labels, so that a step does not depend on the range of the query.
fn limitk(
    groups: BTreeMap<Labels, Vec<Column>>,
    k: &[f64],
    is_sorted: bool,
) -> Result<Vec<Column>, QueryError> {
    check_k(k)?;
    let limit = |mut group: Vec<Column>| {
        if !is_sorted {
            group.sort_unstable_by(|a, b| cancellable_cmp(&a.labels, &b.labels));
        }
        for (step, k) in k.iter().enumerate() {
            cancellation_point();
            let present = group.iter_mut().filter(|column| column.is_at(step));
            present.skip(*k as usize).for_each(|column| column.set(step, None));
        }
        drop_empty(group)
    };
    Ok(groups.into_values().flat_map(limit).collect())
}

/// Hashes labels as Prometheus 3.14 does (`model/labels/labels_stringlabels.go`), so that both sample the same series.
fn prometheus_hash(labels: &Labels) -> u64 {
    let mut bytes = Vec::new();
    for text in labels.iter().flat_map(|(name, value)| [name, value]) {
        match text.len() {
            short @ ..255 => bytes.push(short as u8),
            long => bytes.extend((((long as u32) << 8) | 255).to_le_bytes()),
        }
        bytes.extend_from_slice(text.as_bytes());
    }
    xxh64(&bytes, 0)
}

/// Returns the result of a group with histograms, given that of their [`HistogramSum`].
pub(super) fn checked_sum(sum: Option<Sample>, has_floats: bool, findings: &mut Findings) -> Option<Sample> {
    if has_floats {
        return findings.reject(Finding::MixedTypesInAggregation);
    }
    sum.or_else(|| findings.reject(Finding::MixedLayoutsInAggregation))
}

/// Aggregates a non-empty group of values into one value.
fn reduce(op: Aggregation, members: &[f64], param: Option<f64>) -> f64 {
    match op {
        Aggregation::Sum => sum::sum(members.iter().copied()),
        Aggregation::Avg => sum::mean(members),
        Aggregation::Min => members.iter().copied().fold(f64::NAN, sum::min),
        Aggregation::Max => members.iter().copied().fold(f64::NAN, sum::max),
        Aggregation::Count => members.len() as f64,
        Aggregation::Group => 1.0,
        Aggregation::Stddev => sum::variance(members).sqrt(),
        Aggregation::Stdvar => sum::variance(members),
        Aggregation::Quantile => sum::quantile(param.unwrap_or(f64::NAN), members.to_vec()),
        Aggregation::Topk
        | Aggregation::Bottomk
        | Aggregation::CountValues
        | Aggregation::Limitk
        | Aggregation::LimitRatio => {
            unreachable!("the caller handles aggregations with several results per group")
        }
    }
}

/// Orders two values for `topk` or `bottomk`: the better one first, and NaN last.
pub(super) fn rank(op: Aggregation, a: f64, b: f64) -> Ordering {
    let by_value = if op == Aggregation::Topk { b.partial_cmp(&a) } else { a.partial_cmp(&b) };
    a.is_nan().cmp(&b.is_nan()).then(by_value.unwrap_or(Ordering::Equal))
}

/// Keeps the `k` largest or smallest values of a group at each step. Labels break ties, so that storage nodes
/// and the front keep the same series. Instant query results are sorted by rank.
pub(super) fn select_k(op: Aggregation, mut group: Vec<Column>, k: &[f64], when: &Timeline) -> Vec<Column> {
    let order = |a: f64, b: f64| rank(op, a, b);
    group.sort_unstable_by(|a, b| cancellable_cmp(&a.labels, &b.labels));
    for column in &mut group {
        column.histograms = Vec::new();
    }
    for (step, k) in k.iter().enumerate() {
        cancellation_point();
        let mut present: Vec<(f64, usize)> = group
            .iter()
            .enumerate()
            .filter_map(|(index, column)| Some((column.values[step]?, index)))
            .collect();
        present.sort_by(|a, b| order(a.0, b.0));
        let kept = if *k < 1.0 { 0 } else { *k as usize };
        for (_, index) in present.iter().skip(kept) {
            group[*index].values[step] = None;
        }
    }
    let mut group = drop_empty(group);
    if when.steps() == 1 {
        group.sort_by(|a, b| order(a.values[0].unwrap_or(f64::NAN), b.values[0].unwrap_or(f64::NAN)));
    }
    group
}
