//! Runs scans and collects their rows.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use oteld_columnar::model::{Shard, Signal, Span, SpanRow, Tenant};
use oteld_columnar::scan::{
    Deduplication, Flow, Order, Predicate, Projection, Scan, ScanBudget, ScanError, ScanRequest, ScanScope,
};

use crate::world::SHARDS;

/// Returns the scope of all rows of the default tenant.
pub(crate) fn scope() -> ScanScope {
    ScanScope {
        tenant: Tenant::default(),
        shards: Arc::new((0..SHARDS).map(Shard).collect()),
        time_unix_nano: 0..u64::MAX,
    }
}

/// Returns an unordered request for deduplicated rows.
pub(crate) fn request<'a>(
    signal: Signal,
    scope: &'a ScanScope,
    predicate: &'a Predicate<'a>,
) -> ScanRequest<'a> {
    ScanRequest::new(signal, scope, predicate)
}

pub(crate) fn spans(scan: &dyn Scan, request: &ScanRequest<'_>, budget: &ScanBudget) -> Vec<SpanRow> {
    let mut spans = Vec::new();
    scan.scan(request, budget, &mut |batch| {
        spans.extend(batch.spans(&Projection::ALL)?);
        Ok(Flow::Continue)
    })
    .unwrap();
    spans
}

/// Returns the traces as [`Deduplication::WholeTraces`] groups them, sorted by id.
pub(crate) fn traces(
    scan: &dyn Scan,
    scope: &ScanScope,
    budget: &ScanBudget,
    order: Order,
    projection: &Projection<'_>,
) -> Result<Vec<Vec<SpanRow>>, ScanError> {
    let request = ScanRequest {
        order,
        deduplication: Deduplication::WholeTraces,
        ..ScanRequest::new(Signal::Traces, scope, &Predicate::True)
    };
    let mut traces = Vec::new();
    scan.scan(&request, budget, &mut |batch| {
        traces.extend(
            batch.spans(projection)?.chunk_by(|a, b| a.span.trace_id == b.span.trace_id).map(<[_]>::to_vec),
        );
        Ok(Flow::Continue)
    })?;
    traces.sort_by_key(|spans| spans[0].span.trace_id);
    Ok(traces)
}

pub(crate) fn traces_by_id(
    scan: &dyn Scan,
    scope: &ScanScope,
    budget: &ScanBudget,
    ids: &BTreeSet<[u8; 16]>,
    projection: &Projection<'_>,
) -> Vec<Vec<SpanRow>> {
    let mut traces = Vec::new();
    scan.traces_by_id(scope, budget, ids, projection, &mut |spans| {
        traces.push(spans);
        ControlFlow::Continue(())
    })
    .unwrap();
    traces
}

/// Returns the duration of a span in nanoseconds.
pub(crate) fn duration(span: &Span) -> u64 {
    span.end_time_unix_nano.saturating_sub(span.start_time_unix_nano)
}

pub(crate) fn sorted<T: Ord>(items: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut items = Vec::from_iter(items);
    items.sort();
    items
}
