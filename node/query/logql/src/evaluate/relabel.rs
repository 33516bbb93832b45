//! `label_replace`: sets a label from regular expression captures of another label.

use std::collections::BTreeMap;

use oteld_columnar::scan::MemoryReservation;
use oteld_query_foundation::QueryError;
use oteld_query_foundation::label_value::expand;

use super::super::ast::LabelReplace;
use super::super::matcher;
use super::super::series_labels::SeriesLabels;
use super::Values;

/// Sets `rule.target` on every series whose source label matches the regular expression. As in Prometheus,
/// fails if two series end up with the same labels.
pub(super) fn label_replace(
    rule: &LabelReplace,
    series: BTreeMap<SeriesLabels, Values>,
    memory: &mut MemoryReservation<'_>,
) -> Result<BTreeMap<SeriesLabels, Values>, QueryError> {
    let regex = matcher::anchored(&rule.regex)?;
    let mut replaced = BTreeMap::new();
    for (mut labels, values) in series {
        let source = labels.get(&rule.source);
        if let Some(captures) = regex.captures(source) {
            let value = expand(&captures, &rule.replacement)?;
            memory.add(rule.target.len() + value.capacity())?;
            labels = labels.with([(rule.target.as_str(), value.as_str())]);
        }
        if replaced.insert(labels, values).is_some() {
            return Err(QueryError::bad("label_replace produced multiple series with the same labels"));
        }
    }
    Ok(replaced)
}
