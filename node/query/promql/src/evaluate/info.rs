//! `info()`: adds resource attributes to series without an explicit join.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use itertools::Itertools;
use oteld_columnar::model::TENANT_LABEL;
use oteld_env::cancellation_point;
use oteld_query_foundation::QueryError;

use super::super::ast::{InfoLabels, Node, Shift};
use super::super::labels::{Labels, METRIC_NAME, Matchers};
use super::super::merge::Series;
use super::super::model::stream_label::STREAM_LABEL;
use super::super::translate::{INSTANCE, JOB, TARGET_LABELS};
use super::{Column, Evaluator, Timeline, merge_duplicates};

/// The labels that identify the resource of a series whose other labels an operator has changed.
const PROCESS_LABELS: [&str; 4] = [JOB, INSTANCE, STREAM_LABEL, TENANT_LABEL];

/// An info series, with the time of its latest sample as the value of each step.
struct Info {
    times: Column,
    /// Whether it is the `target_info` of a resource, and not a stored series.
    is_synthesized: bool,
    /// Whether it satisfies the call's matchers. The others only prevent that an older resource is used instead.
    is_wanted: bool,
}

impl<'a> Evaluator<'a> {
    /// At each step, adds to each series the labels of the info series with the same `job` and `instance`. If several
    /// resources have these, a series gets the attributes of its own. Existing labels are kept. A series without a matching
    /// info series is unchanged, or dropped if info labels are required.
    pub(super) fn info(
        &mut self,
        expr: &Node,
        (selector, shift): (usize, Shift),
        wanted: &InfoLabels,
        when: &Timeline,
    ) -> Result<Vec<Column>, QueryError> {
        let base = self.vector(expr, when)?;
        let infos = self.infos(selector, shift, wanted, when)?;
        let identity = |labels: &Labels| labels.only(&TARGET_LABELS);
        let mut by_target = infos.iter().into_group_map_by(|info| identity(&info.times.labels));
        // A series with neither `job` nor `instance` identifies no target.
        by_target.retain(|target, _| [JOB, INSTANCE].iter().any(|name| !target.get(name).is_empty()));
        let has_choice = by_target.values().any(|infos| infos.len() > 1);
        let sources = if has_choice { self.sources_by_labels()? } else { HashMap::new() };
        let info_metrics = Matchers::new(&wanted.metrics)?;
        let memory = &mut self.reservation;
        let mut enriched = Vec::new();

        for column in base {
            // Info series are not themselves enriched.
            if info_metrics.matches_name(column.labels.get(METRIC_NAME)) {
                enriched.push(column);
                continue;
            }

            let target = by_target.get(&identity(&column.labels)).map_or(&[][..], Vec::as_slice);
            let own =
                sources.get(&column.labels).or_else(|| sources.get(&column.labels.only(&PROCESS_LABELS)));
            let target = without_other_resources(target, own.map_or(&[], Vec::as_slice));
            let agrees = Vec::from_iter(target.iter().map(|info| agree(&column.labels, &info.times.labels)));
            // A series splits into several when its resource attributes change.
            let mut slots: HashMap<Vec<usize>, usize> = HashMap::new();
            let mut key_bytes = 0;
            for step in 0..when.steps() {
                cancellation_point();
                let Some(sample) = column.at(step) else { continue };
                let current = current_infos(&target, &agrees, step)?;
                if current.is_empty() && wanted.required {
                    continue;
                }
                let slot = match slots.entry(current) {
                    Entry::Occupied(slot) => *slot.get(),
                    Entry::Vacant(slot) => {
                        key_bytes += size_of_val(&slot.key()[..]);
                        memory.add(size_of_val(&slot.key()[..]))?;
                        let infos = slot.key().iter().map(|info| &target[*info].times.labels);
                        let labels = enrich(&column.labels, infos, wanted)?;
                        enriched.push(Column::empty(labels, when.steps(), memory)?);
                        *slot.insert(enriched.len() - 1)
                    }
                };
                enriched[slot].insert(step, sample, memory)?;
            }
            memory.release(key_bytes + Column::float_bytes(when.steps()));
        }
        merge_duplicates(enriched)
    }

    /// Evaluates the selector of the info series. The result is sorted by name, and then by labels.
    fn infos(
        &mut self,
        selector: usize,
        shift: Shift,
        wanted: &InfoLabels,
        when: &Timeline,
    ) -> Result<Vec<Info>, QueryError> {
        let selected = &self.selected[selector];
        if let Some(Series { labels, .. }) =
            selected.iter().find(|info| info.histograms.iter().any(Option::is_some))
        {
            return Err(QueryError::bad(format!(
                "this should be an info metric, with float samples: {labels}"
            )));
        }
        let matchers = Matchers::new(&wanted.data)?;
        let info = |times: Column| {
            let found = selected.binary_search_by(|series| series.labels.cmp(&times.labels));
            let is_synthesized = found.is_ok_and(|index| selected[index].is_synthesized);
            Info {
                is_wanted: !is_synthesized || matchers.matches_either_name(&times.labels),
                is_synthesized,
                times,
            }
        };
        let mut infos = Vec::from_iter(self.timestamps(selector, shift, when)?.into_iter().map(info));
        infos.sort_by(|a, b| a.name().cmp(b.name()));
        Ok(infos)
    }

