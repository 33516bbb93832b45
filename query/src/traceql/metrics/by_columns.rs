//! Fast path for TraceQL metrics queries that need only a few span columns. No spans are materialized.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use foldhash::{HashMap, HashMapExt};
use oteld_store::model::{Span, SpanRow};
use oteld_store::scan::SpanColumns;

use super::{Group, MetricsReply, MetricsRequest, Summary, check_limit, first};
use crate::traceql::ast::{AttributeScope, Field};
use crate::traceql::fields::Subject;
use crate::traceql::{candidates, scope_of};
use crate::{LeafContext, QueryError};

/// Computes a storage node's partial aggregates from span columns. Returns `None` if the fast path does not
/// apply.
pub(super) fn leaf(
    context: &LeafContext<'_>,
    request: &MetricsRequest,
) -> Result<Option<MetricsReply>, QueryError> {
    let is_columnar = request.by.iter().all(is_in_columns)
        && request.of.as_ref().is_none_or(|field| *field == Field::Duration);
    let Some(condition) = candidates::exact(&request.query).filter(|_| is_columnar) else { return Ok(None) };
    let mut counter =
        Counter { context, request, groups: BTreeMap::new(), summaries: HashMap::new(), spans: 0, traces: 0 };
    let mut failed = None;
    let scope = scope_of(context, &request.intervals.time_unix_nano());
    let is_complete =
        context.scan.span_columns(&scope, context.budget, &condition, &mut |columns| match counter
            .add(columns)
        {
            Ok(()) => ControlFlow::Continue(()),
            Err(error) => {
                failed = Some(error);
                ControlFlow::Break(())
            }
        })?;
    match failed {
        Some(error) => Err(error),
        None => Ok(is_complete.then(|| counter.into_reply())),
    }
}

fn is_in_columns(field: &Field) -> bool {
    use AttributeScope::{Instrumentation, Resource};
    match field {
        Field::Name | Field::Kind | Field::Status | Field::ScopeName | Field::ScopeVersion => true,
        Field::Attribute { scope, .. } => matches!(scope, Resource | Instrumentation),
        _ => false,
    }
}

struct Counter<'a> {
    context: &'a LeafContext<'a>,
    request: &'a MetricsRequest,
    /// Maps each grouping key to its group id.
    groups: BTreeMap<Group, usize>,
    /// The aggregates per (group id, interval index).
    summaries: HashMap<(usize, u32), Summary>,
    spans: u64,
    traces: u64,
}

impl Counter<'_> {
    fn add(&mut self, columns: &SpanColumns<'_>) -> Result<(), QueryError> {
        self.spans += columns.stream.len() as u64;
        self.traces += columns.trace_count;
        let is_by_name = self.request.by.contains(&Field::Name);
        // Per-page cache of group ids, keyed by every column that can affect the group.
        let mut known: HashMap<(usize, usize, u8, u8), usize> = HashMap::new();
        for (row, start_unix_nano) in columns.start_unix_nano.iter().enumerate() {
            let Some(interval) = self.request.intervals.of(*start_unix_nano) else { continue };
            let name = if is_by_name { Arc::as_ptr(&columns.name[row]).addr() } else { 0 };
            let key = (columns.stream[row], name, columns.kind[row], columns.status_code[row]);
            let group = *known.entry(key).or_insert_with(|| self.group(columns, row));
            let value = match self.request.of {
                None => 1.0,
                Some(_) => {
                    let end = start_unix_nano.wrapping_add(columns.duration_nanos[row]);
                    end.saturating_sub(*start_unix_nano) as f64
                }
            };
            let summary = self.summaries.entry((group, interval)).or_default();
            summary.add(value, self.request.with_histogram);
        }
        check_limit("series", self.groups.len(), self.context.limits.series_max)?;
        check_limit("samples", self.summaries.len(), self.context.limits.samples_max)
    }

    fn group(&mut self, columns: &SpanColumns<'_>, row: usize) -> usize {
        let span = Span {
            name: columns.name[row].clone(),
            kind: columns.kind[row],
            status_code: columns.status_code[row],
            ..Span::default()
        };
        let row = SpanRow { stream: columns.streams[columns.stream[row]].clone(), span };
        let group = self.request.by.iter().map(|field| first(Subject::alone(&row), field)).collect();
        let next = self.groups.len();
        *self.groups.entry(group).or_insert(next)
    }

    fn into_reply(self) -> MetricsReply {
        let mut groups: Vec<Group> = vec![Group::new(); self.groups.len()];
        self.groups.into_iter().for_each(|(group, number)| groups[number] = group);
        let mut reply = MetricsReply {
            inspected_spans: self.spans,
            inspected_traces: self.traces,
            ..MetricsReply::default()
        };
        for ((group, interval), summary) in self.summaries {
            reply.series.entry(groups[group].clone()).or_default().insert(interval, summary);
        }
        reply
    }
}
