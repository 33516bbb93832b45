//! Definitions: resources, scopes and series lists, identified by a content hash. A batch can omit the
//! definitions that its receiver has cached.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use crate::column::{FormatError, Reader};
use crate::entities;
use crate::model::{RecentStrings, Resource, Scope};

/// What a definition encodes: a resource, an instrumentation scope or a list of series.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Resource = 1,
    Scope = 2,
    /// Any series, with their own dictionary.
    SeriesList = 3,
}

impl Kind {
    /// Returns the byte that represents this kind on disk and on the wire.
    pub fn code(self) -> u8 {
        self as u8
    }

    /// Inverse of [`Kind::code`]; `None` for an unknown code.
    pub fn from_code(code: u8) -> Option<Self> {
        [Kind::Resource, Kind::Scope, Kind::SeriesList].into_iter().find(|kind| kind.code() == code)
    }

    /// Computes the content hash that identifies an encoded definition: BLAKE3 truncated to 128 bits. A malicious
    /// client needs about 2^64 attempts to find any collision, and 2^128 to collide with a given definition.
    fn hash_of(self, bytes: &[u8]) -> u128 {
        let mut hash = blake3::Hasher::new();
        hash.update(&[self.code()]).update(bytes);
        let mut name = [0; 16];
        hash.finalize_xof().fill(&mut name);
        u128::from_le_bytes(name)
    }
}

/// An encoded resource, scope or series list, shared by all batches that reference it.
#[derive(Debug)]
pub struct Definition {
    pub kind: Kind,
    pub hash: u128,
    pub bytes: Bytes,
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
    pub fn new(kind: Kind, bytes: Bytes) -> Self {
        let hash = kind.hash_of(&bytes);
        Definition { kind, hash, bytes, content: OnceLock::new() }
    }

    /// Returns a copy with the hash of `other`, to simulate a hash collision caused by a bug.
    pub fn with_hash_of(&self, other: &Definition) -> Self {
        Definition { kind: other.kind, hash: other.hash, bytes: self.bytes.clone(), content: OnceLock::new() }
    }

    /// Returns a copy with its own buffer, so that it does not keep the enclosing batch in memory.
    pub(crate) fn detached(&self) -> Self {
        let bytes = Bytes::copy_from_slice(&self.bytes);
        Definition { kind: self.kind, hash: self.hash, bytes, content: self.content.clone() }
    }

    /// Returns the decoded resource or scope, caching it on first use; `None` for a series list.
    fn content(&self, recent: &mut RecentStrings) -> Result<Option<Content>, FormatError> {
        if let Some(content) = self.content.get() {
            return Ok(Some(content.clone()));
        }
        let mut reader = Reader::new(&self.bytes, "definition");
        let content = match self.kind {
            Kind::Resource => entities::decode_resources(&mut reader, 1)?.pop().map(Content::Resource),
            Kind::Scope => entities::decode_scopes(&mut reader, 1)?.pop().map(Content::Scope),
            Kind::SeriesList => return Ok(None),
        };
        let mut content = content.ok_or_else(|| reader.invalid())?;
        reader.finish()?;
        // Each resource is encoded by itself, but those of similar pods have the same keys and most of the same values.
        if let Content::Resource(resource) = &mut content {
            recent.share(&mut Arc::make_mut(resource).attributes);
        }
        Ok(Some(self.content.get_or_init(|| content).clone()))
    }
}

/// The decoded resources and scopes of a batch, each in batch order.
#[derive(Debug, Default)]
pub(super) struct Contents {
    pub(super) resources: Vec<Arc<Resource>>,
    pub(super) scopes: Vec<Arc<Scope>>,
    recent: RecentStrings,
}

impl Contents {
    pub(super) fn add(&mut self, definition: &Definition) -> Result<(), FormatError> {
        match definition.content(&mut self.recent)? {
            Some(Content::Resource(resource)) => self.resources.push(resource),
            Some(Content::Scope(scope)) => self.scopes.push(scope),
            None => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::column::Effort;
    use crate::model::Attributes;

    #[test]
    fn resources_of_a_batch_share_their_strings() {
        let resources = ["cart-1", "cart-2"].map(|pod| Resource {
            attributes: Attributes::from_iter([("k8s.pod.name", pod), ("k8s.node.name", "node-7")]),
            ..Resource::default()
        });
        let mut contents = Contents::default();
        for resource in &resources {
            let mut bytes = Vec::new();
            entities::encode_resources(&mut bytes, Effort::Fast, &[resource]);
            contents.add(&Definition::new(Kind::Resource, bytes.into())).unwrap();
        }
        assert_eq!(contents.resources, resources.map(Arc::new));
        let [first, second] = [0, 1].map(|index| &contents.resources[index].attributes);
        assert!(Arc::ptr_eq(&first.0[0].0, &second.0[0].0));
        assert!(std::ptr::eq(
            first.get_str("k8s.node.name").unwrap(),
            second.get_str("k8s.node.name").unwrap()
        ));
    }
}
