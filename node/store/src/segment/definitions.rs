//! The definitions section of a segment: the series or streams that its rows reference.
//!
//! Layout for logs and traces: the resource and scope counts (varints), then one table each of resources, scopes and
//! streams. The stream count is stored in the directory. For metrics, see [`super::series_writer`].

use std::sync::Arc;

use oteld_columnar::column::{Effort, FormatError, Reader, put_varint};
use oteld_columnar::entities::{self, Entities, Owner};
use oteld_columnar::model::Stream;

use super::series_index::StoredSeries;
use super::{Group, interner};

/// The series or streams that a segment's rows reference by index, ordered by (shard, tenant).
#[derive(Debug)]
pub(super) enum SegmentDictionary {
    Series(Box<StoredSeries>),
    Streams {
        entries: Vec<Arc<Stream>>,
        /// Each of the entries once.
        interned: Vec<Arc<Stream>>,
    },
}

impl Drop for SegmentDictionary {
    fn drop(&mut self) {
        if let SegmentDictionary::Streams { entries, interned } = self {
            entries.clear();
            interner::release_streams(interned);
        }
    }
}

impl SegmentDictionary {
    /// Returns the dictionary's memory usage in bytes, excluding the interned streams.
    pub(super) fn memory_bytes(&self) -> usize {
        match self {
            SegmentDictionary::Series(stored) => stored.memory_bytes(),
            SegmentDictionary::Streams { entries, .. } => size_of_val(&entries[..]),
        }
    }

    /// Returns the streams; empty for a metrics segment.
    pub(super) fn streams(&self) -> &[Arc<Stream>] {
        if let SegmentDictionary::Streams { entries, .. } = self { entries } else { &[] }
    }

    /// Returns whether the rows of each entry are contiguous, provided that rows are sorted by series or stream. The
    /// rows of entries with the same id are interleaved, except in the series index.
    pub(super) fn has_contiguous_rows(&self, groups: &[Group]) -> bool {
        match self {
            SegmentDictionary::Series(_) => true,
            SegmentDictionary::Streams { entries: streams, .. } => groups.iter().all(|group| {
                group.entries.clone().skip(1).all(|entry| streams[entry - 1].id != streams[entry].id)
            }),
        }
    }
}

/// Encodes the section of a log or trace segment.
pub(super) fn encode(effort: Effort, entities: &Entities, streams: &[(Arc<Stream>, Owner)]) -> Vec<u8> {
    let resources: Vec<_> = entities.resources.items.iter().map(|item| &**item).collect();
    let scopes: Vec<_> = entities.scopes.items.iter().map(|item| &**item).collect();
    let mut out = Vec::new();
    put_varint(&mut out, resources.len() as u64);
    put_varint(&mut out, scopes.len() as u64);
    entities::encode_resources(&mut out, effort, &resources);
    entities::encode_scopes(&mut out, effort, &scopes);
    entities::encode_streams(&mut out, effort, streams);
    out
}

/// Decodes the section of a log or trace segment.
pub(super) fn decode(bytes: &[u8], stream_count: usize) -> Result<SegmentDictionary, FormatError> {
    let mut reader = Reader::new(bytes, "definitions");
    let stream_count = reader.check_count(stream_count as u64)?;
    let resource_count = reader.count()?;
    let scope_count = reader.count()?;
    let resources = entities::decode_resources(&mut reader, resource_count)?;
    let scopes = entities::decode_scopes(&mut reader, scope_count)?;
    let mut streams = entities::decode_streams(&mut reader, stream_count, &resources, &scopes)?;
    reader.finish()?;
    // The interner divides their sizes among their remaining owners.
    drop((resources, scopes));
    interner::intern_streams(&mut streams.distinct);
    Ok(SegmentDictionary::Streams { entries: streams.entries(), interned: streams.distinct })
}
