//! Buffers rows as Parquet columns with their definition and repetition levels, and writes row groups.
//!
//! The `arrow` feature of `parquet` would compute the levels, but it doubles the code to compile.

use std::fs::File;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use parquet::basic::{Compression, Encoding, Type as PhysicalType, ZstdLevel};
use parquet::column::writer::ColumnWriter;
use parquet::data_type::ByteArray;
use parquet::errors::ParquetError;
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::parser::parse_message_type;
use parquet::schema::types::SchemaDescriptor;

/// A row group ends when its buffers have this size.
const ROW_GROUP_BYTES: usize = 64 << 20;

/// The memory of a value besides its text: its levels, and its number or its end.
const VALUE_BYTES: usize = 12;

/// The values that are passed to the encoder at once.
const BATCH_VALUES: usize = 8192;

/// A leaf column. Only the buffer of its physical type is used.
#[derive(Default)]
struct Column {
    definition_max: i16,
    definitions: Vec<i16>,
    repetitions: Vec<i16>,
    integers: Vec<i64>,
    doubles: Vec<f64>,
    text: Vec<u8>,
    text_ends: Vec<usize>,
}

/// Receives the fields of a row, or of a list's element, in the order of the schema.
pub(super) struct Row<'a> {
    columns: &'a mut [Column],
    next: usize,
    /// The number of enclosing lists, which is also the definition level of a null or an empty list.
    depth: i16,
    repetition: i16,
}

impl Row<'_> {
    fn next_column(&mut self, has_value: bool) -> &mut Column {
        let column = &mut self.columns[self.next];
        self.next += 1;
        column.definitions.push(if has_value { column.definition_max } else { self.depth });
        column.repetitions.push(self.repetition);
        column
    }

    pub(super) fn integer(&mut self, value: impl Into<Option<i64>>) {
        let value = value.into();
        self.next_column(value.is_some()).integers.extend(value);
    }

    pub(super) fn double(&mut self, value: impl Into<Option<f64>>) {
        let value = value.into();
        self.next_column(value.is_some()).doubles.extend(value);
    }

    pub(super) fn text(&mut self, text: &str) {
        let column = self.next_column(true);
        column.text.extend_from_slice(text.as_bytes());
        column.text_ends.push(column.text.len());
    }

    pub(super) fn null(&mut self) {
        self.next_column(false);
    }

    /// Adds a required list or map whose required elements have `width` leaf columns.
    pub(super) fn list<T>(&mut self, items: &[T], width: usize, write: impl Fn(&mut Row<'_>, &T)) {
        if items.is_empty() {
            return (0..width).for_each(|_| self.null());
        }
        let depth = self.depth + 1;
        for (index, item) in items.iter().enumerate() {
            let columns = &mut self.columns[self.next..self.next + width];
            let repetition = if index == 0 { self.repetition } else { depth };
            write(&mut Row { columns, next: 0, depth, repetition }, item);
        }
        self.next += width;
    }
}

pub(super) struct TableWriter {
    file: SerializedFileWriter<File>,
    columns: Vec<Column>,
}

impl TableWriter {
    /// Starts a file. `schema` has Parquet's text syntax, and only `int64`, `double` and `binary` leaves.
    pub(super) fn new(file: File, schema: &str) -> io::Result<Self> {
        let schema = Arc::new(parse_message_type(schema)?);
        let mut properties =
            WriterProperties::builder().set_compression(Compression::ZSTD(ZstdLevel::default()));
        let mut columns = Vec::new();
        for leaf in SchemaDescriptor::new(schema.clone()).columns() {
            let path = || leaf.path().clone();
            properties = match leaf.physical_type() {
                // With statistics, DuckDB's results for NaN depend on the rest of the query.
                PhysicalType::DOUBLE => {
                    properties.set_column_statistics_enabled(path(), EnabledStatistics::None)
                }
                PhysicalType::INT64 if leaf.name().ends_with("time") => properties
                    .set_column_dictionary_enabled(path(), false)
                    .set_column_encoding(path(), Encoding::DELTA_BINARY_PACKED),
                // Comparing these texts is slow, and their bounds would prune nothing.
                PhysicalType::BYTE_ARRAY if leaf.max_rep_level() > 0 || leaf.name() == "body" => {
                    properties.set_column_statistics_enabled(path(), EnabledStatistics::None)
                }
                _ => properties,
            };
            columns.push(Column { definition_max: leaf.max_def_level(), ..Column::default() });
        }
        Ok(TableWriter {
            file: SerializedFileWriter::new(file, schema, Arc::new(properties.build()))?,
            columns,
        })
    }