    /// Returns the resource and scope labels of the selected series, by their labels with and without the name, and by
    /// their [`PROCESS_LABELS`].
    fn sources_by_labels(&mut self) -> Result<HashMap<Labels, Vec<&'a Labels>>, QueryError> {
        let mut all: HashMap<Labels, Vec<&Labels>> = HashMap::new();
        for series in self.selected.iter().flatten().filter(|series| !series.sources.is_empty()) {
            for labels in
                [series.labels.clone(), series.labels.without_metadata(), series.labels.only(&PROCESS_LABELS)]
            {
                self.reservation.add(labels.shallow_bytes() + 2 * size_of::<(Labels, Vec<&Labels>)>())?;
                all.entry(labels).or_default().extend(series.sources.iter().map(|source| &**source));
            }
        }
        for sources in all.values_mut() {
            cancellation_point();
            sources.sort_unstable_by_key(|source| std::ptr::from_ref(*source));
            sources.dedup_by_key(|source| std::ptr::from_ref(*source));
        }
        Ok(all)
    }
}

impl Info {
    fn name(&self) -> &str {
        self.times.labels.get(METRIC_NAME)
    }

    /// Returns whether this `target_info` has only attributes of `source`.
    fn describes(&self, source: &Labels) -> bool {
        let mut labels =
            self.times.labels.iter().filter(|(name, _)| ![METRIC_NAME, JOB, INSTANCE].contains(name));
        self.is_synthesized && labels.all(|(name, value)| source.get(name) == value)
    }
}

/// Removes the `target_info` of all resources but `sources`, unless none of these has one.
fn without_other_resources<'a>(target: &[&'a Info], sources: &[&Labels]) -> Vec<&'a Info> {
    let mut is_own = vec![false; target.len()];
    for source in sources {
        cancellation_point();
        let describing = (0..target.len()).filter(|index| target[*index].describes(source));
        if let Some(index) = describing.max_by_key(|index| target[*index].times.labels.iter().count()) {
            is_own[index] = true;
        }
    }
    let has_own = is_own.contains(&true);
    let kept = target.iter().zip(is_own).filter(|(info, is_own)| *is_own || !has_own || !info.is_synthesized);
    kept.map(|(info, _)| *info).collect()
}

/// Returns the index of at most one series per info metric: the newest, among those that agree with the enriched series if
/// any does. `infos` are sorted by name.
fn current_infos(infos: &[&Info], agrees: &[bool], step: usize) -> Result<Vec<usize>, QueryError> {
    let present = Vec::from_iter(infos.iter().positions(|info| info.times.is_at(step)));
    // Resources may report at the same time. The last of them wins, as in a query for `target_info`.
    let preference = |info: usize| {
        (agrees[info], infos[info].times.values[step], infos[info].is_synthesized.then_some(info))
    };
    let preferred = |all: &[usize]| {
        let best = all
            .iter()
            .fold(all[0], |best, info| if preference(*info) > preference(best) { *info } else { best });
        match all.iter().find(|info| **info != best && preference(**info) == preference(best)) {
            None => Ok(best),
            Some(other) => Err(QueryError::bad(format!(
                "found duplicate series for info metric: existing {}, new {}",
                infos[best].times.labels, infos[*other].times.labels
            ))),
        }
    };
    let preferred = present.chunk_by(|a, b| infos[*a].name() == infos[*b].name()).map(preferred);
    preferred.filter_ok(|info| infos[*info].is_wanted).collect()
}

/// Returns whether the labels that both sets have are equal, apart from the metric name.
fn agree(labels: &Labels, info: &Labels) -> bool {
    info.iter().all(|(name, value)| name == METRIC_NAME || ["", value].contains(&labels.get(name)))
}

fn enrich<'a>(
    base: &Labels,
    infos: impl Iterator<Item = &'a Labels>,
    wanted: &InfoLabels,
) -> Result<Labels, QueryError> {
    let mut labels = base.clone();
    for info in infos {
        for (name, value) in
            info.iter().filter(|(name, _)| base.get(name).is_empty() && wanted.includes(name))
        {
            if !["", value].contains(&labels.get(name)) {
                return Err(QueryError::bad(format!("conflicting label: {name}")));
            }
            labels.copy_from(info, name);
        }
    }
    Ok(labels)
}
