//! Fetches complete traces by id.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use oteld_columnar::model::{Resource, Scope, Span, SpanRow, Stream, StreamId, TENANT_LABEL};
use oteld_query_foundation::{LeafContext, QueryError, QueryErrorKind};
use serde::{Deserialize, Serialize};

use super::projection::SpanProjection;
use super::whole_traces::by_id;

/// Maximum number of spans in a reply.
pub const SPANS_MAX: usize = 200_000;

/// A request for the spans of the traces with the given ids.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TracesRequest {
    pub trace_ids: BTreeSet<[u8; 16]>,
    /// Only spans that overlap this range, in Unix nanoseconds, are returned.
    pub time_unix_nano: Range<u64>,
}

/// The spans found by one storage node, with a deduplicated table of their streams (resource and scope).
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TracesReply {
    streams: Vec<(StreamId, Arc<Resource>, Arc<Scope>)>,
    /// The spans, each with the index of its resource and scope in `streams`.
    spans: Vec<(u32, Span)>,
}

impl TracesReply {
    /// Returns the tenant label of the spans; empty if they have none.
    pub fn tenant(&self) -> &str {
        self.streams
            .first()
            .and_then(|(_, resource, _)| resource.attributes.get_str(TENANT_LABEL))
            .unwrap_or_default()
    }

    pub(crate) fn span_count(&self) -> usize {
        self.spans.len()
    }
}

/// Reads this storage node's spans of the requested traces.
pub fn leaf(context: &LeafContext<'_>, request: &TracesRequest) -> Result<TracesReply, QueryError> {
    let mut reply = TracesReply::default();
    let mut stream_indexes = BTreeMap::new();
    by_id(context, &request.time_unix_nano, &request.trace_ids, &SpanProjection::ALL, &mut |rows| {
        if reply.spans.len() + rows.len() > SPANS_MAX {
            return Err(too_many());
        }
        context.budget.reserve(rows.iter().map(SpanRow::memory_bytes).sum())?;
        for SpanRow { stream, span } in rows {
            let index = *stream_indexes.entry(stream.id).or_insert_with(|| {
                reply.streams.push((stream.id, stream.resource.clone(), stream.scope.clone()));
                reply.streams.len() as u32 - 1
            });
            reply.spans.push((index, span));
        }
        Ok(())
    })?;
    Ok(reply)
}

/// Merges the storage nodes' spans by trace id, deduplicated and sorted by (start, span id, kind). Of two copies
/// of a span, that of the later reply remains. Fails above [`SPANS_MAX`].
pub fn merge(replies: Vec<TracesReply>) -> Result<BTreeMap<[u8; 16], Vec<SpanRow>>, QueryError> {
    let mut streams: BTreeMap<StreamId, Arc<Stream>> = BTreeMap::new();
    let mut spans: BTreeMap<_, SpanRow> = BTreeMap::new();
    for reply in replies {
        let known: Vec<Arc<Stream>> = reply
            .streams
            .into_iter()
            .map(|(id, resource, scope)| {
                streams.entry(id).or_insert_with(|| Arc::new(Stream { id, resource, scope })).clone()
            })
            .collect();
        for (index, span) in reply.spans {
            let Some(stream) = known.get(index as usize).cloned() else {
                return Err(QueryError::new(
                    QueryErrorKind::Internal,
                    "trace lookup failed: a storage node returned a span with an invalid stream index",
                ));
            };
            let key = (span.trace_id, span.start_time_unix_nano, span.span_id, span.kind);
            spans.insert(key, SpanRow { stream, span });
        }
    }
    if spans.len() > SPANS_MAX {
        return Err(too_many());
    }
    let mut traces: BTreeMap<_, Vec<SpanRow>> = BTreeMap::new();
    for ((trace_id, ..), row) in spans {
        traces.entry(trace_id).or_default().push(row);
    }
    Ok(traces)
}

fn too_many() -> QueryError {
    QueryError::new(
        QueryErrorKind::Limit,
        format!("the requested traces exceed the limit of {SPANS_MAX} spans per response"),
    )
}
