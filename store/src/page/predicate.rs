//! Predicate pushdown: evaluates row predicates directly on the columns that they reference.

use memchr::memmem::Finder;

use super::{OpenPage, PageDictionary, attributes_of, logs, spans};
use crate::attributes;
use crate::column::values::Scalar;
use crate::column::{Column, FormatError, Selection, Table, TableFormat, bytes, integers};
use crate::model::{Signal, Stream};

/// A predicate on the key and value of an attribute.
pub type ValueTest<'a> = Box<dyn Fn(&str, Scalar<'_>) -> bool + 'a>;

/// A predicate on a trace id.
pub type IdTest<'a> = Box<dyn Fn(&[u8; 16]) -> bool + 'a>;

/// A pushdown predicate on a log record or span. False excludes the row; true means only that the row may
/// match. A test of a field that the row's signal lacks evaluates to true.
pub enum Predicate<'a> {
    /// True for every row.
    True,
    Stream(Box<dyn Fn(&Stream) -> bool + 'a>),
    /// True if the row has an attribute whose key and value satisfy the callbacks. Ignores resource and scope
    /// attributes.
    Attribute {
        keys: Box<dyn Fn(&str) -> bool + 'a>,
        /// A substring that every matching string value contains, used as a prefilter.
        needle: Option<&'a str>,
        matches: ValueTest<'a>,
    },
    /// Tests the trace id of a log record.
    TraceId(IdTest<'a>),
    SeverityNumber(Box<dyn Fn(u8) -> bool + 'a>),
    SeverityText(Box<dyn Fn(&str) -> bool + 'a>),
    /// Tests the name of a span.
    Name(Box<dyn Fn(&str) -> bool + 'a>),
    Kind(Box<dyn Fn(u8) -> bool + 'a>),
    StatusCode(Box<dyn Fn(u8) -> bool + 'a>),
    /// Tests the duration of a span in nanoseconds (end minus start, with wrapping).
    Duration(Box<dyn Fn(u64) -> bool + 'a>),
    And(Vec<Predicate<'a>>),
    /// True if any operand is true; false if there are no operands.
    Or(Vec<Predicate<'a>>),
}

impl Predicate<'_> {
    /// Evaluates the predicate for each of `rows`. Legacy positional pages do not support pushdown, so all
    /// their rows pass.
    pub(super) fn evaluate(&self, page: &OpenPage<'_>, rows: &Selection) -> Result<Vec<bool>, FormatError> {
        let other = if page.signal == Signal::Logs { Signal::Traces } else { Signal::Logs };
        if page.format == TableFormat::Positional || rows.is_empty() || self.signal() == Some(other) {
            return Ok(vec![true; rows.len()]);
        }
        match self {
            Predicate::True => Ok(vec![true; rows.len()]),
            Predicate::And(parts) => {
                let mut all = vec![true; rows.len()];
                parts.iter().try_for_each(|part| part.decide(page, rows, &mut all, true))?;
                Ok(all)
            }
            Predicate::Or(parts) => {
                let mut any = vec![false; rows.len()];
                parts.iter().try_for_each(|part| part.decide(page, rows, &mut any, false))?;
                Ok(any)
            }
            Predicate::Attribute { keys, .. } if page.lacks_keys(keys) => Ok(vec![false; rows.len()]),
            _ => page.table(|table| self.evaluate_in(table, page, rows)),
        }
    }

    /// Evaluates one operand of an AND or OR and updates `answers`, skipping rows that are already decided.
    /// `open` is the value of undecided rows: true for AND, false for OR.
    fn decide(
        &self,
        page: &OpenPage<'_>,
        rows: &Selection,
        answers: &mut [bool],
        open: bool,
    ) -> Result<(), FormatError> {
        let left = rows.narrow(|row| answers[row] == open);
        let found = self.evaluate(page, &left)?;
        answers.iter_mut().filter(|answer| **answer == open).zip(found).for_each(|(answer, found)| {
            *answer = found;
        });
        Ok(())
    }

    /// Returns the signal that the predicate is specific to, if any.
    fn signal(&self) -> Option<Signal> {
        match self {
            Predicate::TraceId(_) | Predicate::SeverityNumber(_) | Predicate::SeverityText(_) => {
                Some(Signal::Logs)
            }
            Predicate::Name(_) | Predicate::Kind(_) | Predicate::StatusCode(_) | Predicate::Duration(_) => {
                Some(Signal::Traces)
            }
            _ => None,
        }
    }

    fn evaluate_in(
        &self,
        table: &mut Table<'_, '_>,
        page: &OpenPage<'_>,
        rows: &Selection,
    ) -> Result<Vec<bool>, FormatError> {
        match self {
            Predicate::True | Predicate::And(_) | Predicate::Or(_) => {
                unreachable!("constant and compound predicates are handled by the caller")
            }
            Predicate::Stream(matches) => {
                let PageDictionary::Streams(streams) = page.dictionary else { return Err(table.invalid()) };
                let names = page.references(table, rows)?;
                let mut known: Vec<Option<bool>> = vec![None; streams.len()];
                let matches = |name: usize| *known[name].get_or_insert_with(|| matches(&streams[name]));
                Ok(names.into_iter().map(matches).collect())
            }
            Predicate::Attribute { keys, needle, matches } => {
                let column = attributes_of(page.signal).ok_or_else(|| table.invalid())?;
                table.read(column, rows, |reader, rows| {
                    attributes::any_matches(
                        reader,
                        rows,
                        &**keys,
                        needle.map(Finder::new).as_ref(),
                        &**matches,
                    )
                })
            }
            Predicate::TraceId(matches) => table.read(logs::TRACE_ID, rows, |reader, rows| {
                bytes::decode_with(reader, rows, |id| {
                    id.try_into().map(matches).map_err(|_| FormatError::Invalid { what: "trace id" })
                })
            }),
            Predicate::SeverityNumber(matches) => {
                numbers(table, logs::SEVERITY_NUMBER, rows, |number| matches(number as u8))
            }
            Predicate::SeverityText(matches) => texts(table, logs::SEVERITY_TEXT, rows, matches),
            Predicate::Name(matches) => texts(table, spans::NAME, rows, matches),
            Predicate::Kind(matches) => numbers(table, spans::KIND, rows, |code| matches(code as u8)),
            Predicate::StatusCode(matches) => {
                numbers(table, spans::STATUS_CODE, rows, |code| matches(code as u8))
            }
            Predicate::Duration(matches) => numbers(table, spans::DURATION, rows, matches),
        }
    }
}

fn numbers(
    table: &mut Table<'_, '_>,
    column: Column,
    rows: &Selection,
    matches: impl Fn(u64) -> bool,
) -> Result<Vec<bool>, FormatError> {
    Ok(table.read(column, rows, integers::decode_u64)?.into_iter().map(matches).collect())
}

fn texts(
    table: &mut Table<'_, '_>,
    column: Column,
    rows: &Selection,
    matches: impl Fn(&str) -> bool,
) -> Result<Vec<bool>, FormatError> {
    table.read(column, rows, |reader, rows| {
        bytes::decode_with(reader, rows, |text| {
            std::str::from_utf8(text).map(&matches).map_err(|_| FormatError::Invalid { what: "UTF-8" })
        })
    })
}
