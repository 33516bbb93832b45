//! Tempo's tag name and tag value endpoints, v1 and v2.

use std::collections::{BTreeMap, BTreeSet};

use oteld_query::duration::duration_text;
use oteld_query::traceql::ast::{AttributeScope, Field, Spanset};
use oteld_query::traceql::parser::parse_field;
use oteld_query::traceql::{self, Name, NamesOf, NamesReply, NamesRequest, ValueKind};
use oteld_query::{Limits, QueryError};
use serde_json::{Value as Json, json};

use super::search;
use crate::read::traces::Params;

/// Searchable TraceQL intrinsics, as listed by Tempo.
const INTRINSICS: [&str; 25] = [
    "duration",
    "event:name",
    "event:timeSinceStart",
    "instrumentation:name",
    "instrumentation:version",
    "kind",
    "link:spanID",
    "link:traceID",
    "name",
    "rootName",
    "rootServiceName",
    "span:duration",
    "span:id",
    "span:kind",
    "span:name",
    "span:parentID",
    "span:status",
    "span:statusMessage",
    "status",
    "statusMessage",
    "trace:duration",
    "trace:id",
    "trace:rootName",
    "trace:rootService",
    "traceDuration",
];

/// Attribute scopes with their Tempo API names, in response order.
const SCOPES: [(&str, AttributeScope); 5] = [
    ("resource", AttributeScope::Resource),
    ("span", AttributeScope::Span),
    ("event", AttributeScope::Event),
    ("link", AttributeScope::Link),
    ("instrumentation", AttributeScope::Instrumentation),
];

const INTRINSIC: &str = "intrinsic";

/// A parsed request for attribute names.
pub(super) struct TagsQuery {
    /// Request for the storage nodes; `None` if only the static list of intrinsics is needed.
    pub(super) request: Option<NamesRequest>,
    pub(super) with_intrinsics: bool,
}

/// Returns the `limit` parameter, or `usize::MAX` if it is absent or 0.
pub(super) fn limit(params: &Params) -> Result<usize, QueryError> {
    let limit = params.read("limit", str::parse::<usize>)?;
    Ok(limit.filter(|limit| *limit > 0).unwrap_or(usize::MAX))
}

/// Parses the possibly unfinished query `q`, which restricts autocompletion to matching spans.
fn typed_query(params: &Params, limits: &Limits) -> Option<Spanset> {
    params.get("q").map(|text| traceql::parse_unfinished(text, limits.query_length_max))
}

/// Reads the parameters of `search/tags`.
pub(super) fn tags_query(params: &Params, limits: &Limits) -> Result<TagsQuery, QueryError> {
    let scopes: BTreeSet<AttributeScope> = match params.get("scope") {
        None | Some("none") => SCOPES.iter().map(|(_, scope)| *scope).collect(),
        // Traces have no attributes.
        Some(INTRINSIC | "trace") => BTreeSet::new(),
        Some(name) => match SCOPES.iter().find(|(known, _)| *known == name) {
            Some((_, scope)) => [*scope].into(),
            None => return Err(QueryError::bad(format!("invalid scope: {name}"))),
        },
    };
    let time_unix_nano = search::time(params)?;
    Ok(TagsQuery {
        with_intrinsics: matches!(params.get("scope"), None | Some("none" | INTRINSIC)),
        request: (!scopes.is_empty())
            .then(|| NamesOf::Attributes { scopes, query: typed_query(params, limits) })
            .map(|of| NamesRequest { of, time_unix_nano }),
    })
}

/// Builds the v1 tag names response: the distinct attribute names of all scopes, or only the intrinsics.
pub(super) fn tags_v1(reply: NamesReply, only_intrinsics: bool) -> Json {
    if only_intrinsics {
        return json!({ "tagNames": INTRINSICS });
    }
    let key = |name| match name {
        Name::Attribute { key, .. } => Some(key),
        _ => None,
    };
    let names: BTreeSet<String> = reply.names.into_iter().filter_map(key).collect();
    json!({ "tagNames": names })
}

/// Builds the v2 tag names response, grouped by scope (`tempopb.SearchTagsV2Response`).
pub(super) fn tags_v2(reply: NamesReply, with_intrinsics: bool) -> Json {
    let mut keys: BTreeMap<AttributeScope, Vec<String>> = BTreeMap::new();
    for name in reply.names {
        if let Name::Attribute { scope, key } = name {
            keys.entry(scope).or_default().push(key);
        }
    }
    let named = SCOPES.iter().filter_map(|(name, scope)| Some((*name, keys.remove(scope)?)));
    let mut scopes: Vec<Json> = named.map(|(name, tags)| json!({ "name": name, "tags": tags })).collect();
    if with_intrinsics {
        scopes.push(json!({ "name": INTRINSIC, "tags": INTRINSICS }));
    }
    json!({ "scopes": scopes })
}

/// Reads the parameters of `search/tag/{tag}/values`.
pub(super) fn values_request(
    tag: &str,
    params: &Params,
    limits: &Limits,
) -> Result<NamesRequest, QueryError> {
    let field = match tag {
        "root.name" => Field::RootName,
        "root.service.name" => Field::RootServiceName,
        "status.code" => Field::Status,
        _ => parse_field(tag),
    };
    let query = typed_query(params, limits).unwrap_or_else(Spanset::all);
    Ok(NamesRequest { of: NamesOf::Values { field, query }, time_unix_nano: search::time(params)? })
}

/// Builds the v1 tag values response (`tempopb.SearchTagValuesResponse`).
pub(super) fn values_v1(reply: NamesReply) -> Json {
    let texts: BTreeSet<String> = values(reply).map(|(_, text)| text).collect();
    json!({ "tagValues": texts })
}

/// Builds the v2 tag values response, which includes types (`tempopb.SearchTagValuesV2Response`).
pub(super) fn values_v2(reply: NamesReply) -> Json {
    let kind_name = |kind| match kind {
        ValueKind::String => "string",
        ValueKind::Int => "int",
        ValueKind::Float => "float",
        ValueKind::Bool => "bool",
        ValueKind::Duration => "duration",
        ValueKind::Keyword => "keyword",
    };
    let values: Vec<Json> =
        values(reply).map(|(kind, text)| json!({ "type": kind_name(kind), "value": text })).collect();
    json!({ "tagValues": values })
}

/// Returns the tag values with their types. Skips empty values, which are useless for autocompletion and also
/// represent a missing root span.
fn values(reply: NamesReply) -> impl Iterator<Item = (ValueKind, String)> {
    reply.names.into_iter().filter_map(|name| match name {
        Name::Value { kind: kind @ ValueKind::Duration, text } => {
            Some((kind, text.parse().map_or(text, duration_text)))
        }
        Name::Value { kind, text } if !text.is_empty() => Some((kind, text)),
        _ => None,
    })
}