    pub(super) fn add_row(&mut self, write: &dyn Fn(&mut Row<'_>)) -> io::Result<()> {
        let mut row = Row { columns: &mut self.columns, next: 0, depth: 0, repetition: 0 };
        write(&mut row);
        assert_eq!(row.next, row.columns.len(), "a row has all fields of its schema");
        let bytes =
            self.columns.iter().map(|column| VALUE_BYTES * column.definitions.len() + column.text.len());
        if bytes.sum::<usize>() >= ROW_GROUP_BYTES { Ok(self.write_row_group()?) } else { Ok(()) }
    }

    pub(super) fn finish(mut self) -> io::Result<()> {
        if !self.columns[0].definitions.is_empty() {
            self.write_row_group()?;
        }
        Ok(self.file.close().map(drop)?)
    }

    fn write_row_group(&mut self) -> Result<(), ParquetError> {
        let mut group = self.file.next_row_group()?;
        for column in &mut self.columns {
            let empty = Column { definition_max: column.definition_max, ..Column::default() };
            let mut writer = group.next_column()?.expect("each buffer has a column");
            std::mem::replace(column, empty).write(writer.untyped())?;
            writer.close()?;
        }
        group.close().map(drop)
    }
}

impl Column {
    fn write(self, writer: &mut ColumnWriter<'_>) -> Result<(), ParquetError> {
        let Column { definition_max, definitions, repetitions, integers, doubles, text, text_ends } = self;
        let writer = match writer {
            ColumnWriter::Int64ColumnWriter(writer) => {
                return writer.write_batch(&integers, Some(&definitions), Some(&repetitions)).map(drop);
            }
            ColumnWriter::DoubleColumnWriter(writer) => {
                return writer.write_batch(&doubles, Some(&definitions), Some(&repetitions)).map(drop);
            }
            ColumnWriter::ByteArrayColumnWriter(writer) => writer,
            _ => unreachable!("the schemas have no other type"),
        };

        // A `ByteArray` is larger than most values, so create them in batches. A batch must end with a row.
        let text = Bytes::from(text);
        let mut start = 0;
        let mut values = text_ends
            .into_iter()
            .map(|end| ByteArray::from(text.slice(std::mem::replace(&mut start, end)..end)));
        let mut first = 0;
        while first < definitions.len() {
            let next_row = (first + BATCH_VALUES..repetitions.len()).find(|index| repetitions[*index] == 0);
            let levels = first..next_row.unwrap_or(repetitions.len());
            let count = definitions[levels.clone()].iter().filter(|level| **level == definition_max).count();
            let batch = Vec::from_iter(values.by_ref().take(count));
            writer.write_batch(
                &batch,
                Some(&definitions[levels.clone()]),
                Some(&repetitions[levels.clone()]),
            )?;
            first = levels.end;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use parquet::file::reader::SerializedFileReader;

    use super::*;

    #[test]
    fn nested_lists_and_nulls_are_read_back() {
        let schema = "message table {
            optional int64 id;
            required group events (LIST) { repeated group list { required group element {
                optional double value;
                required group tags (LIST) { repeated group list { required binary element (STRING); } }
            } } }
        }";
        let events: [&[(Option<f64>, &[&str])]; 3] =
            [&[], &[(None, &["a", "b"]), (Some(0.5), &[])], &[(Some(1.5), &[""])]];
        let file = tempfile::tempfile().unwrap();
        let mut writer = TableWriter::new(file.try_clone().unwrap(), schema).unwrap();
        for index in 0..3 * BATCH_VALUES {
            let write = |row: &mut Row<'_>| {
                row.integer((index % 3 == 1).then_some(7));
                row.list(events[index % 3], 2, |event, (value, tags)| {
                    event.double(*value);
                    event.list(tags, 1, |element, tag| element.text(tag));
                });
            };
            writer.add_row(&write).unwrap();
        }
        writer.finish().unwrap();
        let expected = [
            "{id: null, events: []}",
            r#"{id: 7, events: [{value: null, tags: ["a", "b"]}, {value: 0.5, tags: []}]}"#,
            r#"{id: null, events: [{value: 1.5, tags: [""]}]}"#,
        ];
        let rows = SerializedFileReader::new(file).unwrap().into_iter().map(|row| row.unwrap().to_string());
        assert_eq!(Vec::from_iter(rows), expected.repeat(BATCH_VALUES));
    }
}
