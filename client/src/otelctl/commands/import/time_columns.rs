//! Selects the columns of a table that have the time of its rows, and their zone.

use std::sync::LazyLock;

use regex::Regex;

use super::rows::Cells;
use super::timestamps::{self, TimestampParser};
use super::zones;

/// Parts of the name of a time column in order of preference, in the form of [`simplified`].
const TIME_NAMES: [&str; 5] = ["time", "zeit", "date", "datum", "created"];
const ZONE_NAMES: [&str; 6] = ["timezone", "tz", "zeitzone", "utcoffset", "tzoffset", "timezoneoffset"];
/// These also name the zone of a cloud and the offset in a queue.
const VAGUE_ZONE_NAMES: [&str; 2] = ["zone", "offset"];

static UTC_IN_NAME: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"(?-u)(?:UTC|GMT|Utc|(?:\b|_)utc)(?<offset>[+-][\d:]+)?").expect("the pattern is valid")
});

/// A cell in which a spreadsheet has saved a time as a count of days, a rounded number, or minutes and seconds.
static SPREADSHEET_TIME: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r#"(?x-u) (?: ^ | [,;\t"] )
        ( [3-6]\d{4} (?: [.,]\d+ )? | \d[.,]\d+E\+\d\d | \d\d:\d\d[.,]\d ) (?: $ | [,;\t"] )"#;
    Regex::new(pattern).expect("the pattern is valid")
});

/// Returns a column's name in lower case and without punctuation.
pub(super) fn simplified(name: &str) -> String {
    name.chars().filter(char::is_ascii_alphanumeric).collect::<String>().to_ascii_lowercase()
}

/// Returns the text of a cell, which is empty if the row is too short.
pub(super) fn cell_text(row: &[Vec<u8>], column: usize) -> String {
    row.get(column).map(|cell| String::from_utf8_lossy(cell).trim().to_owned()).unwrap_or_default()
}

/// How well a name suits the time column. The least is the best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// The index among the names of time fields.
    Field(usize),
    /// The index in [`TIME_NAMES`].
    Part(usize),
    Other,
}

impl Rank {
    fn of(name: &str) -> Self {
        let name = simplified(name);
        let field =
            timestamps::field_names(None).position(|of| simplified(of) == name.trim_end_matches("utc"));
        let part = TIME_NAMES.iter().position(|part| name.contains(part));
        field.map(Rank::Field).or(part.map(Rank::Part)).unwrap_or(Rank::Other)
    }
}

pub(super) struct TimeColumns {
    /// One column, or those of the date and the time of day.
    pub(super) columns: Vec<usize>,
    /// Whether the header or the operator says that these are times.
    pub(super) is_named: bool,
    /// Tells the operator that other columns have timestamps too.
    pub(super) note: Option<String>,
    zone_column: Option<usize>,
    /// The zone in a name such as `Time (UTC)`.
    named_zone: Option<String>,
}

impl TimeColumns {
    /// Selects the best named of the columns, and pairs of neighbours, that have a timestamp in one of the `samples`.
    pub(super) fn select(names: &[String], samples: &[Cells], timestamps: &TimestampParser) -> Option<Self> {
        let wanted = timestamps.options.time_field.as_ref();
        let singles = (0..names.len()).map(|at| vec![at]);
        let pairs = (1..names.len()).flat_map(|at| [vec![at - 1, at], vec![at, at - 1]]);
        let mut choices = Vec::from_iter(singles.chain(pairs));
        choices.retain(|choice| {
            wanted.is_none_or(|name| choice.iter().any(|column| names[*column] == *name))
                && has_timestamp(samples, choice, timestamps)
                && (choice.len() == 1 || !choice.iter().any(|at| has_timestamp(samples, &[*at], timestamps)))
        });
        choices.sort_by_cached_key(|choice| {
            let ranks = choice.iter().map(|column| Rank::of(&names[*column]));
            [ranks.clone().min(), ranks.max()]
        });
        let columns = choices.first()?.clone();
        let rival = choices.iter().find(|other| other.iter().all(|column| !columns.contains(column)));
        let note = rival.map(|rival| {
            format!(
                "the time is taken from the column {:?}, but {:?} has timestamps too; --time-field selects the column",
                names[columns[0]], names[rival[0]]
            )
        });
        Some(TimeColumns {
            is_named: wanted.is_some()
                || columns.iter().any(|column| Rank::of(&names[*column]) != Rank::Other),
            note,
            zone_column: zone_column(names, samples),
            named_zone: columns.iter().find_map(|column| zone_in_name(&names[*column])),
            columns,
        })
    }

    /// Returns the timestamp of a row, followed by the zone that the table gives it.
    pub(super) fn text(&self, row: &[Vec<u8>]) -> String {
        let zone = self.named_zone.clone().or_else(|| Some(cell_text(row, self.zone_column?)));
        let time = joined(row, &self.columns);
        match zone {
            Some(zone) => format!("{time} {zone}"),
            None => time,
        }
    }
}

fn joined(row: &[Vec<u8>], columns: &[usize]) -> String {
    Vec::from_iter(columns.iter().map(|column| cell_text(row, *column))).join(" ")
}

fn has_timestamp(samples: &[Cells], columns: &[usize], timestamps: &TimestampParser) -> bool {
    samples.iter().any(|row| timestamps.in_value(&joined(row, columns)).is_some())
}

fn zone_column(names: &[String], samples: &[Cells]) -> Option<usize> {
    (0..names.len()).find(|column| {
        let name = simplified(&names[*column]);
        let mut cells = samples.iter().map(|row| cell_text(row, *column));
        ZONE_NAMES.contains(&&*name) || VAGUE_ZONE_NAMES.contains(&&*name) && cells.any(|cell| is_zone(&cell))
    })
}

fn is_zone(cell: &str) -> bool {
    zones::is_zone(cell)
        || cell.starts_with("UTC")
        || cell.starts_with(['+', '-']) && cell.len() >= "+0100".len()
}

fn zone_in_name(name: &str) -> Option<String> {
    match UTC_IN_NAME.captures(name) {
        Some(found) => Some(format!("UTC{}", found.name("offset").map_or("", |offset| offset.as_str()))),
        None => name.split([' ', '(', ')', '[', ']']).find(|word| zones::is_zone(word)).map(str::to_owned),
    }
}

/// Returns the cell of a `row` that can be a time in a spreadsheet's notation, if the `header` names a time.
pub(super) fn spreadsheet_time<'a>(header: &str, row: &'a str) -> Option<&'a str> {
    let names_time = header.split([',', ';', '\t']).any(|name| Rank::of(name) != Rank::Other);
    Some(SPREADSHEET_TIME.captures(row).filter(|_| names_time)?.get(1)?.as_str())
}
