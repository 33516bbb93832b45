//! `info()`: adds resource attributes to series without an explicit join.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use itertools::Itertools;
use oteld_env::cancellation_point;

use super::super::ast::{InfoLabels, Node, Shift};
use super::super::labels::{Labels, METRIC_NAME, Matchers};
use super::super::translate::{INSTANCE, JOB};
use super::{Column, Evaluator, Timeline, merge_duplicates};
use crate::QueryError;

impl Evaluator<'_> {
    /// At each step, adds to each series the labels of the info series with the same `job` and `instance`. Existing
    /// labels are kept. A series without a matching info series is unchanged, or dropped if info labels are required.
    pub(super) fn info(
        &mut self,
        expr: &Node,
        (selector, shift): (usize, Shift),
        wanted: &InfoLabels,
        when: &Timeline,
    ) -> Result<Vec<Column>, QueryError> {
        if let Some(info) =
            self.selected[selector].iter().find(|info| info.histograms.iter().any(Option::is_some))
        {
            let labels = &info.labels;
            return Err(QueryError::bad(format!(
                "this should be an info metric, with float samples: {labels}"
            )));
        }

        // `current_infos` needs the info series sorted by name, with sample times as values.
        let base = self.vector(expr, when)?;
        let mut infos = self.timestamps(selector, shift, when)?;
        infos.sort_by(|a, b| name(a).cmp(name(b)));
        let identity = |column: &Column| column.labels.only(&[JOB, INSTANCE]);
        let mut by_target = infos.iter().into_group_map_by(|info| identity(info));
        // A series with neither `job` nor `instance` identifies no target.
        by_target.remove(&Labels::default());
        let info_metrics = Matchers::new(&wanted.metrics)?;
        let memory = &mut self.reservation;
        let mut enriched = Vec::new();

        for column in base {
            // Info series are not themselves enriched.
            if info_metrics.matches_name(name(&column)) {
                enriched.push(column);
                continue;
            }

            let target = by_target.get(&identity(&column)).map_or(&[][..], Vec::as_slice);
            let agrees: Vec<bool> = target.iter().map(|info| agree(&column.labels, &info.labels)).collect();
            // A series splits into several when its resource attributes change.
            let mut slots: HashMap<Vec<usize>, usize> = HashMap::new();
            let mut key_bytes = 0;
            for step in 0..when.steps() {
                cancellation_point();
                let Some(sample) = column.at(step) else { continue };
                let current = current_infos(target, &agrees, step)?;
                if current.is_empty() && wanted.required {
                    continue;
                }
                let slot = match slots.entry(current) {
                    Entry::Occupied(slot) => *slot.get(),
                    Entry::Vacant(slot) => {
                        key_bytes += size_of_val(&slot.key()[..]);
                        memory.add(size_of_val(&slot.key()[..]))?;
                        let infos = slot.key().iter().map(|info| &target[*info].labels);
                        enriched.push(Column::empty(
                            enrich(&column.labels, infos, wanted)?,
                            when.steps(),
                            memory,
                        )?);
                        *slot.insert(enriched.len() - 1)
                    }
                };
                enriched[slot].insert(step, sample, memory)?;
            }
            memory.release(key_bytes + Column::float_bytes(when.steps()));
        }
        merge_duplicates(enriched)
    }
}

fn name(column: &Column) -> &str {
    column.labels.get(METRIC_NAME)
}

/// Returns the index of one series per info metric: the newest, among those that agree with the enriched series if any
/// does. `infos` are sorted by name, and their values are the times of their samples.
fn current_infos(infos: &[&Column], agrees: &[bool], step: usize) -> Result<Vec<usize>, QueryError> {
    let present = Vec::from_iter(infos.iter().positions(|info| info.is_at(step)));
    let preference = |info: usize| (agrees[info], infos[info].values[step]);
    let preferred = |all: &[usize]| {
        let best = all
            .iter()
            .fold(all[0], |best, info| if preference(*info) > preference(best) { *info } else { best });
        match all.iter().find(|info| **info != best && preference(**info) == preference(best)) {
            None => Ok(best),
            Some(other) => Err(QueryError::bad(format!(
                "found duplicate series for info metric: existing {}, new {}",
                infos[best].labels, infos[*other].labels
            ))),
        }
    };
    present.chunk_by(|a, b| name(infos[*a]) == name(infos[*b])).map(preferred).collect()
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
