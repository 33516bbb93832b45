//! The dictionaries of a trace segment: its distinct operations, attribute keys and attribute values.
//!
//! Each entry lists the (shard, tenant) groups in which it occurs. A dictionary with too many entries is
//! marked as overflowed, and queries then scan the pages instead.

use std::collections::BTreeMap;

use foldhash::{HashMap, HashSet};

use super::SpanColumns;
use crate::column::{Effort, FormatError, Reader, Scalar, Selection, bytes, canonical, integers, put_varint};

/// Maximum number of values listed for one attribute.
const VALUES_MAX: usize = 1024;
/// Maximum total size of the entries of one dictionary, and of all dictionaries, in bytes.
const DICTIONARY_BYTES_MAX: usize = 256 << 10;
const BYTES_MAX: usize = 4 << 20;

/// Identifies a dictionary of the spans in a segment.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Listing {
    /// Arrays of service name (empty if unset), span name and span kind.
    Operations,
    /// The keys of span attributes, as strings.
    SpanKeys,
    EventKeys,
    LinkKeys,
    /// The values of the span attribute with this key.
    Values(String),
}

impl Listing {
    /// Returns the name under which the dictionary is stored.
    fn name(&self) -> Vec<u8> {
        match self {
            Listing::Operations => vec![0],
            Listing::SpanKeys => vec![1],
            Listing::EventKeys => vec![2],
            Listing::LinkKeys => vec![3],
            Listing::Values(key) => [&[4], key.as_bytes()].concat(),
        }
    }
}

#[derive(Debug, Default)]
struct Dictionary {
    /// The groups of each entry, by the entry's canonical bytes.
    entries: HashMap<Vec<u8>, Vec<u32>>,
    bytes: usize,
    is_overflowed: bool,
}

/// Collects the dictionaries of a segment. Groups must be added in ascending order.
#[derive(Debug, Default)]
pub(super) struct DictionariesBuilder {
    dictionaries: BTreeMap<Listing, Dictionary>,
    bytes: usize,
}

impl DictionariesBuilder {
    /// Adds the operations and attribute keys of a page.
    pub(super) fn add_spans(&mut self, group: u32, spans: &SpanColumns<'_>) {
        for (listing, attributes) in [
            (Listing::SpanKeys, spans.attributes),
            (Listing::EventKeys, spans.event_attributes),
            (Listing::LinkKeys, spans.link_attributes),
        ] {
            let keys = attributes.columns.iter().map(|column| Scalar::Text(column.key));
            self.add(listing, group, keys, canonical::put_scalar);
        }
        let mut services = HashMap::default();
        let mut seen = HashSet::default();
        let operations =
            spans.streams.iter().zip(spans.names).zip(spans.kinds).map(|((stream, name), kind)| {
                let service = || stream.resource.attributes.get_str("service.name").unwrap_or_default();
                (*services.entry(stream.id).or_insert_with(service), *name, *kind as i64)
            });
        let operations = operations.filter(|operation| seen.insert(*operation));
        self.add(Listing::Operations, group, operations, |out, (service, name, kind)| {
            canonical::put_array(out, &[Scalar::Text(service), Scalar::Text(name), Scalar::Int(kind)]);
        });
    }

    /// Adds entries to a dictionary; `put` appends the canonical bytes of one. Stops consuming `values` if the
    /// dictionary overflows.
    pub(super) fn add<T>(
        &mut self,
        listing: Listing,
        group: u32,
        values: impl Iterator<Item = T>,
        put: impl Fn(&mut Vec<u8>, T),
    ) {
        let entries_max = if matches!(listing, Listing::Values(_)) { VALUES_MAX } else { usize::MAX };
        if self.bytes > BYTES_MAX {
            return;
        }
        let dictionary = self.dictionaries.entry(listing).or_insert_with_key(|listing| {
            self.bytes += listing.name().len() + size_of::<Dictionary>();
            Dictionary::default()
        });
        let mut encoded = Vec::new();
        for value in values.take(if dictionary.is_overflowed { 0 } else { usize::MAX }) {
            encoded.clear();
            put(&mut encoded, value);
            if let Some(groups) = dictionary.entries.get_mut(&encoded) {
                groups.extend(Some(group).filter(|group| groups.last() != Some(group)));
                continue;
            }
            if dictionary.entries.len() >= entries_max
                || dictionary.bytes + encoded.len() > DICTIONARY_BYTES_MAX
            {
                self.bytes -= dictionary.bytes;
                *dictionary = Dictionary { is_overflowed: true, ..Dictionary::default() };
                return;
            }
            dictionary.bytes += encoded.len();
            self.bytes += encoded.len();
            dictionary.entries.insert(encoded.clone(), vec![group]);
        }
    }

