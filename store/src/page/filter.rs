//! Row filtering: evaluates a filter on a few columns before the remaining columns are read.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::ops::Range;

use super::{OpenPage, PageDictionary, Predicate, logs, metrics, spans};
use crate::column::values::TextFilter;
use crate::column::{Column, FormatError, Selection, Table, TableFormat, bytes, integers, values};
use crate::model::{Signal, Span, Stream};

/// A filter on the rows of a page. Pages in the legacy positional format cannot be filtered and return all
/// rows, so the caller must check the results again.
pub(crate) struct RowFilter<'a> {
    pub streams: StreamFilter<'a>,
    /// Range of event times to select. The event time of a span is its start.
    pub time_unix_nano: Range<u64>,
    /// Spans that end before this time are excluded.
    pub end_min_unix_nano: u64,
    pub trace_ids: Option<&'a BTreeSet<[u8; 16]>>,
    pub predicate: &'a Predicate<'a>,
    /// Filter on log bodies. Applies only to bodies that are strings.
    pub line: Option<TextFilter<'a>>,
}

/// Selects streams, either by a predicate or all of them.
pub(crate) enum StreamFilter<'a> {
    Streams(&'a mut dyn FnMut(&Stream) -> bool),
    All,
}

impl RowFilter<'_> {
    /// Returns a filter that matches all rows.
    pub(crate) fn all() -> Self {
        RowFilter {
            streams: StreamFilter::All,
            time_unix_nano: 0..u64::MAX,
            end_min_unix_nano: 0,
            trace_ids: None,
            predicate: &Predicate::True,
            line: None,
        }
    }

    /// Returns whether `span` is within the filter's time bounds.
    pub(super) fn matches_span(&self, span: &Span) -> bool {
        self.time_unix_nano.contains(&span.start_time_unix_nano)
            && span.last_time_unix_nano() >= self.end_min_unix_nano
    }

    fn matches(&mut self, named: PageDictionary<'_>, index: usize) -> bool {
        match (&mut self.streams, named) {
            (StreamFilter::Streams(take), PageDictionary::Streams(streams)) => take(&streams[index]),
            _ => true,
        }
    }
}

