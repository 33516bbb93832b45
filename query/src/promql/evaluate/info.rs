//! `info()`: adds resource attributes to series without an explicit join.

use std::collections::{HashMap, HashSet};

use super::super::ast::InfoLabels;
use super::super::labels::{Labels, METRIC_NAME};
use super::super::translate::{INSTANCE, JOB};
use super::{Column, Timeline, merge_duplicates};
use crate::QueryError;

/// At each step, adds to each series the labels of the info series with the same `job` and `instance`.
/// Existing labels are kept. A series without a matching info series is unchanged, or dropped if info labels
/// are required.
pub(super) fn enrich(
    base: Vec<Column>,
    infos: &[Column],
    wanted: &InfoLabels,
    when: &Timeline,
) -> Result<Vec<Column>, QueryError> {
    let identity = |labels: &Labels| labels.only(&[JOB, INSTANCE]);
    let mut by_target: HashMap<Labels, Vec<&Column>> = HashMap::new();
    for info in infos {
        by_target.entry(identity(&info.labels)).or_default().push(info);
    }
    let names: HashSet<&str> = infos.iter().map(|info| info.labels.get(METRIC_NAME)).collect();
    let is_info = |column: &Column| {
        let name = column.labels.get(METRIC_NAME);
        !name.is_empty() && names.contains(name)
    };
    let mut enriched = Vec::new();
    for column in base {
        if is_info(&column) {
            enriched.push(column);
            continue;
        }
        let target = by_target.get(&identity(&column.labels)).map_or(&[][..], Vec::as_slice);
        // A series splits into several when its resource attributes change.
        let mut slots: HashMap<Vec<usize>, usize> = HashMap::new();
        for step in (0..when.steps()).filter(|step| column.is_at(*step)) {
            let there: Vec<usize> = (0..target.len()).filter(|info| target[*info].is_at(step)).collect();
            if there.is_empty() && wanted.required {
                continue;
            }
            let slot = *slots.entry(there).or_insert_with_key(|there| {
                let mut labels = column.labels.clone();
                for (name, value) in there.iter().flat_map(|info| target[*info].labels.iter()) {
                    if labels.get(name).is_empty() && wanted.includes(name) {
                        labels.set(name, value);
                    }
                }
                enriched.push(Column::floats(labels, vec![None; when.steps()]));
                enriched.len() - 1
            });
            enriched[slot].set(step, column.at(step));
        }
    }
    merge_duplicates(enriched)
}
