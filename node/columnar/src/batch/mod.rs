//! A batch contains the encoded rows of one or more write requests, grouped into *request parts* by request
//! and shard. The same bytes are sent to replicas, written to the WAL and held in the memtable.
//! `docs/format/batch.md` specifies the format.

mod definition;
pub mod definition_cache;
mod encode;
mod layout;
mod decode;
mod series_cache;
mod write_rows;

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

pub use crate::column::FormatError;
use crate::column::Reader;
use crate::model::{RequestId, Rows, Shard, Signal, Tenant};
use crate::page::{OpenPage, Projection, Records};
use decode::BatchDictionary;
pub use definition::{Definition, Kind};
use layout::Layout;
pub use series_cache::{CacheMiss, SeriesCache, SeriesLookup, SeriesRef};
pub use write_rows::WriteRows;

/// A batch that is sent to a peer is encoded again if its series lists have more than this many bytes per point.
const LIST_BYTES_PER_POINT_MAX: usize = 256;

/// The rows of one request that belong to one shard, before encoding.
#[derive(Clone, Debug, PartialEq)]
pub struct PartRows<R = Rows> {
    pub request: RequestId,
    /// XXH3 hash of the request body, used to detect different bodies with the same request id.
    pub digest: u64,
    pub tenant: Tenant,
    pub shard: Shard,
    /// Version of the shard's replica configuration that the front node used to route these rows.
    pub epoch: u64,
    pub rows: R,
}

impl From<PartRows> for PartRows<WriteRows> {
    fn from(PartRows { request, digest, tenant, shard, epoch, rows }: PartRows) -> Self {
        PartRows { request, digest, tenant, shard, epoch, rows: rows.into() }
    }
}

/// Metadata of a part (the rows of one request in one shard), available without decoding rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartHeader {
    pub request: RequestId,
    pub digest: u64,
    pub tenant: Tenant,
    pub shard: Shard,
    pub epoch: u64,
    /// Indices, within the batch, of this request's rows for this shard.
    pub rows: Range<u32>,
    /// Earliest event time; 0 if there are no rows.
    pub min_time_unix_nano: u64,
    /// Latest event time; 0 if there are no rows.
    pub max_time_unix_nano: u64,
}

/// Encoded rows of one signal from one or more write requests, sorted by (shard, request). Cheap to clone.
#[derive(Clone)]
pub struct Batch(Arc<Inner>);

struct Inner {
    bytes: Bytes,
    layout: Layout,
    /// The resource, scope and series definitions listed in the batch header. An entry is `None` while only
    /// its hash is known.
    definitions: Vec<Option<Arc<Definition>>>,
    /// Byte range of the streams and rows within `bytes`.
    body: Range<usize>,
    headers: Vec<PartHeader>,
    /// The series or streams that the rows reference, decoded on first use.
    dictionary: OnceLock<BatchDictionary>,
}

impl Inner {
    fn row_count(&self) -> u32 {
        self.headers.last().map_or(0, |part| part.rows.end)
    }
}

impl Batch {
    /// Sorts `parts` by (shard, request) and encodes them as a batch.
    ///
    /// # Panics
    /// If any rows belong to a different signal, or the batch reaches 4 GiB. Request validation on the front
    /// node prevents both.
    pub fn encode(signal: Signal, parts: Vec<PartRows>) -> Batch {
        Batch::encode_cached(signal, parts.into_iter().map(PartRows::from).collect())
    }

    /// Same as [`Batch::encode`], but [`Batch::bytes`] omits the lists of cached series. [`Batch::bytes_for`]
    /// includes those that a replica lacks.
    pub fn encode_cached(signal: Signal, parts: Vec<PartRows<WriteRows>>) -> Batch {
        encode::encode(signal, parts)
    }

