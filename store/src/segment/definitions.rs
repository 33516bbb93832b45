//! The definitions section of a segment: one table each of resources, scopes, metrics, and series or streams.
//!
//! Layout: the resource, scope and metric counts (varints), their three tables, then either the series
//! (resource, scope and metric indices, followed by ids and attributes) or the streams. The series or stream
//! count is stored in the directory.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use super::metric_index::MetricIndex;
use super::{Group, interner};
use crate::column::{
    Effort, FormatError, Reader, Selection, Table, TableFormat, integers, put_varint, table,
};
use crate::entities::{self, Entities, Owner, collect};
use crate::model::{Metric, Series, SeriesId, Signal, Stream};
use crate::page::PageDictionary;

/// The series or streams that a segment's rows reference by index, ordered by (shard, tenant).
#[derive(Debug)]
pub(super) enum SegmentDictionary {
    Series(Vec<Arc<Series>>),
    /// Series that are loaded on demand, per metric.
    LazySeries(MetricIndex),
    Streams(Vec<Arc<Stream>>),
}

impl Drop for SegmentDictionary {
    fn drop(&mut self) {
        match self {
            SegmentDictionary::Series(series) => interner::release_series(series),
            SegmentDictionary::LazySeries(_) => {}
            SegmentDictionary::Streams(streams) => interner::release_streams(streams),
        }
    }
}

impl SegmentDictionary {
    /// Returns the dictionary's memory usage in bytes, excluding the interned series or streams.
    pub(super) fn memory_bytes(&self) -> usize {
        match self {
            SegmentDictionary::LazySeries(index) => index.memory_bytes(),
            SegmentDictionary::Series(_) | SegmentDictionary::Streams(_) => 0,
        }
    }

    pub(super) fn as_page_dictionary(&self) -> PageDictionary<'_> {
        match self {
            SegmentDictionary::Series(series) => PageDictionary::Series(series),
            // Scans select these rows by series index and do not need the dictionary.
            SegmentDictionary::LazySeries(_) => PageDictionary::Series(&[]),
            SegmentDictionary::Streams(streams) => PageDictionary::Streams(streams),
        }
    }

    /// Returns whether series or stream ids are unique within each (shard, tenant) group. If not, the rows of
    /// a dictionary entry may not be contiguous.
    pub(super) fn has_unique_ids(&self, groups: &[Group]) -> bool {
        match self {
            SegmentDictionary::Series(series) => has_unique_ids(series, groups, |series| series.id),
            SegmentDictionary::LazySeries(_) => true,
            SegmentDictionary::Streams(streams) => has_unique_ids(streams, groups, |stream| stream.id),
        }
    }
}

/// Returns whether series or stream ids are unique within each group. Assumes that duplicates are adjacent.
fn has_unique_ids<T, I: PartialEq>(items: &[T], groups: &[Group], id: impl Fn(&T) -> I) -> bool {
    let of_group = |group: &Group| items.get(group.entries.clone()).unwrap_or_default();
    groups.iter().all(|group| of_group(group).windows(2).all(|pair| id(&pair[0]) != id(&pair[1])))
}

/// Column ids for the resource, scope and metric index of each series. Series ids and attributes follow in a
/// separate table.
mod owner {
    use crate::column::Column;

    pub(super) const RESOURCE: Column = Column::first(1);
    pub(super) const SCOPE: Column = Column::first(2);
    pub(super) const METRIC: Column = Column::first(3);
}

pub(super) fn encode(
    effort: Effort,
    format: TableFormat,
    signal: Signal,
    entities: &Entities,
    series: &[(Arc<Series>, Owner)],
    streams: &[(Arc<Stream>, Owner)],
) -> Vec<u8> {
    let mut out = Vec::new();
    let (resources, scopes, metrics) = (&entities.resources, &entities.scopes, &entities.metrics);
    put_varint(&mut out, resources.items.len() as u64);
    put_varint(&mut out, scopes.items.len() as u64);
    put_varint(&mut out, metrics.items.len() as u64);
    entities::encode_resources(
        &mut out,
        effort,
        format,
        &resources.items.iter().map(|item| &**item).collect::<Vec<_>>(),
    );
    entities::encode_scopes(
        &mut out,
        effort,
        format,
        &scopes.items.iter().map(|item| &**item).collect::<Vec<_>>(),
    );
    entities::encode_metrics(
        &mut out,
        effort,
        format,
        &metrics.items.iter().map(|item| &**item).collect::<Vec<_>>(),
    );
    match signal {
        Signal::Metrics => {
            let owner = |of: fn(&Owner) -> u32| series.iter().map(move |(_, owner)| i64::from(of(owner)));
            table::write(&mut out, effort, format, |table| {
                table.column(owner::RESOURCE, |out, effort| {
                    integers::encode(out, effort, owner(|of| of.resource))
                });
                table.column(owner::SCOPE, |out, effort| integers::encode(out, effort, owner(|of| of.scope)));
                table.column(owner::METRIC, |out, effort| {
                    integers::encode(out, effort, owner(|of| of.metric))
                });
            });
            let series: Vec<&Series> = series.iter().map(|(series, _)| &**series).collect();
            entities::encode_series(&mut out, effort, format, &series);
        }
        Signal::Logs | Signal::Traces => {
            let streams: Vec<(&Stream, Owner)> =
                streams.iter().map(|(stream, owner)| (&**stream, *owner)).collect();
            entities::encode_streams(&mut out, effort, format, &streams);
        }
    }
    out
}

