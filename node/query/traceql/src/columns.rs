//! TraceQL fields as vectors: the columnar counterpart of [`Subject::items`].

use std::ops::{ControlFlow, Range};

use oteld_columnar::model::{AnyValue, SpanRow};
use oteld_columnar::scan::{self, ColumnBatch, FormatError, Scalar, Vector};
use oteld_query_foundation::vectorized::hex_vector;

use super::ast::{AttributeScope, Field};
use super::fields::{Parts, Subject, value_items};
use super::filter::Filter;
use super::item::Item;
use super::pipeline::any_value;
use super::stream_fields;

/// The TraceQL type of the integers in a column.
#[derive(Clone, Copy)]
enum IntType {
    Int,
    Bool,
    Status,
    Kind,
    /// Nanoseconds, as the bits of a `u64`.
    Duration,
    /// Nanoseconds, possibly negative.
    Offset,
}

/// The values of a field, one scalar or array per span.
#[derive(Clone)]
pub(super) struct Column {
    pub(super) vector: Vector,
    ints: IntType,
}

impl Column {
    pub(super) fn new(field: &Field, vector: Vector) -> Self {
        let ints = match field {
            Field::IsRoot => IntType::Bool,
            Field::Status => IntType::Status,
            Field::Kind => IntType::Kind,
            Field::Duration | Field::TraceDuration => IntType::Duration,
            Field::EventTimeSinceStart => IntType::Offset,
            _ => IntType::Int,
        };
        Column { vector, ints }
    }

    /// Reads a field that has a column of its own; `None` for fields of events, links and whole traces.
    pub(super) fn stored(batch: &ColumnBatch<'_>, field: &Field) -> Result<Option<Self>, FormatError> {
        let vector = match field {
            Field::Name => batch.field(scan::Field::SpanName)?,
            Field::Status => batch.field(scan::Field::StatusCode)?,
            Field::StatusMessage => batch.field(scan::Field::StatusMessage)?,
            Field::Kind => batch.field(scan::Field::Kind)?,
            Field::TraceState => batch.field(scan::Field::TraceState)?,
            Field::Duration => {
                Vector::from_ints(batch.durations()?.into_iter().map(|nanos| nanos as i64).collect())
            }
            Field::IsRoot => Vector::from_ints(batch.are_roots()?.into_iter().map(i64::from).collect()),
            Field::SpanId => hex_vector(&batch.span_ids()?, false),
            Field::ParentId => hex_vector(&batch.parent_ids()?, false),
            Field::TraceId => hex_vector(&batch.trace_ids()?, false),
            Field::ScopeName => batch.stream_field(stream_fields::SCOPE_NAME)?,
            Field::ScopeVersion => batch.stream_field(stream_fields::SCOPE_VERSION)?,
            Field::Attribute { scope, key } => {
                let of_resource = || batch.stream_field(stream_fields::resource_attribute(key));
                match scope {
                    AttributeScope::Any => match batch.attribute_at(key)? {
                        own if own.has_nulls() => own.coalesce(of_resource()?),
                        own => own,
                    },
                    AttributeScope::Resource => of_resource()?,
                    AttributeScope::Span => batch.attribute_at(key)?,
                    AttributeScope::Instrumentation => {
                        batch.stream_field(stream_fields::scope_attribute(key))?
                    }
                    AttributeScope::Event | AttributeScope::Link => return Ok(None),
                }
            }
            _ => return Ok(None),
        };
        Ok(Some(Column::new(field, vector)))
    }

    /// Reads any span-level field. Materializes the spans with events or links if the field belongs to these.
    pub(super) fn read(batch: &ColumnBatch<'_>, filter: &Filter, field: &Field) -> Result<Self, FormatError> {
        if let Some(column) = Column::stored(batch, field)? {
            return Ok(column);
        }
        let mask = may_have(batch, field)?;
        let mut projection = filter.projection.clone();
        projection.add(field);
        let spans: Vec<SpanRow> = projection.read(&batch.subset(&mask))?;
        let column = Column::of_subjects(spans.iter().map(Subject::alone), filter, field);
        Ok(Column { vector: column.vector.scatter(&mask), ..column })
    }

