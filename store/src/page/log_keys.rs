//! Reads the log columns that count queries need, without materializing rows.

use super::filter::times;
use super::{OpenPage, RowFilter, logs};
use crate::column::{FormatError, Selection, TableFormat, bytes, integers, values};
use crate::model::RequestId;

/// Specifies which log columns a count query needs.
pub(crate) struct LogKeysProjection<'a> {
    pub(crate) severity: bool,
    /// Matches the attribute keys that affect the query. If the page has such a key, the count-only fast path
    /// is disabled and full rows must be read.
    pub(crate) unless_key: Option<&'a dyn Fn(&str) -> bool>,
    /// Whether to read record ids, which are needed to remove duplicates.
    pub(crate) ids: bool,
}

/// Columns of the selected log records. Requested columns have one value per record; the others are empty.
pub(crate) struct LogKeys {
    /// The rows of the page that matched the filter.
    pub(crate) rows: Selection,
    /// For each log record, the index of its stream in the page's stream dictionary.
    pub(crate) stream_indices: Vec<usize>,
    pub(crate) times: Vec<u64>,
    pub(crate) severities: Vec<u8>,
    /// For each log record, whether its body is a string. The line filter has not been applied to other
    /// bodies.
    pub(crate) are_texts: Vec<bool>,
    pub(crate) ids: Vec<(RequestId, u32)>,
}

impl LogKeys {
    /// Returns an empty result. `rows` must be an empty selection.
    fn none(rows: Selection) -> Self {
        let (stream_indices, times, severities, are_texts, ids) = Default::default();
        LogKeys { rows, stream_indices, times, severities, are_texts, ids }
    }
}

impl OpenPage<'_> {
    /// Reads the requested columns of the matching log records; `None` if the caller must read full rows
    /// instead.
    pub(crate) fn log_keys(
        &self,
        filter: &mut RowFilter<'_>,
        keys: &LogKeysProjection<'_>,
    ) -> Result<Option<LogKeys>, FormatError> {
        if self.format == TableFormat::Positional {
            return Ok(None);
        }
        if let Some(is_it) = keys.unless_key
            && self.has_key(is_it)?
        {
            return Ok(None);
        }
        let rows = self.select(filter)?;
        if rows.is_empty() {
            return Ok(Some(LogKeys::none(rows)));
        }
        self.table(|table| {
            let severities = match keys.severity {
                true => table.read(logs::SEVERITY_NUMBER, &rows, integers::decode_as)?,
                false => Vec::new(),
            };
            let are_texts = match filter.line {
                Some(_) => table.read(logs::BODY, &rows, values::decode_are_texts)?,
                None => Vec::new(),
            };
            let ids = match keys.ids {
                true => {
                    let requests = table.read(logs::REQUEST, &rows, bytes::decode_arrays)?.into_iter();
                    let requests = requests.map(|id| RequestId(u128::from_be_bytes(id)));
                    requests.zip(table.read(logs::ORDINAL, &rows, integers::decode_as)?).collect()
                }
                false => Vec::new(),
            };
            Ok(Some(LogKeys {
                stream_indices: self.references(table, &rows)?,
                times: times(table, &rows, logs::TIME, Some(logs::OBSERVED_TIME))?,
                severities,
                are_texts,
                ids,
                rows,
            }))
        })
    }
}