pub(super) fn decode(
    bytes: &[u8],
    format: TableFormat,
    signal: Signal,
    names: usize,
) -> Result<SegmentDictionary, FormatError> {
    let mut reader = Reader::new(bytes, "definitions");
    let names = reader.check_count(names as u64)?;
    if signal == Signal::Metrics {
        let mut series = decode_series(&mut reader, format, &Selection::all(names))?;
        reader.finish()?;
        interner::intern_series(&mut series);
        return Ok(SegmentDictionary::Series(series));
    }
    let (resources, scopes, metrics) = (reader.count()?, reader.count()?, reader.count()?);
    let resources = entities::decode_resources(&mut reader, format, resources)?;
    let scopes = entities::decode_scopes(&mut reader, format, scopes)?;
    entities::decode_metrics(&mut reader, format, metrics)?;
    let mut streams = entities::decode_streams(&mut reader, format, names, &resources, &scopes)?;
    reader.finish()?;
    interner::intern_streams(&mut streams);
    Ok(SegmentDictionary::Streams(streams))
}

/// Decodes the selected series of a segment. For the legacy positional table format, `selection` must include
/// every series.
pub(super) fn decode_series(
    reader: &mut Reader<'_>,
    format: TableFormat,
    selection: &Selection,
) -> Result<Vec<Arc<Series>>, FormatError> {
    let (resource_count, scopes, metrics) = (reader.count()?, reader.count()?, reader.count()?);
    let mut at_resources = reader.clone();
    let all_resources = match selection.is_all() {
        true => Some(entities::decode_resources(reader, format, resource_count)?),
        // Opening the table advances the reader past it.
        false => Table::open(reader, format).map(|_| None)?,
    };
    let scopes = entities::decode_scopes(reader, format, scopes)?;
    let metrics = entities::decode_metrics(reader, format, metrics)?;
    let mut table = Table::open(reader, format)?;
    let mut owner = |column, limit| {
        table.read_required(column, selection, |reader, selection| {
            integers::decode_indices(reader, selection, limit)
        })
    };
    let mut of_resource = owner(owner::RESOURCE, resource_count)?;
    let mut of_scope = owner(owner::SCOPE, scopes.len())?.into_iter();
    let mut of_metric = owner(owner::METRIC, metrics.len())?.into_iter();
    let resources = match all_resources {
        Some(all) => all,
        None => {
            let needed: BTreeSet<usize> = of_resource.iter().copied().collect();
            let places: HashMap<usize, usize> = needed.iter().copied().zip(0..).collect();
            of_resource.iter_mut().for_each(|of| *of = places[of]);
            let needed = Selection::of(resource_count, needed.into_iter().map(|of| of..of + 1));
            entities::decode_selected_resources(&mut at_resources, format, &needed)?
        }
    };
    let mut of_resource = of_resource.into_iter();
    let mut series = entities::decode_series(reader, format, selection)?.into_iter();
    collect(reader.invalid(), selection.len(), || {
        let (id, attributes) = series.next()?;
        Some(Arc::new(Series {
            id,
            resource: resources[of_resource.next()?].clone(),
            scope: scopes[of_scope.next()?].clone(),
            metric: metrics[of_metric.next()?].clone(),
            attributes,
        }))
    })
}

/// Lists a segment's metrics and, for each series, its id and the metric it belongs to.
pub(super) struct SeriesOwners {
    pub(super) metrics: Vec<Arc<Metric>>,
    pub(super) of_metric: Vec<usize>,
    pub(super) ids: Vec<SeriesId>,
}

/// Decodes the metric and id of each series, skipping attributes. Requires a table format with column ids.
pub(super) fn decode_owners(
    bytes: &[u8],
    format: TableFormat,
    names: usize,
) -> Result<SeriesOwners, FormatError> {
    let mut reader = Reader::new(bytes, "definitions");
    let names = reader.check_count(names as u64)?;
    let (_, _, metrics) = (reader.count()?, reader.count()?, reader.count()?);
    // Skip resources and scopes: opening a table advances the reader past it.
    for _ in 0..2 {
        Table::open(&mut reader, format)?;
    }
    let metrics = entities::decode_metrics(&mut reader, format, metrics)?;
    let mut table = Table::open(&mut reader, format)?;
    let of_metric = table.read_required(owner::METRIC, &Selection::all(names), |reader, all| {
        integers::decode_indices(reader, all, metrics.len())
    })?;
    let ids = entities::decode_series_ids(&mut reader, format, names)?;
    Ok(SeriesOwners { metrics, of_metric, ids })
}