impl OpenPage<'_> {
    /// Returns the selection of rows that match the filter.
    pub(crate) fn select(&self, filter: &mut RowFilter<'_>) -> Result<Selection, FormatError> {
        if self.format == TableFormat::Positional {
            return Ok(self.rows.clone());
        }
        self.table(|table| self.select_in(table, filter))
    }

    fn select_in(
        &self,
        table: &mut Table<'_, '_>,
        filter: &mut RowFilter<'_>,
    ) -> Result<Selection, FormatError> {
        let (signal, named) = (self.signal, self.dictionary);
        let mut selection = self.rows.clone();
        match &self.runs {
            _ if matches!(filter.streams, StreamFilter::All) => {}
            Some(runs) => {
                let mut end = 0;
                let wanted = runs.iter().map(|(name, rows)| {
                    let start = end;
                    end += rows;
                    if filter.matches(named, *name) { start..end } else { end..end }
                });
                selection = Selection::of(selection.count(), wanted.collect::<Vec<_>>());
            }
            None => {
                let names = self.references(table, &selection)?;
                let mut requested = MatchCache::of(&names);
                selection = selection
                    .narrow(|row| requested.matches(names[row], &mut |index| filter.matches(named, index)));
            }
        }
        let (time, other_time, trace_id) = match signal {
            Signal::Metrics => (metrics::TIME, None, None),
            Signal::Logs => (logs::TIME, Some(logs::OBSERVED_TIME), Some(logs::TRACE_ID)),
            Signal::Traces => (spans::START_TIME, None, Some(spans::TRACE_ID)),
        };
        // Spans end at their start or later.
        let all_in_time = self.times.as_ref().is_some_and(|times| {
            filter.end_min_unix_nano <= *times.start()
                && filter.time_unix_nano.contains(times.start())
                && filter.time_unix_nano.contains(times.end())
        });
        let may_be_over = signal == Signal::Traces && filter.end_min_unix_nano > 0;
        let are_all = all_in_time || filter.time_unix_nano == (0..u64::MAX) && !may_be_over;
        if !are_all && !selection.is_empty() {
            let times = times(table, &selection, time, other_time)?;
            let durations = match may_be_over {
                true => table.read(spans::DURATION, &selection, integers::decode_u64)?,
                false => Vec::new(),
            };
            selection = selection.narrow(|row| {
                let last = || times[row].max(times[row].wrapping_add(durations[row]));
                filter.time_unix_nano.contains(&times[row])
                    && (!may_be_over || last() >= filter.end_min_unix_nano)
            });
        }
        if let (Some(wanted), Some(column)) = (filter.trace_ids, trace_id)
            && !selection.is_empty()
        {
            // Spans of one trace stand side by side.
            let last = Cell::new(([0; 16], wanted.contains(&[0; 16])));
            let is_wanted = |id: &[u8]| {
                if last.get().0 != *id {
                    let id = id.first_chunk().copied().unwrap_or_default();
                    last.set((id, wanted.contains(&id)));
                }
                Ok(last.get().1)
            };
            let is_wanted = table.read_required(column, &selection, |reader, selection| {
                bytes::decode_with(reader, selection, is_wanted)
            })?;
            selection = selection.narrow(|row| is_wanted[row]);
        }
        if !matches!(filter.predicate, Predicate::True) && !selection.is_empty() {
            let holds = filter.predicate.evaluate(self, &selection)?;
            selection = selection.narrow(|row| holds[row]);
        }
        if let (Some(matches), Signal::Logs) = (filter.line, signal)
            && !selection.is_empty()
        {
            let is_wanted = table.read_required(logs::BODY, &selection, |reader, selection| {
                values::decode_texts(reader, selection, matches)
            })?;
            selection = selection.narrow(|row| is_wanted[row]);
        }
        Ok(selection)
    }

    /// Narrows `rows` to the `count` oldest (or `newest`) log records, including ties. Does nothing for pages
    /// in the legacy positional format.
    pub(crate) fn first_in_time(
        &self,
        rows: Selection,
        count: usize,
        newest: bool,
    ) -> Result<Selection, FormatError> {
        if self.format == TableFormat::Positional || rows.len() <= count || count == 0 {
            return Ok(rows);
        }
        let times = self.table(|table| times(table, &rows, logs::TIME, Some(logs::OBSERVED_TIME)))?;
        let rank = |time: u64| if newest { !time } else { time };
        let mut ranks: Vec<u64> = times.iter().map(|time| rank(*time)).collect();
        let (_, last, _) = ranks.select_nth_unstable(count - 1);
        let last = *last;
        Ok(rows.narrow(|row| rank(times[row]) <= last))
    }

    /// Returns the series or streams that have a matching row, as indices into the page's dictionary. Returns
    /// `None` for legacy positional pages, which cannot be filtered.
    pub(crate) fn selected_references(
        &self,
        filter: &mut RowFilter<'_>,
    ) -> Result<Option<BTreeSet<usize>>, FormatError> {
        if self.format == TableFormat::Positional {
            return Ok(None);
        }
        let selection = self.select(filter)?;
        let mut names = self.table(|table| self.references(table, &selection))?;
        names.dedup();
        Ok(Some(names.into_iter().collect()))
    }
}

/// Decodes event times from `column`, falling back to the column `other` for rows whose time is 0.
pub(super) fn times(
    table: &mut Table<'_, '_>,
    selection: &Selection,
    column: Column,
    other: Option<Column>,
) -> Result<Vec<u64>, FormatError> {
    let mut times = table.read(column, selection, integers::decode_u64)?;
    if let Some(other) = other
        && times.contains(&0)
    {
        let others = table.read(other, selection, integers::decode_u64)?;
        times.iter_mut().zip(others).filter(|(time, _)| **time == 0).for_each(|(time, other)| *time = other);
    }
    Ok(times)
}

/// Caches whether each stream of a page matches a filter. A page's stream indices span a narrow range, so a
/// vector replaces a hash map.
struct MatchCache {
    first: usize,
    results: Vec<Option<bool>>,
}

impl MatchCache {
    fn of(names: &[usize]) -> Self {
        let (first, last) = (names.iter().min(), names.iter().max());
        let (first, last) = (first.copied().unwrap_or_default(), last.copied().unwrap_or_default());
        MatchCache { first, results: vec![None; last - first + 1] }
    }

    fn matches(&mut self, index: usize, ask: &mut dyn FnMut(usize) -> bool) -> bool {
        *self.results[index - self.first].get_or_insert_with(|| ask(index))
    }
}
