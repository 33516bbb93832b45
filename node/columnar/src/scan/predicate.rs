//! Predicates as data, which a scan checks against skip indexes to prune pages.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::Times;
use crate::index::text::BodyFilter;
use crate::model::{Stream, leads_to};

type StreamTest<'a> = Box<dyn Fn(&Arc<Stream>) -> bool + 'a>;

/// A necessary condition for a log record or span to affect a query.
///
/// The scan skips pages in which no row can satisfy it. The query engine filters the rows of each
/// [`ColumnBatch`](super::ColumnBatch), by the rules of its language.
pub enum Predicate<'a> {
    True,
    /// The row's resource and scope satisfy `matches`. `description` appears in plans.
    Stream {
        description: String,
        matches: StreamTest<'a>,
    },
    /// The row has a matching attribute.
    Attribute(KeyPattern<'a>, ValueTest<'a>),
    /// An event of the span has a matching attribute.
    EventAttribute(KeyPattern<'a>, ValueTest<'a>),
    /// The record's severity number, or the span's status code, is in the range.
    Level(RangeInclusive<u8>),
    /// The span's duration in nanoseconds is in the range.
    Duration(RangeInclusive<f64>),
    /// The row is within these bounds. Unlike the time range of the scope, they do not limit the assembly of traces.
    Time(Times),
    TraceIds(BTreeSet<[u8; 16]>),
    /// The trace id of the span, as a big-endian number, is in the range.
    TraceIdRange(RangeInclusive<u128>),
    /// The log body passes the filter. Unless this is an operand of `Or`, the scan also deselects the rows that the text
    /// index rules out, and [marks](super::ColumnBatch::unverified_bodies) those that it cannot decide.
    Body(BodyFilter),
    /// The row is not in a segment that [`span_dictionary`](super::ScanMetadata::span_dictionary) has answered for.
    Unlisted(ListedSegments),
    And(Vec<Predicate<'a>>),
    /// False if there are no operands.
    Or(Vec<Predicate<'a>>),
}

/// The ids of the segments whose rows can add nothing to a listing.
#[derive(Debug, Default)]
pub struct ListedSegments(pub BTreeSet<u64>);

/// Selects attributes by key. A query language may map several keys to one name.
#[derive(Clone, Copy, Debug)]
pub struct KeyPattern<'a> {
    pub name: &'a str,
    /// Returns whether the attribute `key` can supply a value for `name`.
    pub matches: fn(key: &str, name: &str) -> bool,
}

impl<'a> KeyPattern<'a> {
    pub fn exact(name: &'a str) -> Self {
        KeyPattern { name, matches: |key, name| key == name }
    }

    /// Selects the attributes that can be or contain the [field](crate::model::Attributes::field) at `path`.
    pub fn path(path: &'a str) -> Self {
        KeyPattern { name: path, matches: leads_to }
    }
}

/// A test of an attribute value. Empty values, byte strings, arrays and key-value lists pass every test.
#[derive(Clone, Debug)]
pub enum ValueTest<'a> {
    Exists,
    /// The value is this string, or a number or boolean that is written this way.
    Equals(&'a str),
    /// The value is a number in the range, or is not a number.
    Range(RangeInclusive<f64>),
}

impl<'a> Predicate<'a> {
    pub fn stream(description: impl Into<String>, matches: impl Fn(&Arc<Stream>) -> bool + 'a) -> Self {
        Predicate::Stream { description: description.into(), matches: Box::new(matches) }
    }

    /// Returns the simplified conjunction of `parts`.
    pub fn all(parts: impl IntoIterator<Item = Self>) -> Self {
        let mut parts: Vec<_> = parts.into_iter().filter(|part| !matches!(part, Predicate::True)).collect();
        // Streams come last, because the segment's dictionary need not be loaded if no page is left.
        parts.sort_by_key(|part| matches!(part, Predicate::Stream { .. }));
        if parts.len() > 1 { Predicate::And(parts) } else { parts.pop().unwrap_or(Predicate::True) }
    }

    /// Returns the filters that every row's body must pass.
    pub fn body_filters(&self) -> Vec<BodyFilter> {
        match self {
            Predicate::Body(filter) => vec![filter.clone()],
            Predicate::And(parts) => parts.iter().flat_map(Predicate::body_filters).collect(),
            _ => Vec::new(),
        }
    }

    /// Returns a set that has the trace id of every row, if the predicate names one.
    pub fn trace_ids(&self) -> Option<&BTreeSet<[u8; 16]>> {
        match self {
            Predicate::TraceIds(ids) => Some(ids),
            Predicate::And(parts) => parts.iter().find_map(Predicate::trace_ids),
            _ => None,
        }
    }

    /// Returns the simplified disjunction of `parts`.
    pub fn any(parts: impl IntoIterator<Item = Self>) -> Self {
        let mut parts: Vec<_> = parts.into_iter().collect();
        match parts.len() {
            _ if parts.iter().any(|part| matches!(part, Predicate::True)) => Predicate::True,
            1 => parts.remove(0),
            _ => Predicate::Or(parts),
        }
    }
}

impl fmt::Display for ValueTest<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ValueTest::Exists => f.write_str("exists"),
            ValueTest::Equals(text) => write!(f, "= {text:?}"),
            ValueTest::Range(range) => write!(f, "in [{}, {}]", range.start(), range.end()),
        }
    }
}

impl fmt::Display for Predicate<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let joined =
            |parts: &[Self], operator| parts.iter().map(Self::to_string).collect::<Vec<_>>().join(operator);
        match self {
            Predicate::True => f.write_str("true"),
            Predicate::Stream { description, .. } => write!(f, "stream {description}"),
            Predicate::Attribute(key, test) => write!(f, "attribute {} {test}", key.name),
            Predicate::EventAttribute(key, test) => write!(f, "event attribute {} {test}", key.name),
            Predicate::Level(range) => {
                write!(f, "severity or status in [{}, {}]", range.start(), range.end())
            }
            Predicate::Duration(range) => write!(f, "duration in [{}, {}] ns", range.start(), range.end()),
            Predicate::Time(_) => f.write_str("time in range"),
            Predicate::TraceIds(_) => f.write_str("trace id in set"),
            Predicate::TraceIdRange(_) => f.write_str("trace id in range"),
            Predicate::Body(filter) => filter.fmt(f),
            Predicate::Unlisted(_) => f.write_str("not covered by dictionaries"),
            Predicate::Or(parts) if parts.is_empty() => f.write_str("false"),
            Predicate::And(parts) => write!(f, "({})", joined(parts, " and ")),
            Predicate::Or(parts) => write!(f, "({})", joined(parts, " or ")),
        }
    }
}