    /// Encodes the dictionaries. The largest are marked as overflowed until the rest fit in `bytes_max`; the
    /// operations, which every search form lists, go last. Returns no bytes if there are too many dictionaries.
    pub(super) fn encode(&self, bytes_max: usize) -> Vec<u8> {
        let mut encoded: Vec<_> = self
            .dictionaries
            .iter()
            .map(|(listing, dictionary)| (listing.name(), dictionary.encode()))
            .collect();
        let names: usize = encoded.iter().map(|(name, _)| name.len() + 4).sum();
        let Some(mut available) = bytes_max.checked_sub(names).filter(|_| self.bytes <= BYTES_MAX) else {
            return Vec::new();
        };
        let operations = Listing::Operations.name();
        encoded.sort_by_key(|(name, payload)| (*name != operations, payload.len()));
        let mut out = Vec::new();
        for (name, payload) in &encoded {
            let payload = if payload.len() <= available { &payload[..] } else { &[] };
            available -= payload.len();
            for field in [name, payload] {
                put_varint(&mut out, field.len() as u64);
                out.extend_from_slice(field);
            }
        }
        out
    }
}

impl Dictionary {
    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        if !self.is_overflowed {
            let entries: BTreeMap<&[u8], &Vec<u32>> =
                self.entries.iter().map(|(value, groups)| (&value[..], groups)).collect();
            put_varint(&mut out, entries.len() as u64);
            bytes::encode_plain(&mut out, Effort::Small, &entries.keys().copied().collect::<Vec<_>>());
            integers::encode(&mut out, Effort::Small, entries.values().map(|groups| groups.len() as i64));
            integers::encode(
                &mut out,
                Effort::Small,
                entries.values().copied().flatten().map(|group| i64::from(*group)),
            );
        }
        out
    }
}

/// Returns the canonical bytes of a dictionary's entries that occur in a group for which `is_selected` is
/// true; `None` if the dictionary overflowed.
pub(crate) fn read(
    section: &[u8],
    listing: &Listing,
    is_selected: &[bool],
) -> Result<Option<Vec<Vec<u8>>>, FormatError> {
    let mut reader = Reader::new(section, "dictionaries");
    let wanted = listing.name();
    while reader.remaining() > 0 {
        let mut field = || reader.length().and_then(|len| reader.take(len));
        let name = field()?;
        let payload = field()?;
        if name != wanted {
            continue;
        }
        if payload.is_empty() {
            return Ok(None);
        }
        let reader = &mut Reader::new(payload, "dictionary");
        let all = Selection::all(reader.count()?);
        let mut entries = bytes::decode_plain(reader, &all, |entry| Ok(entry.to_vec()))?;
        if !is_selected.contains(&false) {
            return Ok(Some(entries));
        }
        let (counts, of_entries) = integers::decode_counts(reader, &all)?;
        let groups: Vec<usize> = integers::decode_as(reader, &of_entries)?;
        let mut counts = counts.into_iter();
        let mut groups = &groups[..];
        entries.retain(|_| {
            let own = counts.next().and_then(|count| groups.split_off(..count));
            own.into_iter().flatten().any(|group| is_selected.get(*group) == Some(&true))
        });
        return Ok(Some(entries));
    }
    Ok(Some(Vec::new()))
}
