//! Writes pages to the files of one part. A file is created when it gets its first row.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::File;
use std::io::{self, Write};

use oteld_types::Signal;

use super::Format;
use super::columns::{Row, TableWriter};
use super::directory::{Directory, PendingFile};
use super::tables::{self, Table};

/// The fastest level of zstd.
const COMPRESSION_LEVEL: i32 = 1;

pub(super) struct Part<'a> {
    directory: &'a Directory,
    number: u32,
    signal: Signal,
    format: Format,
    files: Vec<PendingFile>,
    lines: Option<zstd::Encoder<'static, File>>,
    tables: BTreeMap<Table, TableWriter>,
}

impl<'a> Part<'a> {
    pub(super) fn new(directory: &'a Directory, number: u32, signal: Signal, format: Format) -> Self {
        Part { directory, number, signal, format, files: Vec::new(), lines: None, tables: BTreeMap::new() }
    }

    /// Appends a page: JSON lines, or protobuf for Parquet.
    pub(super) fn add(&mut self, page: &[u8]) -> io::Result<()> {
        let Part { directory, number, signal, format, files, lines, tables } = self;
        let mut create = |name: &str, extension: &str| {
            let pending = directory.create(format!("{name}-{number:05}.{extension}"))?;
            pending.file.try_clone().inspect(|_| files.push(pending))
        };
        match (*format, lines) {
            _ if page.is_empty() => Ok(()),
            (Format::Otlp, Some(lines)) => lines.write_all(page),
            (Format::Otlp, lines) => {
                let mut encoder = zstd::Encoder::new(create(signal.name(), "jsonl.zst")?, COMPRESSION_LEVEL)?;
                encoder.include_checksum(true)?;
                lines.insert(encoder).write_all(page)
            }
            (Format::Parquet, _) => {
                tables::each_row(*signal, page, &mut |table, write: &dyn Fn(&mut Row<'_>)| {
                    let writer = match tables.entry(table) {
                        Entry::Occupied(entry) => entry.into_mut(),
                        Entry::Vacant(entry) => {
                            entry.insert(TableWriter::new(create(table.name(), "parquet")?, &table.schema())?)
                        }
                    };
                    writer.add_row(write)
                })
            }
        }
    }

    /// Completes the files, and returns them for [`Directory::commit`].
    pub(super) fn finish(self) -> io::Result<Vec<PendingFile>> {
        self.lines.map(zstd::Encoder::finish).transpose()?;
        self.tables.into_values().try_for_each(TableWriter::finish)?;
        Ok(self.files)
    }
}
