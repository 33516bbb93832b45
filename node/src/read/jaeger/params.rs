//! The parameters of Jaeger's trace search.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use oteld_query::QueryError;
use oteld_query::traceql::SearchRequest;
use oteld_query::traceql::ast::{AttributeScope, Expr, Field, KIND_NAMES, Op, Spanset, Value};

use crate::read::traces::{ALL_TIME, Params, duration, trace_id};

/// Default search lookback, as in Jaeger: two days.
const LOOKBACK_NANOS: u64 = 2 * 86_400 * 1_000_000_000;

/// Default maximum number of traces in a search result.
const LIMIT: usize = 20;

/// A request for `/api/traces`: a search, or traces by their ids.
#[derive(Debug, PartialEq)]
pub(super) enum TracesQuery {
    Find(SearchRequest),
    Get { trace_ids: BTreeSet<[u8; 16]>, time_unix_nano: Range<u64> },
}

/// Parses the parameters of `/api/traces`. `now` is in Unix nanoseconds.
pub(super) fn traces_query(params: &Params, now: u64) -> Result<TracesQuery, QueryError> {
    let start = params.read("start", micros)?;
    let end = params.read("end", micros)?;
    let trace_ids = params.all("traceID").map(trace_id).collect::<Result<BTreeSet<_>, _>>()?;
    if !trace_ids.is_empty() {
        // Jaeger's end time is inclusive.
        let time_unix_nano =
            start.unwrap_or(ALL_TIME.start)..end.map_or(ALL_TIME.end, |end| end.saturating_add(1_000));
        return Ok(TracesQuery::Get { trace_ids, time_unix_nano });
    }
    let end = end.unwrap_or(now);
    // Jaeger's UI sends `lookback=custom` along with an explicit start and end.
    let lookback = match start {
        Some(_) => None,
        None => params.read("lookback", duration)?,
    };
    let start = start.unwrap_or_else(|| end.saturating_sub(lookback.unwrap_or(LOOKBACK_NANOS)));
    let limit = params.read("limit", str::parse::<usize>)?.unwrap_or(LIMIT);
    if limit == 0 {
        return Err(QueryError::bad("invalid parameter limit: must be positive"));
    }
    let criteria = Criteria {
        service: Some(required_service(params)?),
        operation: params.get("operation"),
        duration_nanos_min: params.read("minDuration", duration)?,
        duration_nanos_max: params.read("maxDuration", duration)?,
        tags: tags(params)?,
    };
    criteria.search(start..end.saturating_add(1_000), limit).map(TracesQuery::Find)
}

pub(super) fn required_service(params: &Params) -> Result<&str, QueryError> {
    params.get("service").ok_or_else(|| QueryError::bad("parameter 'service' is required"))
}

/// Parses the parameter `spanKind` into OTLP's `SpanKind`.
pub(super) fn span_kind(params: &Params) -> Result<Option<u8>, QueryError> {
    params.read("spanKind", |text| {
        KIND_NAMES.iter().position(|name| *name == text).map(|kind| kind as u8).ok_or("unknown span kind")
    })
}

/// The criteria of a search. A trace matches if a single span satisfies all of them.
pub(super) struct Criteria<'a> {
    pub(super) service: Option<&'a str>,
    pub(super) operation: Option<&'a str>,
    pub(super) duration_nanos_min: Option<u64>,
    pub(super) duration_nanos_max: Option<u64>,
    pub(super) tags: BTreeMap<String, String>,
}

impl Criteria<'_> {
    pub(super) fn search(
        self,
        time_unix_nano: Range<u64>,
        limit: usize,
    ) -> Result<SearchRequest, QueryError> {
        let mut all = Vec::from_iter(self.service.map(service_is));
        all.extend(self.operation.map(|name| compare(Field::Name, Op::Eq, Value::Text(name.into()))));
        // Zero is "not set" in Jaeger.
        let shortest = self.duration_nanos_min.filter(|nanos| *nanos > 0);
        let longest = self.duration_nanos_max.filter(|nanos| *nanos > 0);
        if longest.is_some() && longest < shortest {
            return Err(QueryError::bad("'maxDuration' should be greater than 'minDuration'"));
        }
        for (op, nanos) in [(Op::Ge, shortest), (Op::Le, longest)] {
            if let Some(nanos) = nanos {
                all.push(compare(Field::Duration, op, Value::Duration(nanos.try_into().unwrap_or(i64::MAX))));
            }
        }
        all.extend(self.tags.into_iter().map(|(key, value)| tag_is(key, value)));
        let query = Spanset::Filter(Expr::And(all));
        Ok(SearchRequest {
            query,
            time_unix_nano,
            trace_duration_nanos: (0, u64::MAX),
            limit,
            spans_per_trace: 0,
        })
    }
}

