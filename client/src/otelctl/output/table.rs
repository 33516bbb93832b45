//! Builds tables and their cells.

use comfy_table::{CellAlignment, Table, presets};

use super::text::abbreviated;

const UNKNOWN: &str = "-";

/// Longer text is cut in tables. JSON output has all of it.
const CELL_CHARACTERS_MAX: usize = 100;

/// Returns an empty table. `numbers` are the indexes of its right-aligned columns.
pub(crate) fn table(header: &[&str], numbers: &[usize]) -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(header);
    for (number, column) in table.column_iter_mut().enumerate() {
        column.set_padding((0, 2));
        if numbers.contains(&number) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table
}

/// Shortens text from telemetry, and replaces the control characters with which it could disturb a terminal.
pub(crate) fn cell(text: &str) -> String {
    abbreviated(text, CELL_CHARACTERS_MAX)
}

pub(crate) fn or_unknown(value: Option<impl ToString>) -> String {
    value.map_or_else(|| UNKNOWN.to_owned(), |value| value.to_string())
}
