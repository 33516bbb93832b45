//! Label filters: predicates on the labels of a row.

use oteld_columnar::model::LogRow;
use oteld_query_foundation::duration::duration_seconds;
use oteld_query_foundation::subquery::TraceIds;
use oteld_query_foundation::text_search::parse_trace_id;
use oteld_query_foundation::{QueryError, byte_size};

use super::super::ast::{CompareOp, Conversion, LabelFilter, MatchOp, Matcher, Quantity};
use super::super::matcher::CompiledMatcher;
use super::elements::ElementFilter;
use super::ip::IpRange;
use super::{LabelSink, RowLabels};

/// The `__error__` value for a label that a comparison cannot parse.
pub(super) const FILTER_ERROR: &str = "LabelFilterErr";

/// A label filter with its expressions compiled.
pub(super) enum CompiledFilter {
    /// Matches every row.
    Any,
    Matches(CompiledMatcher),
    Compare {
        name: String,
        op: CompareOp,
        value: Quantity,
    },
    Ip {
        name: String,
        negative: bool,
        range: IpRange,
    },
    InTraces {
        name: String,
        ids: TraceIds,
    },
    Element(ElementFilter),
    And(Vec<CompiledFilter>),
    Or(Vec<CompiledFilter>),
}

impl CompiledFilter {
    pub(super) fn new(filter: &LabelFilter) -> Result<Self, QueryError> {
        let all = |filters: &[LabelFilter]| filters.iter().map(CompiledFilter::new).collect::<Result<_, _>>();
        Ok(match filter {
            // An empty dashboard variable yields an empty regex. If anchored, it would match only rows
            // without the label.
            LabelFilter::Matches(Matcher { op: MatchOp::Regex, value, .. }) if value.is_empty() => {
                CompiledFilter::Any
            }
            LabelFilter::Matches(matcher) => CompiledFilter::Matches(CompiledMatcher::new(matcher)?),
            LabelFilter::Compare { name, op, value } => {
                CompiledFilter::Compare { name: name.clone(), op: *op, value: *value }
            }
            LabelFilter::Ip { name, negative, range } => {
                CompiledFilter::Ip { name: name.clone(), negative: *negative, range: IpRange::new(range)? }
            }
            LabelFilter::InTraces { name, traces } => {
                CompiledFilter::InTraces { name: name.clone(), ids: traces.result()? }
            }
            LabelFilter::AnyElement { test, negative } => {
                let (LabelFilter::Matches(Matcher { name, .. }) | LabelFilter::Compare { name, .. }) =
                    &**test
                else {
                    return Err(QueryError::bad("any() takes one matcher or comparison"));
                };
                let test = Box::new(CompiledFilter::new(test)?);
                CompiledFilter::Element(ElementFilter {
                    name: name.clone(),
                    test,
                    negative: *negative,
                    follows_json: false,
                })
            }
            LabelFilter::And(filters) => CompiledFilter::And(all(filters)?),
            LabelFilter::Or(filters) => CompiledFilter::Or(all(filters)?),
        })
    }

    /// Returns the names of the labels that the filter reads.
    pub(super) fn labels(&self) -> Vec<&str> {
        match self {
            CompiledFilter::Any => Vec::new(),
            CompiledFilter::Matches(matcher) => vec![&matcher.name],
            CompiledFilter::Compare { name, .. }
            | CompiledFilter::Ip { name, .. }
            | CompiledFilter::Element(ElementFilter { name, .. })
            | CompiledFilter::InTraces { name, .. } => vec![name],
            CompiledFilter::And(parts) | CompiledFilter::Or(parts) => {
                parts.iter().flat_map(Self::labels).collect()
            }
        }
    }

    /// Returns whether the row passes the filter. A numeric or IP comparison drops rows that lack the label.
    /// A row with an unparsable number passes with an error label, so that a metric query does not lose it
    /// silently.
    pub(super) fn matches(&self, labels: &mut RowLabels, row: &LogRow) -> bool {
        match self {
            CompiledFilter::Any => true,
            CompiledFilter::Matches(matcher) => matcher.matches(labels.get(&matcher.name).unwrap_or("")),
            CompiledFilter::Ip { name, negative, range } => {
                labels.get(name).is_some_and(|value| range.matches(value) != *negative)
            }
            CompiledFilter::InTraces { name, ids } => {
                labels.get(name).and_then(parse_trace_id).is_some_and(|id| ids.contains(&id))
            }
            CompiledFilter::Element(filter) => {
                let label = labels.get(&filter.name).unwrap_or("");
                (filter.accepts(label) || filter.accepts_array(label, row)) != filter.negative
            }
            CompiledFilter::And(filters) => filters.iter().all(|filter| filter.matches(labels, row)),
            CompiledFilter::Or(filters) => filters.iter().any(|filter| filter.matches(labels, row)),
            CompiledFilter::Compare { name, op, value } => {
                let Some(text) = labels.get(name) else { return false };
                let (conversion, operand) = operand(value);
                match convert(text, conversion) {
                    Some(number) => compare(*op, number, operand),
                    None => {
                        let details =
                            format!("cannot parse value {text:?} of label {name} as a {}", kind(value));
                        labels.fail(FILTER_ERROR, || details);
                        true
                    }
                }
            }
        }
    }
}

/// Returns how a comparison with `value` parses labels, and the number to compare with.
pub(super) fn operand(value: &Quantity) -> (Conversion, f64) {
    match *value {
        Quantity::Number(number) => (Conversion::None, number),
        Quantity::Duration(seconds) => (Conversion::Duration, seconds),
        Quantity::Bytes(bytes) => (Conversion::Bytes, bytes),
    }
}

/// Parses a label value as a number, a duration in seconds or a size in bytes.
pub(super) fn convert(text: &str, conversion: Conversion) -> Option<f64> {
    match conversion {
        Conversion::None => text.parse().ok(),
        Conversion::Duration => duration_seconds(text),
        Conversion::Bytes => byte_size::bytes(text),
    }
}

fn kind(value: &Quantity) -> &'static str {
    match value {
        Quantity::Number(_) => "number",
        Quantity::Duration(_) => "duration",
        Quantity::Bytes(_) => "size in bytes",
    }
}

/// Evaluates `left op right`. If either side is NaN, only `!=` is true.
#[inline]
pub(in super::super) fn compare(op: CompareOp, left: f64, right: f64) -> bool {
    match op {
        CompareOp::Equal => left == right,
        CompareOp::NotEqual => left != right,
        CompareOp::Greater => left > right,
        CompareOp::GreaterOrEqual => left >= right,
        CompareOp::Less => left < right,
        CompareOp::LessOrEqual => left <= right,
    }
}