/// Parses tag filters from the repeatable parameters `tag=key:value` and `tags={"key":"value"}`.
fn tags(params: &Params) -> Result<BTreeMap<String, String>, QueryError> {
    let mut tags = BTreeMap::new();
    for tag in params.all("tag") {
        let Some((key, value)) = tag.split_once(':') else {
            return Err(QueryError::bad(format!(
                "malformed 'tag' parameter, expecting key:value, received: {tag}"
            )));
        };
        tags.insert(key.to_owned(), value.to_owned());
    }
    for json in params.all("tags") {
        let parsed: BTreeMap<String, String> = serde_json::from_str(json).map_err(|error| {
            QueryError::bad(format!("malformed 'tags' parameter, cannot unmarshal JSON: {error}"))
        })?;
        tags.extend(parsed);
    }
    Ok(tags)
}

fn compare(field: Field, op: Op, value: Value) -> Expr {
    Expr::Compare { field, op, value }
}

fn service_is(service: &str) -> Expr {
    let field = Field::Attribute { scope: AttributeScope::Resource, key: "service.name".into() };
    compare(field, Op::Eq, Value::Text(service.into()))
}

/// Builds the predicate for a tag filter. Tags that Jaeger derives from span fields, such as `error`, also
/// match those fields.
fn tag_is(key: String, value: String) -> Expr {
    let text = |field| Some(compare(field, Op::Eq, Value::Text(value.clone())));
    let own = match key.as_str() {
        "error" if value == "true" => Some(compare(Field::Status, Op::Eq, Value::Status(2))),
        "otel.status_code" => match value.as_str() {
            "OK" => Some(compare(Field::Status, Op::Eq, Value::Status(1))),
            "ERROR" => Some(compare(Field::Status, Op::Eq, Value::Status(2))),
            _ => None,
        },
        "span.kind" => (1..KIND_NAMES.len())
            .find(|kind| KIND_NAMES[*kind] == value)
            .map(|kind| compare(Field::Kind, Op::Eq, Value::Kind(kind as u8))),
        "otel.status_description" => text(Field::StatusMessage),
        "otel.scope.name" => text(Field::ScopeName),
        "otel.scope.version" => text(Field::ScopeVersion),
        "w3c.tracestate" => text(Field::TraceState),
        "event" => text(Field::EventName),
        _ => None,
    };
    let stored = Expr::Text { key, value };
    match own {
        Some(own) => Expr::Or(vec![stored, own]),
        None => stored,
    }
}

/// Parses the time range of `/api/traces/{id}` into nanoseconds. Jaeger's UI sends microseconds and Grafana
/// milliseconds, so values below 10^14 (year 5138 in milliseconds, 1973 in microseconds) are treated as
/// milliseconds.
pub(super) fn time_of_trace(params: &Params) -> Result<Range<u64>, QueryError> {
    let read = |text: &str| {
        let number: u64 = text.parse()?;
        let nanos_a_unit = if number < 100_000_000_000_000 { 1_000_000 } else { 1_000 };
        Ok::<_, std::num::ParseIntError>((number.saturating_mul(nanos_a_unit), nanos_a_unit))
    };
    let start = params.read("start", read)?.map_or(ALL_TIME.start, |(start, _)| start);
    let end = params.read("end", read)?.map_or(ALL_TIME.end, |(end, unit)| end.saturating_add(unit));
    Ok(start..end)
}

/// Parses the time range of `/api/dependencies` into nanoseconds, from the millisecond parameters `endTs`
/// (default: now) and `lookback` (default: one day).
pub(super) fn dependencies_time(params: &Params, now: u64) -> Result<Range<u64>, QueryError> {
    let nanos = |text: &str| text.parse::<u64>().map(|millis| millis.saturating_mul(1_000_000));
    let end = params.read("endTs", nanos)?.map_or(now, |end| end.saturating_add(1_000_000));
    let lookback = params.read("lookback", nanos)?.unwrap_or(LOOKBACK_NANOS / 2);
    Ok(end.saturating_sub(lookback)..end)
}

/// Parses a microsecond timestamp into nanoseconds.
fn micros(text: &str) -> Result<u64, std::num::ParseIntError> {
    text.parse::<u64>().map(|micros| micros.saturating_mul(1_000))
}