    /// Parses a batch from untrusted bytes. Validates the magic number, version, checksums and header bounds,
    /// but does not decode rows or look up definitions referenced by hash. Allocates at most a small multiple
    /// of the header size.
    pub fn parse(bytes: Bytes) -> Result<Batch, FormatError> {
        let (mut layout, header_len) = Layout::parse(&bytes)?;
        let payload = layout.payload_len().and_then(|len| header_len.checked_add(len));
        if payload != Some(bytes.len()) {
            return Err(FormatError::Truncated { what: "batch" });
        }
        let mut at = header_len;
        let mut definitions = Vec::with_capacity(layout.definitions.len());
        for reference in &mut layout.definitions {
            let Some(len) = reference.len else {
                definitions.push(None);
                continue;
            };
            let definition = Definition::new(reference.kind, bytes.slice(at..at + len));
            if cfg!(fuzzing) {
                // The hash is also the definition's name, so ignoring a mismatch is not enough.
                reference.hash = definition.hash;
            } else if definition.hash != reference.hash {
                return Err(FormatError::Checksum { what: "definition" });
            }
            definitions.push(Some(Arc::new(definition)));
            at += len;
        }
        let body = &bytes[at..];
        if !crate::format::checksum_matches(xxh3_64(body), layout.body_checksum)
            && !oteld_env::mutant("torn-tail-taken-as-valid")
        {
            return Err(FormatError::Checksum { what: "batch rows" });
        }
        let batch = Batch::assemble(bytes.clone(), layout, definitions);
        Reader::new(body, "batch rows").check_count(u64::from(batch.row_count()))?;
        Ok(batch)
    }

    /// True when `other` is a clone of this batch.
    pub fn is(&self, other: &Batch) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    pub fn bytes(&self) -> &Bytes {
        &self.0.bytes
    }

    pub fn signal(&self) -> Signal {
        self.0.layout.signal
    }

    pub fn parts(&self) -> &[PartHeader] {
        &self.0.headers
    }

    /// Returns the total number of rows in the batch.
    pub fn row_count(&self) -> u32 {
        self.0.row_count()
    }

    /// Returns the content hashes of all resource, scope and series definitions that the batch uses.
    pub fn definition_hashes(&self) -> impl Iterator<Item = u128> {
        self.0.layout.definitions.iter().map(|definition| definition.hash)
    }

    /// Encodes the batch for sending to a replica. Omits each resource, scope or series definition that the
    /// replica has cached, as reported by `knows(hash)`.
    pub fn bytes_for(&self, knows: &dyn Fn(u128) -> bool) -> Bytes {
        let inner = &*self.0;
        let layout = self.layout_for(knows);
        if layout.definitions.iter().zip(&inner.layout.definitions).all(|(new, old)| new.len == old.len) {
            return inner.bytes.clone();
        }
        [&head(&layout, &inner.definitions), self.body()].concat().into()
    }

    /// Returns the start of [`Batch::bytes_for`], which [`Batch::body`] completes.
    pub fn head_for(&self, knows: &dyn Fn(u128) -> bool) -> Vec<u8> {
        head(&self.layout_for(knows), &self.0.definitions)
    }

    /// Returns the encoded streams and rows, which are the same for every replica.
    pub fn body(&self) -> &[u8] {
        &self.0.bytes[self.0.body.clone()]
    }

    /// Returns the approximate length of [`Batch::bytes_for`] without encoding it.
    pub fn len_for(&self, knows: &dyn Fn(u128) -> bool) -> usize {
        let inner = &*self.0;
        let embedded: usize = inner.layout.definitions.iter().filter_map(|reference| reference.len).sum();
        let needed = inner.definitions.iter().flatten().filter(|definition| !knows(definition.hash));
        inner.bytes.len() - embedded + needed.map(|definition| definition.bytes.len()).sum::<usize>()
    }

    fn layout_for(&self, knows: &dyn Fn(u128) -> bool) -> Layout {
        let mut layout = self.0.layout.clone();
        for (reference, definition) in layout.definitions.iter_mut().zip(&self.0.definitions) {
            let needed = definition.as_ref().filter(|_| !knows(reference.hash));
            reference.len = needed.map(|definition| definition.bytes.len());
        }
        layout
    }

