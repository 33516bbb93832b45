//! Decoding of batches.

use std::ops::Range;
use std::sync::Arc;

use super::Inner;
use super::definition::Contents;
use crate::column::{FormatError, Reader, Selection};
use crate::entities;
use crate::model::{Series, SeriesList, Signal, Stream};
use crate::page::{OpenPage, PageColumns, PageDictionary};

/// The decoded series or streams of a batch, which its rows reference by index. Also records where the row
/// data starts.
#[derive(Debug)]
pub(super) struct BatchDictionary {
    items: Items,
    /// Byte offset of the encoded rows within the batch body.
    page_start: usize,
}

#[derive(Debug)]
enum Items {
    /// The series of a metrics batch, both as one flat list and as the per-metric lists shared between
    /// batches.
    Series(Vec<Arc<Series>>, Vec<SeriesList>),
    Streams(Vec<Arc<Stream>>),
}

/// Opens the batch for column reads, like a segment page, restricted to the row indices in `ranges`.
pub(super) fn open(
    batch: &Inner,
    ranges: impl IntoIterator<Item = Range<usize>>,
) -> Result<OpenPage<'_>, FormatError> {
    let names = cached_dictionary(batch)?;
    let dictionary = match &names.items {
        Items::Series(series, _) => PageDictionary::Series(series),
        Items::Streams(streams) => PageDictionary::Streams(streams),
    };
    let bytes = &batch.bytes[batch.body.clone()][names.page_start..];
    let count = Reader::new(bytes, "batch rows").check_count(batch.row_count() as u64)?;
    Ok(OpenPage {
        columns: PageColumns::Loaded(bytes.into()),
        format: batch.layout.format,
        signal: batch.layout.signal,
        summary: None,
        runs: None,
        times: None,
        dictionary,
        rows: Selection::of(count, ranges),
    })
}

/// Returns the series lists of a metrics batch. Rows reference series by index into the concatenated lists.
pub(super) fn series_lists(batch: &Inner) -> Result<&[SeriesList], FormatError> {
    Ok(match &cached_dictionary(batch)?.items {
        Items::Series(_, lists) => lists,
        Items::Streams(_) => &[],
    })
}

fn cached_dictionary(batch: &Inner) -> Result<&BatchDictionary, FormatError> {
    match batch.dictionary.get() {
        Some(names) => Ok(names),
        None => {
            let names = decode_dictionary(batch)?;
            Ok(batch.dictionary.get_or_init(|| names))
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
        return Ok(BatchDictionary { items: Items::Series(contents.series, contents.lists), page_start: 0 });
    }
    let body = &batch.bytes[batch.body.clone()];
    let mut reader = Reader::new(body, "batch streams");
    let count = reader.count()?;
    let format = batch.layout.format;
    let streams =
        entities::decode_streams(&mut reader, format, count, &contents.resources, &contents.scopes)?;
    Ok(BatchDictionary { items: Items::Streams(streams), page_start: body.len() - reader.remaining() })
}
