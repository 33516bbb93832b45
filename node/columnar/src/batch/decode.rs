//! Decoding of batches.

use std::ops::Range;
use std::sync::Arc;

use super::definition::{Contents, Kind};
use super::{Batch, Definition, Inner};
use crate::column::{FormatError, Reader, Selection};
use crate::entities;
use crate::model::{MetricRow, Signal, Stream};
use crate::page::{OpenPage, PageColumns};
use crate::series::SeriesList;

/// The decoded streams of a batch. Series are not kept in decoded form.
#[derive(Debug)]
pub(super) struct BatchDictionary {
    /// The streams that log records or spans reference by index.
    streams: Vec<Arc<Stream>>,
    /// Byte offset of the encoded rows within the batch body.
    page_start: usize,
}

/// Opens the batch for column reads, like a segment page, restricted to the row indices in `ranges`.
pub(super) fn open(
    batch: &Inner,
    ranges: impl IntoIterator<Item = Range<usize>>,
) -> Result<OpenPage<'_>, FormatError> {
    let dictionary = cached_dictionary(batch)?;
    let bytes = &batch.bytes[batch.body.clone()][dictionary.page_start..];
    let count = Reader::new(bytes, "batch rows").check_count(batch.row_count() as u64)?;
    Ok(OpenPage {
        columns: PageColumns::Loaded(bytes.into()),
        signal: batch.layout.signal,
        summary: None,
        runs: None,
        times: None,
        stream_index: None,
        streams: &dictionary.streams,
        rows: Selection::of(count, ranges),
    })
}

impl Batch {
    /// Opens a metrics batch for reading the rows in `ranges`, which must be sorted.
    pub fn open_rows(
        &self,
        ranges: impl IntoIterator<Item = Range<usize>>,
    ) -> Result<OpenPage<'_>, FormatError> {
        open(&self.0, ranges)
    }

    /// Yields the resolved series lists. Points reference series by index into the concatenated lists.
    pub fn series_lists(&self) -> impl Iterator<Item = &Definition> {
        self.0
            .definitions
            .iter()
            .flatten()
            .map(|definition| &**definition)
            .filter(|definition| definition.kind == Kind::SeriesList)
    }

    /// Materializes the visible rows of `page`, which was opened from this metrics batch.
    pub(super) fn metric_rows(&self, page: &OpenPage<'_>) -> Result<Vec<MetricRow>, FormatError> {
        let mut lists = Vec::new();
        let mut count = 0;
        for list in self.series_lists() {
            let list = SeriesList::decode(&list.bytes)?;
            let start = count;
            count += list.columns.len();
            lists.push((start, list));
        }
        let (references, points) = page.points(count)?;
        let mut series = vec![None; count];
        let row = |(reference, point): (usize, _)| {
            let materialize = || {
                let (start, list) = &lists[lists.partition_point(|(start, _)| *start <= reference) - 1];
                Arc::new(list.dictionary.series(list.columns.get(reference - start)))
            };
            MetricRow { series: series[reference].get_or_insert_with(materialize).clone(), point }
        };
        Ok(references.into_iter().zip(points.into_points()).map(row).collect())
    }
}

fn cached_dictionary(batch: &Inner) -> Result<&BatchDictionary, FormatError> {
    match batch.dictionary.get() {
        Some(dictionary) => Ok(dictionary),
        None => {
            let dictionary = decode_dictionary(batch)?;
            Ok(batch.dictionary.get_or_init(|| dictionary))
        }
    }
}

fn decode_dictionary(batch: &Inner) -> Result<BatchDictionary, FormatError> {
    let references = batch.layout.definitions.iter().zip(&batch.definitions);
    let absent = references.filter_map(|(reference, known)| known.is_none().then_some(reference.hash));
    let absent: Vec<u128> = absent.collect();
    if !absent.is_empty() {
        return Err(FormatError::MissingDefinitions(absent));
    }
    let mut contents = Contents::default();
    batch.definitions.iter().flatten().try_for_each(|definition| contents.add(definition))?;
    if batch.layout.signal == Signal::Metrics {
        return Ok(BatchDictionary { streams: Vec::new(), page_start: 0 });
    }
    let body = &batch.bytes[batch.body.clone()];
    let mut reader = Reader::new(body, "batch streams");
    let count = reader.count()?;
    let streams =
        entities::decode_streams(&mut reader, count, &contents.resources, &contents.scopes)?.entries();
    Ok(BatchDictionary { streams, page_start: body.len() - reader.remaining() })
}
