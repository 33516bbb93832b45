//! Counts calls between services, by pairs of parent and child spans.
//!
//! Only the fronts of version 0.1.0 send this request, during an upgrade. Later ones read the service statistics.

use std::collections::BTreeMap;
use std::ops::Range;

use foldhash::HashMap;
use oteld_columnar::model::Signal;
use oteld_columnar::scan::{ColumnBatch, Deduplication, Flow, Phase, Projection, ScanRequest};
use oteld_query_foundation::text::scalar_text;
use oteld_query_foundation::vectorized::{self, Distinct, Groups};
use oteld_query_foundation::{LeafContext, QueryError, QueryErrorKind};
use serde::{Deserialize, Serialize};

use super::columns::{retain_traces_with, trace_rows};
use super::stream_fields;
use super::trace_range::TraceRange;
use super::tree::{TreeNode, acyclic_parents};

/// Maximum number of (parent, child) service pairs in a reply.
pub const LINKS_MAX: usize = 10_000;

/// A request for the calls between services.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DependenciesRequest {
    /// Time range in Unix nanoseconds. A call is counted at its child span's start, so counts of adjacent
    /// ranges can be added. The parent must be within two hours of the range.
    pub time_unix_nano: Range<u64>,
}

/// Call counts per (parent, child) service pair. Unnamed services are empty strings. Calls within a service
/// are excluded.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DependenciesReply {
    pub calls: BTreeMap<(String, String), u64>,
}

/// Counts the calls between services in this storage node's traces.
pub fn leaf(
    context: &LeafContext<'_>,
    request: &DependenciesRequest,
) -> Result<DependenciesReply, QueryError> {
    let range = TraceRange::new(request.time_unix_nano.clone());
    let scope = context.scope(&range.with_margin);
    let predicate = range.predicate();
    let starts_in_range = |batch: &ColumnBatch<'_>| {
        Ok(Vec::from_iter(batch.times()?.iter().map(|start| range.queried.contains(start))))
    };
    let scan = ScanRequest {
        projection: Projection { attributes: Some(&|_| false), events: false, ..Projection::ALL },
        deduplication: Deduplication::WholeTraces,
        candidates: Some(&starts_in_range),
        ..ScanRequest::new(Signal::Traces, &scope, &predicate)
    };
    let mut services = Groups::new(context.budget);
    let mut calls = HashMap::<(u32, u32), u64>::default();
    vectorized::scan(context, &scan, &mut |mut batch| {
        let _timer = context.budget.profile().time(Phase::Aggregate);
        let in_range = starts_in_range(&batch)?;
        retain_traces_with(&mut batch, &in_range)?;
        if batch.is_empty() {
            return Ok(Flow::Continue);
        }
        let names = batch.stream_field(stream_fields::SERVICE)?;
        let of_rows = services.assign(Distinct::new(batch.len(), [&names]), |row, key| {
            key.push(&scalar_text(names.get(row)))
        })?;
        let fields = batch
            .span_ids()?
            .into_iter()
            .zip(batch.parent_ids()?)
            .zip(batch.kinds()?)
            .zip(of_rows.into_vec());
        let nodes: Vec<_> = fields
            .map(|(((span_id, parent_id), kind), service)| TreeNode { span_id, parent_id, kind, service })
            .collect();
        let starts = batch.times()?;
        for rows in trace_rows(&batch)? {
            let spans = &nodes[rows.clone()];
            for ((child, parent), start) in spans.iter().zip(acyclic_parents(spans)).zip(&starts[rows]) {
                let caller = parent.map_or(child.service, |parent| spans[parent].service);
                if caller != child.service && request.time_unix_nano.contains(start) {
                    *calls.entry((caller, child.service)).or_default() += 1;
                }
            }
        }
        check_links(calls.len())?;
        Ok(Flow::Continue)
    })?;
    let mut reply = DependenciesReply::default();
    for ((parent, child), count) in calls {
        let [parent, child]: [String; 2] = [parent, child].map(|service| services.fields(service).collect());
        context.budget.reserve(parent.len() + child.len() + 4 * size_of::<String>())?;
        reply.calls.insert((parent, child), count);
    }
    Ok(reply)
}

fn check_links(count: usize) -> Result<(), QueryError> {
    if count <= LINKS_MAX {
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
    check_links(merged.calls.len())?;
    Ok(merged)
}