    /// Returns this batch with its resource, scope and series definitions looked up by hash through `find`.
    /// Definitions embedded in the batch are replaced by identical shared copies. The encoded bytes do not
    /// change.
    ///
    /// # Errors
    /// `MissingDefinitions` if a definition is neither embedded nor returned by `find`.
    pub fn resolve(
        &self,
        mut find: impl FnMut(u128, Option<&Arc<Definition>>) -> Option<Arc<Definition>>,
    ) -> Result<Batch, FormatError> {
        let inner = &*self.0;
        let mut absent = Vec::new();
        let mut definitions = Vec::with_capacity(inner.definitions.len());
        for (reference, own) in inner.layout.definitions.iter().zip(&inner.definitions) {
            let found = find(reference.hash, own.as_ref());
            // On a hash collision, the definition included in the batch takes precedence.
            let is_same = |found: &Arc<Definition>| own.as_ref().is_none_or(|own| own.bytes == found.bytes);
            let found = found.filter(is_same).or_else(|| own.clone());
            let found = found.filter(|found| (found.kind, found.hash) == (reference.kind, reference.hash));
            if found.is_none() {
                absent.push(reference.hash);
            }
            definitions.push(found);
        }
        if !absent.is_empty() {
            return Err(FormatError::MissingDefinitions(absent));
        }
        Ok(Batch::assemble(inner.bytes.clone(), inner.layout.clone(), definitions))
    }

    /// Returns the resource, scope and series definitions that were looked up by hash instead of being
    /// embedded in the batch.
    pub fn omitted_definitions(&self) -> impl Iterator<Item = &Arc<Definition>> {
        let references = self.0.layout.definitions.iter().zip(&self.0.definitions);
        references.filter_map(|(reference, known)| known.as_ref().filter(|_| reference.len.is_none()))
    }

    /// Decodes one request part (a request's rows for one shard), preserving row order. Rows of the same
    /// batch share their resources, scopes and metrics.
    ///
    /// # Panics
    /// If `part` is not an index into [`Batch::parts`].
    pub fn decode(&self, part: usize) -> Result<Rows, FormatError> {
        self.decode_parts(&[part])
    }

    /// Decodes and concatenates the rows of the request parts at the given indices in [`Batch::parts`].
    ///
    /// # Panics
    /// If an index is out of range or `parts` is not ascending.
    pub fn decode_parts(&self, parts: &[usize]) -> Result<Rows, FormatError> {
        let page = self.open(parts)?;
        match self.signal() {
            Signal::Metrics => self.metric_rows(&page).map(Rows::Metrics),
            Signal::Logs | Signal::Traces => page.read(&page.rows, &Projection::ALL),
        }
    }

