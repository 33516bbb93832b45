//! Derives from the first entries of a text file how its timestamps are written.

use std::sync::LazyLock;

use anyhow::bail;
use regex::Regex;

use super::container::Output;
use super::date_order::{DateOrder, PossibleOrders};
use super::entries::Entry;
use super::error::LineError;
use super::layout::{Layout, is_indented};
use super::options::TIME_FORMAT_EXAMPLE;
use super::text::TextState;
use super::timestamps::{Timestamp, TimestampParser, field_names};
use crate::output::text::abbreviated;

/// An error shows this much of a line.
const SHOWN_CHARS_MAX: usize = 160;

/// A suffix belongs to the file's format if its lines outnumber those without any by more than this factor.
const SUFFIX_MAJORITY: usize = 2;

/// A field can be the file's time field if it occurs this often, relative to the most frequent one. Some lines are damaged.
const FIELD_PERCENT_MIN: usize = 90;

/// The default layout of Spark and Hadoop's tools, whose date starts with a year of two digits.
static SPARK_HEADER: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"(?-u)^\d\d/\d\d/\d\d \d\d:\d\d:\d\d [A-Z]{4,5} [\w.$]+: ").expect("the pattern is valid")
});

/// The timestamps of a file's first entries.
pub(super) struct Survey<'a> {
    head: &'a [&'a Entry],
    usual: Option<Layout>,
    /// The timestamps that are the times of their entries.
    own: Vec<Timestamp>,
}

fn written(entry: &Entry) -> Option<u64> {
    Output::parse(entry.content.as_deref().ok()?).map(|output| output.time_unix_nano)
}

fn timestamp(entry: &Entry, timestamps: &TimestampParser) -> Option<Timestamp> {
    match &entry.time {
        Some(time) => timestamps.in_cell(time),
        None => timestamps.find(timestamps.margin.strip(&entry.text()?).text),
    }
}

/// Selects the time field of a file from its first entries, so that a data field of some lines cannot outrank it. Returns a
/// note for the operator if another field is as frequent.
pub(super) fn select_time_field(head: &[&Entry], timestamps: &mut TimestampParser) -> Option<String> {
    let texts = head.iter().filter(|entry| entry.time.is_none() && written(entry).is_none());
    let texts = texts.filter_map(|entry| entry.text());
    let lines = Vec::from_iter(texts.map(|text| timestamps.time_fields(timestamps.margin.strip(&text).text)));
    let names = Vec::from_iter(field_names(timestamps.options.time_field.as_deref()));
    let counts = Vec::from_iter(
        (0..names.len()).map(|field| lines.iter().filter(|line| line.contains(&field)).count()),
    );
    let count_max = *counts.iter().max()?;
    let is_frequent = |field: &usize| 100 * counts[*field] >= FIELD_PERCENT_MIN * count_max;
    let usual = lines.iter().flatten().copied().find(is_frequent)?;
    timestamps.usual_field = Some(usual);
    let beside_usual = lines.iter().filter(|line| line.contains(&usual)).flatten().copied();
    let rival = beside_usual.filter(is_frequent).find(|field| *field != usual)?;
    Some(format!(
        "the time is taken from the field {:?}, but {:?} has timestamps too; --time-field selects the field",
        names[usual], names[rival]
    ))
}

/// Removes the suffixes that are too rare to belong to the file's format.
fn strip_rare_suffixes(found: &mut [Option<Timestamp>]) {
    let is_rare = Vec::from_iter(found.iter().map(|timestamp| {
        let Some(suffix) = timestamp.as_ref().and_then(|of| of.suffix.as_ref()) else { return false };
        let all = found.iter().flatten();
        let with = all.clone().filter(|of| of.suffix.as_ref().is_some_and(|other| other.text == suffix.text));
        let without = all.filter(|of| of.layout == suffix.without.layout);
        with.count() <= SUFFIX_MAJORITY * without.count()
    }));
    for (timestamp, _) in found.iter_mut().zip(is_rare).filter(|(_, is_rare)| *is_rare) {
        *timestamp = timestamp.take().and_then(|of| of.suffix).map(|suffix| suffix.without);
    }
}

