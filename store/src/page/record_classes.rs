//! A derived column of log pages: a small number per record that is expensive to compute at query time.

use std::ops::Range;

use crate::column::{Column, Effort, TableFormat, integers, put_varint};
use crate::model::{RecordClassifier, Rows};

/// The classifier's version (varint), followed by the class of each record (integers).
pub(super) const CLASSES: Column = Column::added(16, TableFormat::Indexed);

/// Appends the column to an encoded `page`, and its id and byte range to `columns`.
pub(crate) fn append_record_classes(
    classifier: RecordClassifier,
    rows: &Rows,
    page: &mut Vec<u8>,
    columns: &mut Vec<(u32, Range<usize>)>,
) {
    let Rows::Logs(rows) = rows else { return };
    let classes: Vec<u8> = rows.iter().map(|row| (classifier.classify)(&row.record)).collect();
    if classes.iter().any(|class| *class != 0) {
        let start = page.len();
        put_varint(page, classifier.version.into());
        integers::encode(page, Effort::Small, classes.into_iter().map(i64::from));
        columns.push((CLASSES.id(), start..page.len()));
    }
}