    /// Opens the request parts at the given indices in [`Batch::parts`] for reading individual columns.
    ///
    /// # Panics
    /// If an index is out of range or `parts` is not ascending.
    pub fn open(&self, parts: &[usize]) -> Result<OpenPage<'_>, FormatError> {
        let rows = parts.iter().map(|part| self.0.headers[*part].rows.clone());
        decode::open(&self.0, rows.map(|rows| rows.start as usize..rows.end as usize))
    }

    /// Returns a self-contained batch with only the request parts at the given indices in [`Batch::parts`],
    /// in their original order.
    ///
    /// # Errors
    /// `Invalid` if an index is out of range, or any decoding error.
    pub fn select(&self, parts: &[usize]) -> Result<Batch, FormatError> {
        if parts.iter().any(|part| *part >= self.parts().len()) {
            return Err(FormatError::Invalid { what: "part index" });
        }
        let chosen = Vec::from_iter(BTreeSet::from_iter(parts.iter().copied()));
        let list_bytes: usize = self.series_lists().map(|list| list.bytes.len()).sum();
        let is_sparse = list_bytes > LIST_BYTES_PER_POINT_MAX * self.row_count() as usize;
        if chosen.len() == self.parts().len() && !is_sparse {
            return self.with_definitions();
        }
        let headers = chosen.iter().map(|part| &self.parts()[*part]);
        let lengths = headers.clone().map(|header| header.rows.len());
        let rows: Vec<WriteRows> = if self.signal() == Signal::Metrics {
            self.decode_parts(&chosen)?.split(lengths).into_iter().map(WriteRows::from).collect()
        } else {
            let records = Records::from(self.open(&chosen)?.record_chunk()?);
            let mut indices = 0..records.len();
            lengths.map(|len| WriteRows::Records(records.select(indices.by_ref().take(len)))).collect()
        };
        let part = |(header, rows): (&PartHeader, WriteRows)| {
            let PartHeader { request, digest, tenant, shard, epoch, .. } = header.clone();
            PartRows { request, digest, tenant, shard, epoch, rows }
        };
        Ok(Batch::encode_cached(self.signal(), headers.zip(rows).map(part).collect()))
    }

    /// Returns a self-contained copy of the batch that embeds every resource, scope and series definition it
    /// uses.
    pub fn with_definitions(&self) -> Result<Batch, FormatError> {
        let inner = &*self.0;
        let mut layout = inner.layout.clone();
        let mut absent = Vec::new();
        for (reference, definition) in layout.definitions.iter_mut().zip(&inner.definitions) {
            match definition {
                Some(definition) => reference.len = Some(definition.bytes.len()),
                None => absent.push(reference.hash),
            }
        }
        if !absent.is_empty() {
            return Err(FormatError::MissingDefinitions(absent));
        }
        if layout.payload_len() == inner.layout.payload_len() {
            return Ok(self.clone());
        }
        Ok(Batch::build(layout, inner.definitions.clone(), self.body()))
    }

    /// Returns a copy of the batch whose header records `epoch_of(shard)` as each shard's configuration
    /// epoch. The data is unchanged.
    pub fn with_epoch(&self, epoch_of: &dyn Fn(Shard) -> u64) -> Batch {
        let inner = &*self.0;
        let mut layout = inner.layout.clone();
        for part in &mut layout.parts {
            part.epoch = epoch_of(part.shard);
        }
        Batch::build(layout, inner.definitions.clone(), self.body())
    }

    /// Serializes a batch: the header, the definitions that `layout` marks as embedded, then the rows in
    /// `body`.
    fn build(layout: Layout, definitions: Vec<Option<Arc<Definition>>>, body: &[u8]) -> Batch {
        let bytes = [&head(&layout, &definitions), body].concat();
        assert!(u32::try_from(bytes.len()).is_ok(), "a batch is below 4 GiB");
        Batch::assemble(bytes.into(), layout, definitions)
    }

    /// Wraps already encoded `bytes` in a `Batch`. `layout` must match the bytes.
    fn assemble(bytes: Bytes, layout: Layout, definitions: Vec<Option<Arc<Definition>>>) -> Batch {
        let body = bytes.len() - layout.body_len..bytes.len();
        let mut row = 0;
        let headers = layout.parts.iter().map(|part| {
            let request = &layout.requests[part.request as usize];
            row += part.rows;
            PartHeader {
                request: request.id,
                digest: request.digest,
                tenant: request.tenant.clone(),
                shard: part.shard,
                epoch: part.epoch,
                rows: row - part.rows..row,
                min_time_unix_nano: part.min_time_unix_nano,
                max_time_unix_nano: part.max_time_unix_nano,
            }
        });
        let headers = headers.collect();
        Batch(Arc::new(Inner { bytes, layout, definitions, body, headers, dictionary: OnceLock::new() }))
    }
}

/// Serializes the header of a batch, followed by the definitions that `layout` marks as embedded.
fn head(layout: &Layout, definitions: &[Option<Arc<Definition>>]) -> Vec<u8> {
    let mut bytes = layout.encode();
    for (reference, definition) in layout.definitions.iter().zip(definitions) {
        if reference.len.is_some() {
            let definition = definition.as_ref().expect("included definitions are resolved");
            bytes.extend_from_slice(&definition.bytes);
        }
    }
    bytes
}

impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Batch")
            .field("signal", &self.signal())
            .field("bytes", &self.0.bytes.len())
            .field("parts", &self.0.headers)
            .finish()
    }
}

#[cfg(test)]
mod tests;
