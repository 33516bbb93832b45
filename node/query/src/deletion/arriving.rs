//! Evaluates deletions on rows that are about to be written. The result equals that of a store.

use std::collections::BTreeMap;
use std::ops::Range;

use oteld_columnar::model::Rows;
use oteld_columnar::model::tombstone::Deletion;
use oteld_promql::copies::CopySelection;
use oteld_query_foundation::QueryError;

use super::union;
use crate::selection::Selection;

/// Returns whether any of `deletions` selects each row. Each deletion applies only to its range of event times. Blocking.
///
/// # Errors
/// If a query is invalid, which that of a committed deletion is not.
pub fn select_rows(deletions: &[(&Deletion, Range<u64>)], rows: &Rows) -> Result<Vec<bool>, QueryError> {
    let mut by_range = BTreeMap::<(u64, u64), Vec<&Deletion>>::new();
    for (deletion, range) in deletions {
        by_range.entry((range.start, range.end)).or_default().push(deletion);
    }
    let mut is_selected = vec![false; rows.len()];
    for ((start, end), deletions) in by_range {
        let in_range = (0..rows.len()).filter(|row| (start..end).contains(&rows.event_time_unix_nano(*row)));
        let in_range = Vec::from_iter(in_range);
        if in_range.is_empty() {
            continue;
        }
        if let Rows::Metrics(rows) = rows {
            for copies in deletions.iter().filter_map(|deletion| CopySelection::of_deletion(deletion)) {
                for row in &in_range {
                    is_selected[*row] |= copies.selects(&rows[*row].series);
                }
            }
        }
        for selection in union(&deletions)? {
            for (row, is_match) in in_range.iter().zip(select(&selection, rows, &in_range)?) {
                is_selected[*row] |= is_match;
            }
        }
    }
    Ok(is_selected)
}

/// Returns whether a selection has each of the rows at `indices`.
fn select(selection: &Selection, rows: &Rows, indices: &[usize]) -> Result<Vec<bool>, QueryError> {
    match (selection, rows) {
        (Selection::Records(records), Rows::Logs(rows)) => {
            records.select(indices.iter().map(|row| &rows[*row]))
        }
        (Selection::Spans(spans), Rows::Traces(rows)) => {
            Ok(indices.iter().map(|row| spans.selects(&rows[*row])).collect())
        }
        (Selection::Series(series), Rows::Metrics(rows)) => {
            let mut is_selected = vec![false; indices.len()];
            series.each_selector(&mut |select| {
                for (row, is_selected) in indices.iter().zip(&mut is_selected) {
                    let series = &rows[*row].series;
                    *is_selected |= select.matches_metric(&series.metric) && select.matches(series);
                }
                Ok(())
            })?;
            Ok(is_selected)
        }
        _ => Ok(vec![false; indices.len()]),
    }
}
