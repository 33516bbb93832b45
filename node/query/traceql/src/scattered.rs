//! Searches traces whose spans are scattered over the shards of several tenants.
//!
//! No storage node has such a trace as a whole. They only find candidates by conditions on single spans. The front fetches the
//! candidates by id, and evaluates the query itself.

use std::collections::BTreeSet;
use std::sync::Arc;

use oteld_columnar::model::{Rows, Shard, Tenant};
use oteld_columnar::scan::{RowSet, ScanBudget};
use oteld_query_foundation::{LeafContext, Limits, QueryError};

use super::ast::{Expr, Spanset, StructuralMode};
use super::by_id::{self, TracesReply};
use super::search::{self, SearchReply, SearchRequest};

impl Spanset {
    /// Returns a query that selects the spans by which a search finds and ranks the traces of this one, and possibly more.
    /// It is valid for any part of a trace.
    pub fn candidate_spans(&self) -> Spanset {
        match self {
            Spanset::Filter(condition) => Spanset::Filter(of_single_spans(condition)),
            Spanset::And(parts) | Spanset::Or(parts) => {
                Spanset::Or(parts.iter().map(Spanset::candidate_spans).collect())
            }
            Spanset::Related { left, right, .. } => {
                Spanset::Or(vec![left.candidate_spans(), right.candidate_spans()])
            }
            Spanset::Pipeline { of, .. } => of.candidate_spans(),
        }
    }

    /// Returns queries on single spans, each of which selects a span of every trace that matches this one.
    pub fn required_spans(&self) -> Vec<Spanset> {
        match self {
            Spanset::Filter(_) | Spanset::Or(_) => vec![self.candidate_spans()],
            Spanset::And(parts) => parts.iter().flat_map(Spanset::required_spans).collect(),
            Spanset::Related { choice: StructuralMode::Unrelated, right, .. } => right.required_spans(),
            Spanset::Related { left, right, .. } => [left.required_spans(), right.required_spans()].concat(),
            Spanset::Pipeline { of, .. } => of.required_spans(),
        }
    }
}

/// Weakens a condition to one that does not depend on other spans.
fn of_single_spans(condition: &Expr) -> Expr {
    let mut has_trace_field = false;
    condition.fields(&mut |field| has_trace_field |= field.is_trace_level());
    match condition {
        _ if !has_trace_field => condition.clone(),
        Expr::And(parts) => Expr::And(parts.iter().map(of_single_spans).collect()),
        Expr::Or(parts) => Expr::Or(parts.iter().map(of_single_spans).collect()),
        _ => Expr::Const(true),
    }
}

/// Runs a search on whole traces, given the replies of all tenants to their lookup. Blocking.
///
/// A collector may send a span to several tenants. A trace has it once, and matches if it does with the copies of any tenant.
pub fn search_traces(
    mut replies: Vec<TracesReply>,
    request: &SearchRequest,
    limits: &Limits,
    budget: &ScanBudget,
) -> Result<SearchReply, QueryError> {
    let copies: usize = replies.iter().map(TracesReply::span_count).sum();
    let mut found = SearchReply::default();
    for preferred in BTreeSet::from_iter(replies.iter().map(|reply| reply.tenant().to_owned())).iter().rev() {
        replies.sort_by_key(|reply| reply.tenant() == preferred);
        let mut traces = by_id::merge(replies.clone())?;
        let has_duplicates = traces.values().map(Vec::len).sum::<usize>() < copies;
        found.traces.iter().for_each(|summary| _ = traces.remove(&summary.trace_id));

        let tenant = Tenant::default();
        let mut rows = RowSet::default();
        rows.add(&tenant, Shard(0), Rows::Traces(traces.into_values().flatten().collect()));
        let shards = Arc::new(BTreeSet::from([Shard(0)]));
        let matches = search::leaf(&LeafContext { scan: &rows, tenant, shards, budget, limits }, request)?;
        found = search::merge(vec![found, matches], request.limit);
        if !has_duplicates {
            break;
        }
    }
    Ok(found)
}