impl<'a> Survey<'a> {
    pub(super) fn new(head: &'a [&'a Entry], timestamps: &TimestampParser) -> Self {
        let mut found = Vec::new();
        for entry in head.iter().filter(|entry| entry.time.is_some() || written(entry).is_none()) {
            let timestamp = timestamp(entry, timestamps);
            if timestamp.is_some()
                || entry.text().is_some_and(|text| !is_indented(timestamps.margin.strip(&text).text))
            {
                found.push(timestamp);
            }
        }
        strip_rare_suffixes(&mut found);
        let usual = Layout::usual(&Vec::from_iter(found.iter().map(|of| of.as_ref().map(|of| of.layout))));
        let own = found.into_iter().flatten().filter(|of| of.layout.is_header || Some(of.layout) == usual);
        Survey { head, usual, own: own.collect() }
    }

    fn usual_timestamps(&self) -> impl Iterator<Item = &Timestamp> {
        self.own.iter().filter(|timestamp| Some(timestamp.layout) == self.usual)
    }

    /// Returns the order of the file's dates, if they decide it. `whole_file` is read only if the first entries do not.
    pub(super) fn date_order(
        &self,
        timestamps: &TimestampParser,
        whole_file: impl Iterator<Item = Entry>,
    ) -> Option<DateOrder> {
        let first = self.usual_timestamps().find_map(|timestamp| timestamp.date.as_ref())?;
        let mut possible = PossibleOrders::new(timestamps.latest_date);
        for date in self.usual_timestamps().filter_map(|timestamp| timestamp.date.as_ref()) {
            possible.add(date);
        }
        let all = whole_file.filter_map(|entry| timestamp(&entry, timestamps));
        let mut dates = all.filter(|timestamp| Some(timestamp.layout) == self.usual).filter_map(|of| of.date);
        while possible.is_undecided()
            && let Some(date) = dates.next()
        {
            possible.add(&date);
        }
        let is_spark =
            self.head.iter().filter_map(|entry| entry.text()).any(|line| SPARK_HEADER.is_match(&line));
        possible.decided().or((is_spark && possible.favours_year_first(first)).then_some(DateOrder::Ymd))
    }

    /// Returns the state before the first entry. Fails if the file has no timestamps, or if the operator must decide how to
    /// read them.
    pub(super) fn initial_state(&self, timestamps: &TimestampParser) -> anyhow::Result<TextState> {
        let mut errors =
            self.usual_timestamps().filter_map(|timestamp| timestamps.resolve(timestamp, None).err());
        if let Some(error) =
            errors.find(|error| matches!(error, LineError::NoZone | LineError::AmbiguousDate { .. }))
        {
            return Err(error.into());
        }
        let times = Vec::from_iter(self.own.iter().map(|timestamp| timestamps.resolve(timestamp, None)));
        let first_written = || self.head.iter().find_map(|entry| written(entry));
        let first_own = || times.iter().flatten().next().map(|moment| moment.unix_nano);
        if let Some(time) = timestamps.options.time_unix_nano.or_else(first_own).or_else(first_written) {
            return Ok(TextState::new(time, self.usual));
        }
        if let Some(error) = times.into_iter().find_map(Result::err) {
            return Err(error.into());
        }
        bail!(self.missing_timestamps(timestamps))
    }

    /// Describes a file without recognized timestamps: what was looked for, lines of the file, and the options that help.
    fn missing_timestamps(&self, timestamps: &TimestampParser) -> String {
        let mut message = "found no timestamp".to_owned();
        if let Some(format) = &timestamps.options.time_format {
            message += &format!(" of the format '{format}'");
        }
        if let Some(field) = &timestamps.options.time_field {
            message += &format!(" in the field '{field}'");
        }
        // The first line may be a header.
        let lines = self.head.iter().filter_map(|entry| entry.text()).take(2);
        let lines = Vec::from_iter(lines.map(|line| abbreviated(line.trim_end(), SHOWN_CHARS_MAX)));
        format!(
            "{message} in the first {} lines, such as:\n    {}\n\
             Pass one of these:\n  \
               --time-format FORMAT  the strftime format, such as {TIME_FORMAT_EXAMPLE}\n  \
               --time-field KEY      the JSON or logfmt field, or the column, that has the time\n  \
               --time TIME           a fixed time for all lines, such as {}",
            self.head.len(),
            lines.join("\n    "),
            crate::time::format(timestamps.modified_unix_nano)
        )
    }
}
