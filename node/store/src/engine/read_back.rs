//! Loads the log entries of flushed WAL files on demand. Only lagging peers need them, so they are neither
//! kept in memory nor read at startup.

use std::io;
use std::sync::Arc;

use bytes::BytesMut;
use oteld_columnar::batch::Batch;
use oteld_env::{Disk, is_resource_exhausted};

use super::Engine;
use super::log_index::{IndexEntry, UnloadedFile};
use super::state::State;
use crate::error::StoreError;
use crate::manifest::FileSummary;
use crate::wal::WalEnd;
use crate::wal::definitions::{DefinitionLocation, FileDefinitions};
use crate::wal::file;
use crate::wal::group::HEADER_BYTES;
use crate::wal::record::Record;
use crate::wal::writer::WalFile;

/// The log entries loaded from a flushed WAL file, with the series and stream definitions that its batches
/// reference. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct LoadedEntries {
    pub entries: Arc<Vec<IndexEntry>>,
    pub definitions: Arc<FileDefinitions>,
}

impl LoadedEntries {
    pub(crate) fn summary(&self) -> FileSummary {
        let mut summary = FileSummary::default();
        self.entries.iter().for_each(|entry| entry.add_to(&mut summary));
        summary
    }
}

/// Loads the log entries of a WAL file up to offset `end`. Returns `None` if the file is corrupt. Blocking.
///
/// # Errors
/// Fails on a disk error.
pub(crate) fn read_back(disk: &dyn Disk, wal: &WalFile, end: u64) -> io::Result<Option<LoadedEntries>> {
    let file = disk.open(&wal.path, false)?;
    let Some(header) = file::read_header(&*file, wal.seq)? else { return Ok(None) };
    let mut entries = Vec::new();
    let definitions = FileDefinitions::default();
    let mut spare = BytesMut::new();
    let mut at = HEADER_BYTES as u64;
    let mut previous = header.previous;
    while at < end {
        let Some(group) = file::read_group(&*file, &header, at, previous, &mut spare)? else {
            return Ok(None);
        };
        at = group.header.end().expect("read_group checked the end");
        previous = WalEnd { seq: wal.seq, offset: at };
        let payload = group.payload.clone();
        let read: Result<(), Box<dyn std::error::Error>> = group.each_record(|start, record| {
            match record {
                Record::Parts { batch, accepted } => {
                    let batch_offset = start + Record::batch_offset(accepted.len()) as u64;
                    let batch = Batch::parse(batch)?;
                    let accepted = accepted.iter().map(|part| *part as usize);
                    entries.extend(IndexEntry::of(&batch, accepted, batch_offset));
                }
                Record::Definition(definition) => {
                    definitions.insert(definition.hash, DefinitionLocation::of(&definition, start))
                }
                Record::Cursor(_) => {}
            }
            Ok(())
        });
        if let Err(error) = read {
            tracing::error!(file = wal.seq, reason = error.to_string(), "cannot decode a WAL group");
            return Ok(None);
        }
        spare = payload.try_into_mut().unwrap_or_default();
    }
    Ok(Some(LoadedEntries { entries: Arc::new(entries), definitions: Arc::new(definitions) }))
}

impl Engine {
    /// Calls `look` with the store's state locked. If `look` needs a WAL file whose entries are not in
    /// memory, loads them and calls it again.
    ///
    /// # Errors
    /// Fails on temporary resource exhaustion. A missing or corrupt file is not an error: the log is
    /// truncated past it.
    pub(crate) async fn with_log<T>(
        self: &Arc<Self>,
        mut look: impl FnMut(&State) -> Result<T, UnloadedFile>,
    ) -> Result<T, StoreError> {
        let mut files: Vec<(u64, LoadedEntries)> = Vec::new();
        loop {
            let unread = {
                let mut state = self.state.lock();
                // A flush may have evicted the loaded entries in the meantime.
                files.iter().for_each(|(seq, read)| state.log.fill(*seq, read));
                match look(&state) {
                    Ok(found) => return Ok(found),
                    Err(unread) => unread,
                }
            };
            let UnloadedFile { wal, positions, bytes } = unread;
            let seq = wal.seq;
            let disk = self.env.disk.clone();
            let read = self.env.tasks.blocking(move || read_back(&*disk, &wal, bytes)).await;
            match read {
                Ok(Some(read)) if read.entries.len() as u64 == positions => files.push((seq, read)),
                Err(error) if is_resource_exhausted(&error) => {
                    let what = format!("read WAL file {seq}");
                    return Err(StoreError::Io { what, reason: error.to_string() });
                }
                Ok(_) | Err(_) => {
                    let mut state = self.state.lock();
                    // A flush may have deleted the file, which is not corruption.
                    if state.log.has_file(seq) {
                        tracing::error!(
                            file = seq,
                            "a flushed WAL file is corrupt; peers will catch up from a snapshot instead"
                        );
                        state.log.abandon(seq);
                    }
                }
            }
        }
    }
}
