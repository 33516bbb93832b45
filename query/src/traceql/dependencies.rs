//! Counts calls between services, by pairs of parent and child spans.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

use oteld_store::model::SpanRow;
use oteld_store::scan::{Order, Projection};
use serde::{Deserialize, Serialize};

use super::trace::service_name;
use super::tree::Tree;
use crate::{LeafContext, QueryError, QueryErrorKind};

/// Maximum number of (parent, child) service pairs in a reply.
pub const LINKS_MAX: usize = 10_000;

/// A request for the calls between services.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DependenciesRequest {
    /// Time range in Unix nanoseconds. A call is counted at its child span's start, so counts of adjacent
    /// ranges can be added.
    pub time_unix_nano: Range<u64>,
}

/// Call counts per (parent, child) service pair. Unnamed services are empty strings. Calls within a service
/// are excluded.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DependenciesReply {
    pub calls: BTreeMap<(String, String), u64>,
}

/// Counts the calls between services in this storage node's traces.
pub(super) fn leaf(
    context: &LeafContext<'_>,
    request: &DependenciesRequest,
) -> Result<DependenciesReply, QueryError> {
    let scope = super::scope_of(context, &request.time_unix_nano);
    let mut reply = DependenciesReply::default();
    let mut failure = None;
    let parts = Projection { attributes: Some(&|_| false), events: false, ..Projection::ALL };
    context.scan.traces(&scope, context.budget, Order::NewestFirst, None, &parts, &mut |spans| {
        let result = context.budget.spend(0, 0).map_err(QueryError::from);
        match result.and_then(|()| add_calls(&mut reply, spans, &request.time_unix_nano)) {
            Ok(()) => ControlFlow::Continue(()),
            Err(error) => {
                failure = Some(error);
                ControlFlow::Break(())
            }
        }
    })?;
    failure.map_or(Ok(reply), Err)
}

fn add_calls(
    reply: &mut DependenciesReply,
    spans: &[SpanRow],
    time_unix_nano: &Range<u64>,
) -> Result<(), QueryError> {
    let tree = Tree::of(spans);
    let service = |index: usize| service_name(&spans[index].stream.resource);
    for (index, row) in spans.iter().enumerate() {
        if !time_unix_nano.contains(&row.span.start_time_unix_nano) {
            continue;
        }
        let (parent, child) = (tree.parent(index).map(service), service(index));
        if let Some(parent) = parent.filter(|parent| *parent != child) {
            *reply.calls.entry((parent.to_owned(), child.to_owned())).or_default() += 1;
        }
    }
    bounded(reply)
}

fn bounded(reply: &DependenciesReply) -> Result<(), QueryError> {
    if reply.calls.len() <= LINKS_MAX {
        return Ok(());
    }
    Err(QueryError::new(
        QueryErrorKind::Limit,
        format!("the service dependency graph exceeds the limit of {LINKS_MAX} pairs"),
    ))
}

/// Adds up the call counts of all storage nodes. Fails above [`LINKS_MAX`] pairs.
pub fn merge(replies: Vec<DependenciesReply>) -> Result<DependenciesReply, QueryError> {
    let mut merged = DependenciesReply::default();
    for reply in replies {
        for (pair, count) in reply.calls {
            *merged.calls.entry(pair).or_default() += count;
        }
    }
    bounded(&merged)?;
    Ok(merged)
}
