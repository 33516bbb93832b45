//! Human-readable names of page columns.

use crate::attributes::Blocks;
use crate::model::Signal;

/// Display names of the columns of a metrics page, indexed by column id minus one.
const METRICS: [&str; 13] = [
    "series",
    "time",
    "start time",
    "flags",
    "value",
    "exemplar counts",
    "exemplars",
    "histogram count",
    "histogram sum",
    "histogram min",
    "histogram max",
    "histogram buckets",
    "histogram bounds",
];
const LOGS: [&str; 18] = [
    "stream",
    "request",
    "ordinal",
    "time",
    "observed time",
    "severity number",
    "severity text",
    "event name",
    "body",
    "attributes",
    "dropped attributes",
    "flags",
    "trace id",
    "span id",
    "body length",
    "record class",
    "arrival time",
    "observed time",
];
const SPANS: [&str; 22] = [
    "stream",
    "trace id",
    "span id",
    "parent span id",
    "trace state",
    "flags",
    "name",
    "kind",
    "start time",
    "duration",
    "attributes",
    "dropped attributes",
    "status message",
    "status code",
    "event counts",
    "dropped events",
    "link counts",
    "dropped links",
    "events",
    "links",
    "parent offset",
    "start second",
];

/// Returns the display name of a column, or `column <id>` for an unknown id.
pub fn column_name(signal: Signal, id: u32) -> String {
    if signal != Signal::Metrics && super::attribute_table::is_split_column(id) {
        return "attributes".to_owned();
    }
    if signal == Signal::Logs && super::bodies::is_body_column(id) {
        return "body".to_owned();
    }
    if Blocks::EVENT_ATTRIBUTES.contains(id) {
        return "events".to_owned();
    }
    let names: &[&str] = match signal {
        Signal::Metrics => &METRICS,
        Signal::Logs => &LOGS,
        Signal::Traces => &SPANS,
    };
    let name = (id as usize).checked_sub(1).and_then(|index| names.get(index));
    name.map_or_else(|| format!("column {id}"), |name| (*name).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::page::{logs, spans};

    #[test]
    fn names_are_those_of_the_ids() {
        assert_eq!(column_name(Signal::Logs, logs::BODY.id()), "body");
        assert_eq!(column_name(Signal::Logs, logs::TRACE_ID.id()), "trace id");
        assert_eq!(column_name(Signal::Traces, spans::STATUS_CODE.id()), "status code");
        assert_eq!(column_name(Signal::Traces, spans::ATTRIBUTES.id()), "attributes");
        assert_eq!(column_name(Signal::Metrics, 99), "column 99");
    }
}
