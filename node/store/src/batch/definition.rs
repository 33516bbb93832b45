//! Definitions: resources, scopes and series lists, identified by a content hash. A batch can omit the
//! definitions that its receiver has cached.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::column::{FormatError, Reader, Selection, TableFormat};
use crate::entities;
use crate::model::{Resource, Scope, Series};
use crate::series::{SeriesList, SeriesTable};

/// What a definition encodes: a resource, an instrumentation scope or a list of series.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    Resource = 1,
    Scope = 2,
    /// Series of one resource, scope and metric. Formats since [`TableFormat::SeriesIndexed`] only read it.
    SeriesList = 3,
    /// Any series, with their own dictionary.
    SeriesTable = 4,
}

/// Entity type and encoding format of a resource, scope or series definition. A definition can outlive the
/// batch that delivered it, so it records its own format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Kind {
    pub(crate) subject: Subject,
    format: TableFormat,
}

impl Kind {
    pub(crate) const SERIES_TABLE: Kind =
        Kind { subject: Subject::SeriesTable, format: TableFormat::NamedByBlake3 };

    pub(crate) fn new(subject: Subject, format: TableFormat) -> Self {
        Kind { subject, format: format.min(TableFormat::LAST_OF_BATCHES) }
    }

    /// Returns the byte that represents this kind on disk and on the wire.
    pub(crate) fn code(self) -> u8 {
        self.subject as u8 + 3 * self.format as u8
    }

    /// Inverse of [`Kind::code`]; `None` for an unknown code.
    pub(crate) fn from_code(code: u8) -> Option<Self> {
        let subjects = [Subject::Resource, Subject::Scope, Subject::SeriesList];
        let kinds = TableFormat::ALL
            .into_iter()
            .flat_map(|format| subjects.map(|subject| Kind::new(subject, format)));
        kinds.chain([Kind::SERIES_TABLE]).find(|kind| kind.code() == code)
    }

    /// Computes the content hash that identifies an encoded definition: BLAKE3 truncated to 128 bits (XXH3 in
    /// older formats). With BLAKE3, a malicious client needs about 2^64 attempts to find any collision, and
    /// 2^128 to collide with a given definition.
    fn hash_of(self, bytes: &[u8]) -> u128 {
        if self.format < TableFormat::NamedByBlake3 {
            return xxh3_128_with_seed(bytes, self.code().into());
        }
        let mut hash = blake3::Hasher::new();
        hash.update(&[self.code()]).update(bytes);
        let mut name = [0; 16];
        hash.finalize_xof().fill(&mut name);
        u128::from_le_bytes(name)
    }
}

/// An encoded resource, scope or series list, shared by all batches that reference it.
#[derive(Debug)]
pub(crate) struct Definition {
    pub(crate) kind: Kind,
    pub(crate) hash: u128,
    pub(crate) bytes: Bytes,
    content: OnceLock<Content>,
}

impl PartialEq for Definition {
    fn eq(&self, other: &Self) -> bool {
        (self.kind, self.hash) == (other.kind, other.hash)
    }
}

#[derive(Clone, Debug)]
enum Content {
    Resource(Arc<Resource>),
    Scope(Arc<Scope>),
}

impl Definition {
    /// Creates a definition from its encoded bytes and computes its hash.
    pub(crate) fn new(kind: Kind, bytes: Bytes) -> Self {
        let hash = kind.hash_of(&bytes);
        Definition { kind, hash, bytes, content: OnceLock::new() }
    }

    /// Returns a copy with the hash of `other`, to simulate a hash collision caused by a bug.
    #[cfg(test)]
    pub(crate) fn with_hash_of(&self, other: &Definition) -> Self {
        Definition { kind: other.kind, hash: other.hash, bytes: self.bytes.clone(), content: OnceLock::new() }
    }

    /// Returns a copy with its own buffer, so that it does not keep the enclosing batch in memory.
    pub(crate) fn detached(&self) -> Self {
        let bytes = Bytes::copy_from_slice(&self.bytes);
        Definition { kind: self.kind, hash: self.hash, bytes, content: self.content.clone() }
    }

    /// Returns the decoded resource or scope, caching it on first use; `None` for a series list.
    fn content(&self) -> Result<Option<Content>, FormatError> {
        if let Some(content) = self.content.get() {
            return Ok(Some(content.clone()));
        }
        let (mut reader, format) = (Reader::new(&self.bytes, "definition"), self.kind.format);
        let content = match self.kind.subject {
            Subject::Resource => {
                entities::decode_resources(&mut reader, format, 1)?.pop().map(Content::Resource)
            }
            Subject::Scope => entities::decode_scopes(&mut reader, format, 1)?.pop().map(Content::Scope),
            Subject::SeriesList | Subject::SeriesTable => return Ok(None),
        };
        let content = content.ok_or_else(|| reader.invalid())?;
        reader.finish()?;
        Ok(Some(self.content.get_or_init(|| content).clone()))
    }

    /// Decodes a series list. The legacy encoding looks up its resource and scope in `contents`.
    pub(super) fn series_list(&self, contents: &Contents) -> Result<SeriesList, FormatError> {
        if self.kind.subject == Subject::SeriesTable {
            return SeriesList::decode(&self.bytes);
        }
        let (mut reader, format) = (Reader::new(&self.bytes, "definition"), self.kind.format);
        let resource = find(&contents.resource_of, reader.u128()?)?;
        let scope = find(&contents.scope_of, reader.u128()?)?;
        let metric =
            entities::decode_metrics(&mut reader, format, 1)?.pop().ok_or_else(|| reader.invalid())?;
        let (all, mut table) = (Selection::all(reader.count()?), SeriesTable::default());
        for (id, attributes) in entities::decode_series(&mut reader, format, &all)? {
            let (resource, scope, metric) = (resource.clone(), scope.clone(), metric.clone());
            table.push(&Series { id, resource, scope, metric, attributes });
        }
        reader.finish()?;
        Ok(table.into_list())
    }
}

fn find<T>(definitions: &HashMap<u128, Arc<T>>, hash: u128) -> Result<Arc<T>, FormatError> {
    definitions.get(&hash).cloned().ok_or(FormatError::Invalid { what: "reference to a definition" })
}

/// The decoded resources and scopes of a batch, each in batch order.
#[derive(Debug, Default)]
pub(super) struct Contents {
    pub(super) resources: Vec<Arc<Resource>>,
    pub(super) scopes: Vec<Arc<Scope>>,
    resource_of: HashMap<u128, Arc<Resource>>,
    scope_of: HashMap<u128, Arc<Scope>>,
}

impl Contents {
    pub(super) fn add(&mut self, definition: &Definition) -> Result<(), FormatError> {
        match definition.content()? {
            Some(Content::Resource(resource)) => {
                self.resource_of.insert(definition.hash, resource.clone());
                self.resources.push(resource);
            }
            Some(Content::Scope(scope)) => {
                self.scope_of.insert(definition.hash, scope.clone());
                self.scopes.push(scope);
            }
            None => {}
        }
        Ok(())
    }
}
