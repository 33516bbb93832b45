//! Streams the spans that a query selects to a metrics function, from columns if possible and else from whole traces.

use std::collections::BTreeSet;
use std::ops::Range;

use oteld_columnar::model::{Signal, SpanRow, Stream};
use oteld_columnar::scan::{ColumnBatch, Flow, FormatError, Phase, Profile, ScanRequest, StreamColumn};
use oteld_query_foundation::subquery::NewestTraces;
use oteld_query_foundation::vectorized::{BatchError, TimeBuckets};
use oteld_query_foundation::{LeafContext, QueryError};

use super::ast::{AttributeScope, Field, Spanset};
use super::columns::Column;
use super::fields::Subject;
use super::filter::Filter;
use super::projection::SpanProjection;
use super::trace::TraceFacts;
use super::trace_range::TraceRange;
use super::whole_traces::TraceReader;

/// Some of the selected spans.
#[derive(Clone, Copy)]
pub(super) enum Spans<'a, 'p> {
    Batch(&'a ColumnBatch<'p>),
    /// A trace, and the sorted indexes of its selected spans.
    Trace(&'a TraceFacts<'a>, &'a [usize]),
}

/// The amount of data that a scan examined.
#[derive(Default)]
pub(super) struct ScanCounts {
    /// The number of traces evaluated as a whole.
    pub(super) traces: u64,
    pub(super) spans: u64,
}

/// What the visitor of a scan needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Needs {
    /// The spans that overlap the range.
    Spans,
    /// Only those that [start](ScanRequest::by_start) in it. The filter must not need whole traces.
    StartingSpans,
    WholeTraces,
}

/// Visits each span in `time` that `filter` selects. Reads whole traces if the filter or the visitor needs them.
pub(super) fn scan(
    context: &LeafContext<'_>,
    time: Range<u64>,
    filter: &Filter,
    projection: SpanProjection,
    needs: Needs,
    visit: &mut dyn FnMut(Spans<'_, '_>) -> Result<Flow, BatchError>,
) -> Result<ScanCounts, QueryError> {
    let mut inspected = ScanCounts::default();
    let profile = context.budget.profile();
    if needs == Needs::WholeTraces || filter.needs_whole() {
        // Every partition of a scan by start would read all traces.
        assert!(needs != Needs::StartingSpans, "the filter needs whole traces");
        TraceReader::new(context, TraceRange::new(time), filter, projection).scan_selected(
            |facts, selected| {
                inspected.traces += 1;
                inspected.spans += facts.spans.len() as u64;
                match visit(Spans::Trace(facts, selected)) {
                    Ok(flow) => Ok(flow),
                    Err(BatchError::Scan(error)) => Err(error.into()),
                    Err(BatchError::Query(error)) => Err(error),
                }
            },
        )?;
        return Ok(inspected);
    }
    let scope = &context.scope(&time);
    let predicate = &filter.root.predicate();
    let request = ScanRequest {
        candidates: Some(&|batch| filter.candidates(batch, profile)),
        by_start: needs == Needs::StartingSpans,
        ..ScanRequest::new(Signal::Traces, scope, predicate)
    };
    projection.scan(context, request, &mut |mut batch| {
        inspected.spans += batch.len() as u64;
        let timer = profile.time(Phase::Filter);
        batch.retain(&filter.candidates(&batch, profile)?);
        drop(timer);
        let _timer = profile.time(Phase::Aggregate);
        visit(Spans::Batch(&batch))
    })?;
    Ok(inspected)
}

/// Adds the trace ids of the spans that `query` selects, for a semi-join.
pub fn collect_traces(
    context: &LeafContext<'_>,
    query: &Spanset,
    time_unix_nano: &Range<u64>,
    traces: &mut NewestTraces,
) -> Result<(), QueryError> {
    let filter = Filter::new(query)?;
    let mut memory = context.budget.reservation();
    scan(context, time_unix_nano.clone(), &filter, filter.projection.clone(), Needs::Spans, &mut |spans| {
        spans.trace_ids()?.into_iter().zip(spans.times()?).for_each(|(id, time)| traces.add(id, time));
        memory.resize(traces.memory_bytes())?;
        Ok(Flow::Continue)
    })?;
    Ok(())
}

