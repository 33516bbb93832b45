//! Predicates as data, which a scan checks against skip indexes to prune pages.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::{StreamList, Times};
use crate::index::text::SubstringFilter;
use crate::model::{Stream, leads_to};

type StreamTest<'a> = dyn Fn(StreamList<'_>) -> Vec<bool> + 'a;

/// A necessary condition for a log record or span to affect a query.
///
/// The scan skips pages in which no row can satisfy it. The query engine filters the rows of each
/// [`ColumnBatch`](super::ColumnBatch), by the rules of its language.
pub enum Predicate<'a> {
    True,
    /// The row's resource and scope satisfy `matches`, which returns one result per stream. `description` appears in plans.
    Stream {
        description: String,
        matches: Box<StreamTest<'a>>,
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
    Body(SubstringFilter),
    /// The log body passes `body` or the row satisfies `others`; neither holds if `negative` is set. The scan treats the
    /// rows as it does for [`Predicate::Body`].
    Search {
        body: SubstringFilter,
        others: Box<Predicate<'a>>,
        negative: bool,
    },
    /// The log body has this text, possibly with the escapes of JSON.
    ParsedValue(&'a str),
    /// A string other than the log body passes the filter: an attribute of the row or of an event, at any depth, the name of
    /// the span or of an event, or the status message. A byte string counts as its base64 form.
    Text(SubstringFilter),
    /// An attribute of the row or of an event has this number, at any depth.
    Number(f64),
    /// The row is not in a segment that [`span_dictionary`](super::ScanMetadata::span_dictionary) has answered for.
    Unlisted(ListedSegments),
    And(Vec<Predicate<'a>>),
    /// False if there are no operands.
    Or(Vec<Predicate<'a>>),
}

/// The ids of the segments whose rows can add nothing to a listing.
#[derive(Clone, Debug, Default)]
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

/// A test of an attribute value.
#[derive(Clone, Debug)]
pub enum ValueTest<'a> {
    Exists,
    /// The value, or an element of it, is [written](crate::model::value_text) this way.
    Equals(&'a str),
    /// The value is a string that passes the filter, or is not a string.
    Matches(SubstringFilter),
    /// The value is a number in the range, or is not a number.
    Range(RangeInclusive<f64>),
}

impl<'a> Predicate<'a> {
    /// Same as [`Predicate::streams`], for a test that reads the whole stream.
    pub fn stream(description: impl Into<String>, matches: impl Fn(&Arc<Stream>) -> bool + 'a) -> Self {
        Predicate::streams(description, move |streams| streams.iter().map(&matches).collect())
    }

    /// Returns a [`Predicate::Stream`].
    pub fn streams(
        description: impl Into<String>,
        matches: impl Fn(StreamList<'_>) -> Vec<bool> + 'a,
    ) -> Self {
        Predicate::Stream { description: description.into(), matches: Box::new(matches) }
    }

    /// Returns a copy in which `replace` has converted the description and the test of each [`Predicate::Stream`].
    pub fn map_streams<'p>(
        &'p self,
        replace: &dyn Fn(&'p str, &'p StreamTest<'p>) -> Predicate<'p>,
    ) -> Predicate<'p> {
        let map_all = |parts: &'p [Self]| parts.iter().map(|part| part.map_streams(replace)).collect();
        match self {
            Predicate::Stream { description, matches } => replace(description, &**matches),
            Predicate::And(parts) => Predicate::And(map_all(parts)),
            Predicate::Or(parts) => Predicate::Or(map_all(parts)),
            Predicate::Search { body, others, negative } => Predicate::Search {
                body: body.clone(),
                others: Box::new(others.map_streams(replace)),
                negative: *negative,
            },
            Predicate::True => Predicate::True,
            Predicate::Attribute(key, test) => Predicate::Attribute(*key, test.clone()),
            Predicate::EventAttribute(key, test) => Predicate::EventAttribute(*key, test.clone()),
            Predicate::Level(range) => Predicate::Level(range.clone()),
            Predicate::Duration(range) => Predicate::Duration(range.clone()),
            Predicate::Time(times) => Predicate::Time(times.clone()),
            Predicate::TraceIds(ids) => Predicate::TraceIds(ids.clone()),
            Predicate::TraceIdRange(range) => Predicate::TraceIdRange(range.clone()),
            Predicate::Body(filter) => Predicate::Body(filter.clone()),
            Predicate::ParsedValue(value) => Predicate::ParsedValue(value),
            Predicate::Text(filter) => Predicate::Text(filter.clone()),
            Predicate::Number(number) => Predicate::Number(*number),
            Predicate::Unlisted(segments) => Predicate::Unlisted(segments.clone()),
        }
    }

    /// Returns the simplified conjunction of `parts`.
    pub fn all(parts: impl IntoIterator<Item = Self>) -> Self {
        let mut parts: Vec<_> = parts.into_iter().filter(|part| !matches!(part, Predicate::True)).collect();
        // Streams come last, because the segment's dictionary need not be loaded if no page is left.
        parts.sort_by_key(|part| matches!(part, Predicate::Stream { .. }));
        if parts.len() > 1 { Predicate::And(parts) } else { parts.pop().unwrap_or(Predicate::True) }
    }

    /// Returns the operands of a conjunction, at any depth. Any other predicate is its only operand.
    pub fn conjuncts(&self) -> Vec<&Self> {
        match self {
            Predicate::And(parts) => parts.iter().flat_map(Predicate::conjuncts).collect(),
            other => vec![other],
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
            ValueTest::Matches(filter) => filter.fmt(f),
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
            Predicate::Body(filter) => write!(f, "body {filter}"),
            Predicate::Search { body, others, negative } => {
                write!(f, "{}(body {body} or {others})", if *negative { "not " } else { "" })
            }
            Predicate::ParsedValue(value) => write!(f, "body has the value {value:?}"),
            Predicate::Text(filter) => write!(f, "a field {filter}"),
            Predicate::Number(number) => write!(f, "a field = {number}"),
            Predicate::Unlisted(_) => f.write_str("not covered by dictionaries"),
            Predicate::Or(parts) if parts.is_empty() => f.write_str("false"),
            Predicate::And(parts) => write!(f, "({})", joined(parts, " and ")),
            Predicate::Or(parts) => write!(f, "({})", joined(parts, " or ")),
        }
    }
}
