//! An index of the series or stream definition records in a WAL file. Batches may reference these definitions
//! by hash. Each file stores all the definitions it needs, so it can be read without earlier files.

use std::collections::HashMap;
use std::io;

use oteld_columnar::batch::{Definition, Kind};
use oteld_env::DiskFile;
use parking_lot::Mutex;

use super::record::Record;

/// The location of a series or stream definition's bytes in a WAL file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DefinitionLocation {
    pub kind: Kind,
    pub offset: u64,
    pub len: u32,
}

impl DefinitionLocation {
    /// Returns the location of a series or stream definition whose record starts at `record_offset`.
    pub(crate) fn of(definition: &Definition, record_offset: u64) -> Self {
        let offset = record_offset + Record::definition_offset() as u64;
        DefinitionLocation { kind: definition.kind, offset, len: definition.bytes.len() as u32 }
    }
}

/// An append-only map from series or stream definition hash to location, for one WAL file.
#[derive(Debug, Default)]
pub(crate) struct FileDefinitions(Mutex<HashMap<u128, DefinitionLocation>>);

impl FileDefinitions {
    pub(crate) fn contains(&self, hash: u128) -> bool {
        self.0.lock().contains_key(&hash)
    }

    pub(crate) fn insert(&self, hash: u128, place: DefinitionLocation) {
        self.0.lock().insert(hash, place);
    }

    /// Reads the series or stream definition with `hash` from the indexed WAL file. Returns `None` if it is
    /// absent or fails the hash check.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(crate) fn read(&self, file: &dyn DiskFile, hash: u128) -> io::Result<Option<Definition>> {
        let Some(place) = self.0.lock().get(&hash).copied() else { return Ok(None) };
        let mut bytes = vec![0; place.len as usize];
        file.read_exact_at(place.offset, &mut bytes)?;
        let definition = Definition::new(place.kind, bytes.into());
        Ok((definition.hash == hash).then_some(definition))
    }
}
