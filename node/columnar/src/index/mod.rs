//! Skip indexes of log and trace segments, which let a scan prune pages without reading them
//! (`docs/design/storage.md`).
//!
//! Each page has a [`PageSummary`] with zone maps in the segment's directory, and up to five Bloom filters.
//! Log segments also have a [`text`] index, and trace segments a [`TraceFilter`] and dictionaries that answer name and
//! value listings.
//! An index can report false positives but never false negatives.

pub mod bloom;
mod builder;
pub mod dictionaries;
mod field_ngrams;
mod ngrams;
mod summary;
pub mod text;
mod trace_filter;

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::model::Stream;
pub use builder::{IndexBuilder, PageSize};
pub(crate) use builder::{LogColumns, SpanColumns};
pub(crate) use summary::ZoneMap;
pub use summary::{KeySummary, PageSummary, decode_summaries, encode_summaries};
pub use trace_filter::TraceFilter;

/// The Bloom filters of a page, in storage order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FilterKind {
    /// Trace ids, and the string values of row and event attributes.
    Values,
    /// N-grams of the words in log bodies that the text index does not cover.
    Words,
    /// N-grams of the numbers, ids and addresses in log bodies.
    Identifiers,
    /// N-grams of the words in all other strings: attributes at any depth, events, names and status messages.
    FieldWords,
    /// N-grams of the identifiers in these strings.
    FieldIdentifiers,
}

/// Number of [`FilterKind`]s.
pub const FILTER_KINDS: usize = 5;

/// Number of [`FilterKind`]s that segments of version 1 can have.
const FIRST_FILTER_KINDS: usize = 3;

/// The Bloom filters of a page, by kind. An absent filter is empty.
pub type PageFilters = [Vec<u8>; FILTER_KINDS];

/// Returns a function that hashes the string values of attribute `key` for [`FilterKind::Values`].
pub fn value_hasher(key: &str) -> impl Fn(&str) -> u64 + use<> {
    let seed = xxh3_64(key.as_bytes());
    move |value| xxh3_64_with_seed(value.as_bytes(), seed)
}

/// Hashes a string for the [`FilterKind::Values`] of a page that [has unkeyed values](PageSummary::has_unkeyed_values).
pub fn unkeyed_value_hash(value: &str) -> u64 {
    xxh3_64(value.as_bytes())
}

/// Hashes a trace id for [`FilterKind::Values`] and the [`TraceFilter`].
pub fn trace_id_hash(id: &[u8; 16]) -> u64 {
    xxh3_64(id)
}

/// Hashes the service name of a stream for [`PageSummary::services`].
pub fn service_hash(stream: &Stream) -> u16 {
    xxh3_64(stream.resource.attributes.get_str("service.name").unwrap_or_default().as_bytes()) as u16
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Resource, StreamId};

    #[test]
    fn stored_service_hashes_do_not_change() {
        let attributes = [("service.name", "cart")].into_iter().collect();
        let resource = Resource { attributes, ..Resource::default() }.into();
        assert_eq!(service_hash(&Stream { id: StreamId(0), resource, scope: Default::default() }), 0x15d);
    }
}
