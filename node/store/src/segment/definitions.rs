//! The definitions section of a segment: one table each of resources, scopes, metrics, and series or streams.
//!
//! Layout: the resource, scope and metric counts (varints), their three tables, then either the series
//! (resource, scope and metric indices, followed by ids and attributes) or the streams. The series or stream
//! count is stored in the directory. Since [`TableFormat::SeriesIndexed`], series are stored as
//! [`super::series_writer`] describes instead.

use std::sync::Arc;

use super::series_index::StoredSeries;
use super::{Group, interner};
use crate::column::{
    Effort, FormatError, Reader, Selection, Table, TableFormat, integers, put_varint, table,
};
use crate::entities::{self, Entities, Owner};
use crate::model::{Series, Signal, Stream};
use crate::series::SeriesTable;

/// The series or streams that a segment's rows reference by index, ordered by (shard, tenant).
#[derive(Debug)]
pub(super) enum SegmentDictionary {
    Series(Box<StoredSeries>),
    /// The series of an older file, indexed when it was loaded.
    LegacySeries(Box<SeriesTable>),
    Streams(Vec<Arc<Stream>>),
}

impl Drop for SegmentDictionary {
    fn drop(&mut self) {
        if let SegmentDictionary::Streams(streams) = self {
            interner::release_streams(streams);
        }
    }
}

impl SegmentDictionary {
    /// Returns the dictionary's memory usage in bytes, excluding the interned streams.
    pub(super) fn memory_bytes(&self) -> usize {
        match self {
            SegmentDictionary::Series(stored) => stored.memory_bytes(),
            SegmentDictionary::LegacySeries(table) => table.memory_bytes(),
            SegmentDictionary::Streams(_) => 0,
        }
    }

    /// Returns the streams; empty for a metrics segment.
    pub(super) fn streams(&self) -> &[Arc<Stream>] {
        if let SegmentDictionary::Streams(streams) = self { streams } else { &[] }
    }

    /// Returns whether the rows of each entry are contiguous, provided that rows are sorted by series or stream. The
    /// rows of entries with the same id are interleaved, except in the series index.
    pub(super) fn has_contiguous_rows(&self, groups: &[Group]) -> bool {
        match self {
            SegmentDictionary::Series(_) => true,
            SegmentDictionary::LegacySeries(table) => {
                has_unique_ids(groups, |entry| table.get(entry as u32).id)
            }
            SegmentDictionary::Streams(streams) => has_unique_ids(groups, |entry| streams[entry].id),
        }
    }
}

/// Returns whether series or stream ids are unique within each group. Assumes that duplicates are adjacent.
fn has_unique_ids<I: PartialEq>(groups: &[Group], id: impl Fn(usize) -> I) -> bool {
    groups.iter().all(|group| group.entries.clone().skip(1).all(|entry| id(entry - 1) != id(entry)))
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
        let table = decode_series(&mut reader, format, names)?;
        reader.finish()?;
        return Ok(SegmentDictionary::LegacySeries(Box::new(table)));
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

fn decode_series(
    reader: &mut Reader<'_>,
    format: TableFormat,
    count: usize,
) -> Result<SeriesTable, FormatError> {
    let (resources, scopes, metrics) = (reader.count()?, reader.count()?, reader.count()?);
    let resources = entities::decode_resources(reader, format, resources)?;
    let scopes = entities::decode_scopes(reader, format, scopes)?;
    let metrics = entities::decode_metrics(reader, format, metrics)?;
    let (mut table, all) = (Table::open(reader, format)?, Selection::all(count));
    let mut owner = |column, limit| {
        table.read_required(column, &all, |reader, all| integers::decode_indices(reader, all, limit))
    };
    let of_resource = owner(owner::RESOURCE, resources.len())?;
    let (of_scope, of_metric) = (owner(owner::SCOPE, scopes.len())?, owner(owner::METRIC, metrics.len())?);
    let mut series = SeriesTable::default();
    for (entry, (id, attributes)) in entities::decode_series(reader, format, &all)?.into_iter().enumerate() {
        let (resource, scope) = (resources[of_resource[entry]].clone(), scopes[of_scope[entry]].clone());
        series.push(&Series { id, resource, scope, metric: metrics[of_metric[entry]].clone(), attributes });
    }
    series.update_postings();
    if series.len() == count { Ok(series) } else { Err(reader.invalid()) }
}