    /// Evaluates a field on spans that `filter` selected. The values of a span's matching events or links form one array.
    pub(super) fn of_subjects<'a>(
        subjects: impl Iterator<Item = Subject<'a>>,
        filter: &Filter,
        field: &Field,
    ) -> Self {
        let parts = Parts::of_field(field);
        let values = subjects.map(|subject| {
            let mut values = Vec::new();
            filter.root.each_matching(parts, subject, &mut |subject| {
                subject.items(field, &mut |item| {
                    values.push(match item {
                        Item::Duration(nanos) => AnyValue::Int(nanos as i64),
                        Item::Status(code) | Item::Kind(code) => AnyValue::Int(code.into()),
                        item => any_value(item),
                    });
                });
                ControlFlow::Continue(())
            });
            if values.len() > 1 { Some(AnyValue::Array(values)) } else { values.pop() }
        });
        Column::new(field, Vector::from_values(values))
    }

    /// Computes the duration or a root field of whole traces, whose rows are `traces`; `None` for other fields.
    pub(super) fn of_traces(
        batch: &ColumnBatch<'_>,
        traces: &[Range<usize>],
        field: &Field,
    ) -> Result<Option<Self>, FormatError> {
        let per_trace = match field {
            Field::TraceDuration => Vector::from_ints(
                trace_times(batch, traces)?.map(|time| (time.end - time.start) as i64).collect(),
            ),
            Field::RootName | Field::RootServiceName => {
                let is_root = batch.are_roots()?;
                let roots: Vec<_> =
                    traces.iter().map(|rows| rows.clone().find(|row| is_root[*row])).collect();
                let values = if *field == Field::RootName {
                    batch.field(scan::Field::SpanName)?
                } else {
                    batch.stream_field(stream_fields::SERVICE)?
                };
                let rows: Vec<u32> = roots.iter().flatten().map(|row| *row as u32).collect();
                let has_root: Vec<bool> = roots.iter().map(Option::is_some).collect();
                let empty = Vector::from_values([Some("".into())]).gather(&vec![0; roots.len()]);
                values.gather(&rows).scatter(&has_root).coalesce(empty)
            }
            _ => return Ok(None),
        };
        Ok(Some(Column::new(field, per_trace.gather(&per_row(traces, 0..)))))
    }

    /// Returns a column of the given rows.
    pub(super) fn gather(&self, rows: &[u32]) -> Self {
        Column { vector: self.vector.clone().gather(rows), ints: self.ints }
    }

    /// Calls `visit` with a value of this column, or with each element if it is an array.
    #[inline(always)]
    pub(super) fn items(&self, value: Option<Scalar<'_>>, mut visit: impl FnMut(Item<'_>)) {
        match value {
            None => {}
            Some(Scalar::Text(text)) => visit(Item::Text(text)),
            Some(Scalar::Bool(value)) => visit(Item::Bool(value)),
            Some(Scalar::Int(value)) => visit(self.int(value)),
            Some(Scalar::Double(value)) => visit(Item::Float(value)),
            Some(Scalar::Other(value)) => {
                value_items(value, &mut |item| {
                    visit(if let Item::Int(value) = item { self.int(value) } else { item })
                });
            }
        }
    }

    #[inline]
    fn int(&self, value: i64) -> Item<'static> {
        match self.ints {
            IntType::Int => Item::Int(value),
            IntType::Bool => Item::Bool(value != 0),
            IntType::Status => Item::Status(value as u8),
            IntType::Kind => Item::Kind(value as u8),
            IntType::Duration => Item::Duration((value as u64).into()),
            IntType::Offset => Item::Duration(value.into()),
        }
    }
}

/// Returns false for the spans that certainly lack an event or link field.
pub(super) fn may_have(batch: &ColumnBatch<'_>, field: &Field) -> Result<Vec<bool>, FormatError> {
    let counts = match field {
        Field::Attribute { scope: AttributeScope::Event, key } if !batch.may_have_event_attribute(key) => {
            return Ok(vec![false; batch.len()]);
        }
        field if field.is_event_level() => scan::Field::EventCount,
        _ => scan::Field::LinkCount,
    };
    Ok(batch.field(counts)?.map(|count| count != Some(Scalar::Int(0))))
}

/// Returns the rows of each trace in a batch of whole traces.
pub(super) fn trace_rows(batch: &ColumnBatch<'_>) -> Result<Vec<Range<usize>>, FormatError> {
    let mut end = 0;
    let rows = |run: &[[u8; 16]]| {
        end += run.len();
        end - run.len()..end
    };
    Ok(batch.trace_ids()?.chunk_by(|a, b| a == b).map(rows).collect())
}

/// Keeps the traces that have a span at which `mask` is true. The spans of a trace must be adjacent.
pub(super) fn retain_traces_with(batch: &mut ColumnBatch<'_>, mask: &[bool]) -> Result<(), FormatError> {
    if mask.contains(&false) {
        let traces = trace_rows(batch)?;
        batch.retain(&per_row(&traces, traces.iter().map(|rows| mask[rows.clone()].contains(&true))));
    }
    Ok(())
}

/// Yields the start and end of each trace in Unix nanoseconds.
pub(super) fn trace_times(
    batch: &ColumnBatch<'_>,
    traces: &[Range<usize>],
) -> Result<impl Iterator<Item = Range<u64>>, FormatError> {
    let starts = batch.times()?;
    let durations = batch.durations()?;
    Ok(traces.iter().map(move |rows| {
        starts[rows.start]..rows.clone().map(|row| starts[row] + durations[row]).fold(0, u64::max)
    }))
}

/// Repeats the value of each trace for all its rows.
pub(super) fn per_row<T: Copy>(traces: &[Range<usize>], values: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut repeated = Vec::with_capacity(traces.last().map_or(0, |rows| rows.end));
    traces.iter().zip(values).for_each(|(rows, value)| repeated.resize(rows.end, value));
    repeated
}
