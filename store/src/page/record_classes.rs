//! A derived column of log pages: a small number per record that is expensive to compute at query time.

use std::ops::Range;

use crate::column::{Column, Effort, TableFormat, integers, put_varint};
use crate::model::{LogRecord, Rows};

/// The classifier's version (varint), followed by the class of each record (integers).
pub(super) const CLASSES: Column = Column::added(16, TableFormat::Indexed);

/// Assigns a class to each log record that is written to a segment. The query engine supplies it, and reads the
/// results with [`ColumnBatch::record_classes`](super::ColumnBatch::record_classes).
#[derive(Clone, Copy, Debug)]
pub struct RecordClassifier {
    /// Must change whenever `classify` changes, because segments keep the results of earlier versions.
    pub version: u32,
    /// Must depend only on the record. Pages in which every record has class 0 do not store the column.
    pub classify: fn(&LogRecord) -> u8,
}

impl RecordClassifier {
    /// Appends the column to an encoded `page`, and its id and byte range to `columns`.
    pub(crate) fn append(self, rows: &Rows, page: &mut Vec<u8>, columns: &mut Vec<(u32, Range<usize>)>) {
        let Rows::Logs(rows) = rows else { return };
        let classes: Vec<u8> = rows.iter().map(|row| (self.classify)(&row.record)).collect();
        if classes.iter().any(|class| *class != 0) {
            let start = page.len();
            put_varint(page, self.version.into());
            integers::encode(page, Effort::Small, classes.into_iter().map(i64::from));
            columns.push((CLASSES.id(), start..page.len()));
        }
    }
}
