//! The dictionaries of a trace segment: its distinct operations, attribute keys and attribute values.
//!
//! Each entry lists the (shard, tenant) groups in which it occurs. A dictionary with too many entries is
//! marked as overflowed, and queries then scan the pages instead.

use std::collections::BTreeMap;
use std::iter;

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

    fn from_name(name: &[u8]) -> Option<Self> {
        Some(match name {
            [0] => Listing::Operations,
            [1] => Listing::SpanKeys,
            [2] => Listing::EventKeys,
            [3] => Listing::LinkKeys,
            [4, key @ ..] => Listing::Values(str::from_utf8(key).ok()?.to_owned()),
            _ => return None,
        })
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
pub struct DictionariesBuilder {
    dictionaries: BTreeMap<Listing, Dictionary>,
    bytes: usize,
    /// Whether a group was copied from a segment without dictionaries.
    is_incomplete: bool,
}

impl DictionariesBuilder {
    /// Adds the operations and attribute keys of a page.
    pub(super) fn add_spans(&mut self, group: u32, spans: &SpanColumns<'_>) {
        for (listing, attributes) in [
            (Listing::SpanKeys, spans.attributes),
            (Listing::EventKeys, spans.event_attributes),
            (Listing::LinkKeys, spans.link_attributes),
        ] {
            let top_level = attributes.iter().filter(|column| column.parent.is_none());
            let keys = top_level.map(|column| Scalar::Text(column.key));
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
                *dictionary = Dictionary::overflowed();
                return;
            }
            dictionary.bytes += encoded.len();
            self.bytes += encoded.len();
            dictionary.entries.insert(encoded.clone(), vec![group]);
        }
    }

    /// Adds the entries of group `from` of another segment as those of group `to`. `may_have_key` tells whether the
    /// group can have a span attribute.
    pub fn copy_group(
        &mut self,
        stored: &StoredDictionaries,
        from: usize,
        to: u32,
        may_have_key: impl Fn(&str) -> bool,
    ) {
        self.is_incomplete |= stored.0.is_empty();
        for (listing, dictionary) in &stored.0 {
            match dictionary {
                Some(StoredDictionary { entries, by_group }) => {
                    let Some(own) = by_group.get(&from) else { continue };
                    self.add(listing.clone(), to, own.iter(), |out, entry| out.extend(&entries[*entry]));
                }
                None if matches!(listing, Listing::Values(key) if !may_have_key(key)) => {}
                None => {
                    let replaced = self.dictionaries.insert(listing.clone(), Dictionary::overflowed());
                    self.bytes -= replaced.map_or(0, |dictionary| dictionary.bytes);
                }
            }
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
        let is_complete = !self.is_incomplete && self.bytes <= BYTES_MAX;
        let Some(mut available) = bytes_max.checked_sub(names).filter(|_| is_complete) else {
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
    fn overflowed() -> Self {
        Dictionary { is_overflowed: true, ..Dictionary::default() }
    }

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

/// The decoded dictionaries of a segment. One that overflowed is `None`.
#[derive(Debug, Default)]
pub struct StoredDictionaries(Vec<(Listing, Option<StoredDictionary>)>);

#[derive(Debug)]
struct StoredDictionary {
    entries: Vec<Vec<u8>>,
    /// The indices of each group's entries.
    by_group: HashMap<usize, Vec<usize>>,
}

impl StoredDictionaries {
    pub fn decode(section: &[u8]) -> Result<Self, FormatError> {
        let mut reader = Reader::new(section, "dictionaries");
        let mut dictionaries = Vec::new();
        while reader.remaining() > 0 {
            let listing = Listing::from_name(read_field(&mut reader)?).ok_or_else(|| reader.invalid())?;
            let payload = Some(read_field(&mut reader)?).filter(|payload| !payload.is_empty());
            dictionaries.push((listing, payload.map(StoredDictionary::decode).transpose()?));
        }
        Ok(StoredDictionaries(dictionaries))
    }
}

impl StoredDictionary {
    fn decode(payload: &[u8]) -> Result<Self, FormatError> {
        let reader = &mut Reader::new(payload, "dictionary");
        let entries = read_entries(reader)?;
        let mut by_group = HashMap::<usize, Vec<usize>>::default();
        for (entry, group) in read_occurrences(reader, entries.len())? {
            by_group.entry(group).or_default().push(entry);
        }
        Ok(StoredDictionary { entries, by_group })
    }
}

fn read_field<'a>(reader: &mut Reader<'a>) -> Result<&'a [u8], FormatError> {
    reader.length().and_then(|len| reader.take(len))
}

fn read_entries(reader: &mut Reader<'_>) -> Result<Vec<Vec<u8>>, FormatError> {
    let all = Selection::all(reader.count()?);
    bytes::decode_plain(reader, &all, |entry| Ok(entry.to_vec()))
}

/// Reads the groups that follow a dictionary's entries, as (entry, group) pairs.
fn read_occurrences(
    reader: &mut Reader<'_>,
    entries: usize,
) -> Result<impl Iterator<Item = (usize, usize)> + use<>, FormatError> {
    let (counts, of_entries) = integers::decode_counts(reader, &Selection::all(entries))?;
    let groups: Vec<usize> = integers::decode_as(reader, &of_entries)?;
    Ok(counts.into_iter().enumerate().flat_map(|(entry, count)| iter::repeat_n(entry, count)).zip(groups))
}

/// Returns the canonical bytes of a dictionary's entries that occur in a group for which `is_selected` is
/// true; `None` if the dictionary overflowed.
pub fn read(
    section: &[u8],
    listing: &Listing,
    is_selected: &[bool],
) -> Result<Option<Vec<Vec<u8>>>, FormatError> {
    let mut reader = Reader::new(section, "dictionaries");
    let wanted = listing.name();
    while reader.remaining() > 0 {
        let name = read_field(&mut reader)?;
        let payload = read_field(&mut reader)?;
        if name != wanted {
            continue;
        }
        if payload.is_empty() {
            return Ok(None);
        }
        let reader = &mut Reader::new(payload, "dictionary");
        let entries = read_entries(reader)?;
        if !is_selected.contains(&false) {
            return Ok(Some(entries));
        }
        let mut is_listed = vec![false; entries.len()];
        for (entry, group) in read_occurrences(reader, entries.len())? {
            is_listed[entry] |= is_selected.get(group) == Some(&true);
        }
        let listed = entries.into_iter().zip(is_listed).filter(|(_, is_listed)| *is_listed);
        return Ok(Some(listed.map(|(entry, _)| entry).collect()));
    }
    Ok(Some(Vec::new()))
}
