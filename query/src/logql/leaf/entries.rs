//! Runs a log query on a storage node: selects and filters entries up to the limit.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use oteld_store::model::RequestId;
use oteld_store::scan::{LogFilter, Order};
use serde::{Deserialize, Serialize};

use super::super::matcher::CompiledSelector;
use super::super::pipeline::Pipeline;
use super::super::request::{Direction, EntriesRequest};
use super::super::view::Labels;
use super::{Views, scope, selects};
use crate::{LeafContext, QueryError, QueryErrorKind};

/// Maximum bytes of lines and labels per reply. Bounded because the front node buffers all storage nodes'
/// replies at once.
const REPLY_BYTES_MAX: usize = 64 << 20;

/// A storage node's reply to a log query: the matching entries in the requested order.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct EntriesReply {
    /// Stream label sets, which entries reference by index.
    pub streams: Vec<Arc<Labels>>,
    pub entries: Vec<LeafEntry>,
}

/// A log entry that matches the query.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LeafEntry {
    /// Index of the entry's stream labels in [`EntriesReply::streams`].
    pub stream: u32,
    pub time_unix_nano: u64,
    /// Id of the write request. With `ordinal`, it identifies the row and breaks ties between equal
    /// timestamps.
    pub request: RequestId,
    pub ordinal: u32,
    pub line: String,
    /// The entry's structured metadata: Loki's per-entry labels, which do not identify the stream.
    pub metadata: Labels,
    /// Labels that the pipeline extracted.
    pub parsed: Labels,
    /// The record's observed timestamp. 0 if it is unset or the storage node runs an older version.
    #[serde(default)]
    pub observed_time_unix_nano: u64,
}

pub(super) fn entries(
    context: &LeafContext<'_>,
    request: &EntriesRequest,
) -> Result<EntriesReply, QueryError> {
    let selector = CompiledSelector::new(&request.query.selector)?;
    let pipeline = Pipeline::new(&request.query.stages)?;
    let order = match request.direction {
        Direction::Forward => Order::OldestFirst,
        Direction::Backward => Order::NewestFirst,
    };
    let limit = request.limit.min(context.limits.entries_max);
    let mut reply = EntriesReply::default();
    let mut slots: BTreeMap<Arc<Labels>, u32> = BTreeMap::new();
    let mut views = Views::default();
    let mut bytes = 0;
    let takes_line = |line: &str| pipeline.matches_line(line);
    let condition = pipeline.predicate();
    context.scan.logs(
        &scope(context, request.time_unix_nano.clone()),
        context.budget,
        order,
        &mut LogFilter {
            line: pipeline.lines(&takes_line),
            predicate: &condition,
            // The limit can be pushed down only if no stage can drop records.
            first: request.query.stages.is_empty().then_some(limit),
            ..LogFilter::streams(&mut |stream| selects(&selector, stream))
        },
        &mut |row| {
            if reply.entries.len() >= limit {
                return ControlFlow::Break(());
            }
            let view = views.of(&row);
            let Some(passed) = pipeline.run(&row, &view, None) else { return ControlFlow::Continue(()) };
            let stream = *slots.entry(passed.labels.stream.clone()).or_insert_with(|| {
                reply.streams.push(passed.labels.stream.clone());
                reply.streams.len() as u32 - 1
            });
            bytes += passed.bytes();
            if bytes > REPLY_BYTES_MAX {
                return ControlFlow::Break(());
            }
            reply.entries.push(LeafEntry {
                stream,
                time_unix_nano: row.record.effective_time_unix_nano(),
                request: row.request,
                ordinal: row.ordinal,
                line: passed.line.into_owned(),
                metadata: passed.labels.metadata,
                parsed: passed.labels.parsed,
                observed_time_unix_nano: row.record.observed_time_unix_nano,
            });
            match reply.entries.len() < limit {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        },
    )?;
    if bytes > REPLY_BYTES_MAX {
        return Err(QueryError::new(
            QueryErrorKind::Limit,
            format!("the query reached its limit of {REPLY_BYTES_MAX} bytes of lines; request fewer lines"),
        ));
    }
    context.budget.reserve(bytes)?;
    Ok(reply)
}
