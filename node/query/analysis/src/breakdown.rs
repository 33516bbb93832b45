//! Explains the latency of one trace: its critical path and its repeated calls.

use std::cmp::Reverse;

use oteld_columnar::model::SpanRow;
use oteld_columnar::scan::ScanBudget;
use oteld_query_foundation::QueryError;

use super::trace::{Operation, Operations, Trace, TraceOverview};

/// A span that calls the same operation this many times suggests an N+1 query.
pub(super) const REPETITIONS_MIN: usize = 5;

#[derive(Clone, Debug, PartialEq)]
pub struct Breakdown {
    pub overview: TraceOverview,
    /// The spans that determine the root's duration, in order of their first appearance. Their times add up to it.
    pub critical_path: Vec<CriticalSpan>,
    /// Sorted by descending total duration.
    pub repeated_calls: Vec<RepeatedCall>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct CriticalSpan {
    pub span_id: [u8; 8],
    pub operation: Operation,
    /// The number of ancestors.
    pub depth: usize,
    /// The time for which this span itself, and none of its children, is on the critical path.
    pub critical_nanos: u64,
    pub duration_nanos: u64,
}

/// The children of one span that have the same operation.
#[derive(Clone, Debug, PartialEq)]
pub struct RepeatedCall {
    pub parent_span_id: [u8; 8],
    pub parent: Operation,
    pub child: Operation,
    pub calls: u64,
    pub total_nanos: u64,
}

impl Breakdown {
    /// Analyzes the spans of one trace, which must be sorted by start and not empty.
    ///
    /// # Errors
    /// If the query exceeds its memory budget.
    pub fn of(rows: &[SpanRow], budget: &ScanBudget) -> Result<Self, QueryError> {
        let mut operations = Operations::new(budget);
        let trace = Trace::of_rows(rows, &mut operations, budget)?;
        budget.reserve(rows.iter().map(|row| size_of::<CriticalSpan>() + 2 * row.span.name.len()).sum())?;
        let name = |span: usize| operations.get(trace.spans[span].operation.number);
        let critical = |(span, depth, critical_nanos): (usize, usize, u64)| {
            let span_id = trace.spans[span].span_id;
            let duration_nanos = trace.spans[span].duration();
            CriticalSpan { span_id, operation: name(span), depth, critical_nanos, duration_nanos }
        };
        let mut repeated_calls = Vec::new();
        let mut scratch = Vec::new();
        for parent in 0..trace.spans.len() {
            trace.each_child_group(parent, &mut scratch, |group| {
                repeated_calls.extend((group.len() >= REPETITIONS_MIN).then(|| RepeatedCall {
                    parent_span_id: trace.spans[parent].span_id,
                    parent: name(parent),
                    child: name(group[0]),
                    calls: group.len() as u64,
                    total_nanos:
                        group.iter().map(|child| trace.spans[*child].duration()).fold(0, u64::saturating_add),
                }));
            });
        }
        repeated_calls.sort_by_key(|call| Reverse(call.total_nanos));
        let critical_path = critical_path(&trace).into_iter().map(critical).collect();
        Ok(Breakdown { overview: trace.overview(&operations), critical_path, repeated_calls })
    }
}

/// Returns each span on the critical path in depth-first order, with its depth and its own time on the path.
///
/// Going back from a span's end, the path follows the child that ended last, and then the last one that ended before that
/// child started (Zhang et al., "CRISP: Critical Path Analysis of Large-Scale Microservice Architectures", 2022).
fn critical_path(trace: &Trace) -> Vec<(usize, usize, u64)> {
    let root = trace.main_root();
    // Each span comes with the part of its own interval that is on the path.
    let mut path = Vec::new();
    let mut pending = vec![(root, 0, trace.spans[root].start..trace.spans[root].end)];
    while let Some((span, depth, interval)) = pending.pop() {
        let mut own = interval.end - interval.start;
        if let Some(callee) = trace.callee(span).filter(|callee| callee.duration() <= own) {
            // A call is placed by its duration, because the clocks of the services may differ.
            pending.push((trace.children(span)[0], depth + 1, callee.start..callee.end));
            path.push((span, depth, own - callee.duration()));
            continue;
        }
        let clip = |child: &usize| {
            let [start, end] = [trace.spans[*child].start, trace.spans[*child].end]
                .map(|time| time.clamp(interval.start, interval.end));
            (Reverse(end), start, *child)
        };
        let mut children: Vec<_> = trace.children(span).iter().map(clip).collect();
        children.sort_unstable();
        let mut cursor = interval.end;
        for (Reverse(end), start, child) in children {
            // Sequential calls can overlap slightly, for example if timestamps are rounded.
            let overlap = end.saturating_sub(cursor);
            if start < end && overlap <= (end - start) / 100 {
                pending.push((child, depth + 1, start..end - overlap));
                (own, cursor) = (own - (end - overlap - start), start);
            }
        }
        path.push((span, depth, own));
    }
    path
}