impl Spans<'_, '_> {
    /// Reads a field. `filter` is the one that selected the spans.
    pub(super) fn column(self, filter: &Filter, field: &Field) -> Result<Column, FormatError> {
        match self {
            Spans::Batch(batch) => Column::read(batch, filter, field),
            Spans::Trace(facts, selected) => {
                let subjects = selected.iter().map(|index| Subject::of_trace(facts, *index));
                Ok(Column::of_subjects(subjects, filter, field))
            }
        }
    }

    /// Returns the start times in Unix nanoseconds.
    pub(super) fn times(self) -> Result<Vec<u64>, FormatError> {
        Ok(match self {
            Spans::Batch(batch) => batch.times()?.to_vec(),
            Spans::Trace(facts, selected) => {
                selected.iter().map(|index| facts.spans[*index].span.start_time_unix_nano).collect()
            }
        })
    }

    pub(super) fn buckets(self, buckets: &TimeBuckets) -> Result<Vec<u32>, FormatError> {
        Ok(match self {
            Spans::Batch(batch) => buckets.assign(batch)?.into_vec(),
            Spans::Trace(..) => self.times()?.into_iter().map(|time| buckets.of(time)).collect(),
        })
    }

    pub(super) fn trace_ids(self) -> Result<Vec<[u8; 16]>, FormatError> {
        match self {
            Spans::Batch(batch) => batch.trace_ids(),
            Spans::Trace(facts, selected) => Ok(vec![facts.spans[0].span.trace_id; selected.len()]),
        }
    }

    /// Returns whether another filter selects each span. If that filter needs whole traces, the scan must read them.
    pub(super) fn matches(self, filter: &Filter, profile: &Profile) -> Result<Vec<bool>, FormatError> {
        match self {
            Spans::Batch(batch) => filter.candidates(batch, profile),
            Spans::Trace(facts, selected) => {
                let matching = filter.root.select(facts, selected);
                Ok(selected.iter().map(|index| matching.binary_search(index).is_ok()).collect())
            }
        }
    }

    /// Lists the attributes of the spans, and of their resources and instrumentation scopes.
    pub(super) fn attributes(self) -> Result<Vec<Field>, FormatError> {
        let mut keys = BTreeSet::new();
        match self {
            Spans::Batch(batch) => {
                keys.extend(batch.attribute_keys()?.into_iter().map(|key| (AttributeScope::Span, key)));
                let StreamColumn { streams, indices, .. } = batch.streams()?;
                let mut is_unseen = vec![true; streams.len()];
                let used = indices.iter().filter(|index| std::mem::take(&mut is_unseen[**index as usize]));
                keys.extend(used.flat_map(|index| stream_keys(streams[*index as usize])));
            }
            Spans::Trace(facts, selected) => {
                for SpanRow { stream, span } in selected.iter().map(|index| &facts.spans[*index]) {
                    keys.extend(span.attributes.iter().map(|(key, _)| (AttributeScope::Span, key)));
                    keys.extend(stream_keys(stream));
                }
            }
        }
        Ok(keys.into_iter().map(|(scope, key)| Field::Attribute { scope, key: key.to_owned() }).collect())
    }
}

fn stream_keys(stream: &Stream) -> impl Iterator<Item = (AttributeScope, &str)> {
    let of_resource = stream.resource.attributes.iter().map(|(key, _)| (AttributeScope::Resource, key));
    of_resource.chain(stream.scope.attributes.iter().map(|(key, _)| (AttributeScope::Instrumentation, key)))
}
