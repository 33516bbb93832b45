//! A derived column of log pages: a small number per record that is expensive to compute at query time.

use std::ops::Range;

use crate::column::{Column, Effort, integers, put_varint};
use crate::index::LogColumns;
use crate::model::{LogLine, RecordClassifier};

/// The classifier's version (varint), followed by the class of each record (integers).
pub(super) const CLASSES: Column = Column::first(16);

/// Appends the column to an encoded `page`, and its id and byte range to `columns`.
pub fn append_record_classes(
    classifier: RecordClassifier,
    logs: &LogColumns<'_>,
    page: &mut Vec<u8>,
    columns: &mut Vec<(u32, Range<usize>)>,
) {
    let classify = |row: usize| {
        let time_unix_nano = logs.times_unix_nano[row];
        let severity_number = logs.severity_numbers[row] as u8;
        (classifier.classify)(LogLine { time_unix_nano, severity_number, text: &logs.lines[row] })
    };
    let classes: Vec<u8> = (0..logs.bodies.len()).map(classify).collect();
    if classes.iter().any(|class| *class != 0) {
        let start = page.len();
        put_varint(page, classifier.version.into());
        integers::encode(page, Effort::Small, classes.into_iter().map(i64::from));
        columns.push((CLASSES.id(), start..page.len()));
    }
}
