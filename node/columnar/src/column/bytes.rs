//! Columns of byte strings, with plain, dictionary or template encoding.
//!
//! Layout: a flags byte (1: dictionary, 2: lz4), the entry count (varint, dictionary only), the lengths of
//! the strings or entries (integers), their concatenated bytes, and one entry index per row (integers,
//! dictionary only). Compressed bytes are prefixed with their stored length (varint). Dictionary entries are
//! in order of first occurrence.
//!
//! If the flags byte is 4, it is followed by a length (varint) and a column in the encoding of the
//! `templates` module.

use std::ops::Range;
use std::sync::Arc;

use super::dictionary::Dictionary;
use super::templates::{self, Templates};
use super::{Effort, FormatError, Reader, Selection, compression, gather, integers, put_varint};

const DICTIONARY: u8 = 1;
const LZ4: u8 = 2;
/// Flag for template encoding (see [`super::templates`]). Never combined with other flags.
const TEMPLATES: u8 = 4;
/// Minimum number of strings in a column for trying template encoding. A result below `1 / TEMPLATES_SHARE`
/// of the raw size is accepted without also trying lz4.
const TEMPLATES_MIN: usize = 64;
const TEMPLATES_SHARE: usize = 4;
/// Maximum ratio of decoded to stored size, for both lz4 and template encoding.
const EXPANSION_MAX: usize = 255;
/// Maximum total size in bytes of the strings in a column.
const BYTES_MAX: u64 = 1 << 30;
/// Minimum input size in bytes for trying lz4 compression.
const COMPRESS_MIN: usize = 64;

/// Encodes `values` as a byte string column and appends it to `out`.
pub fn encode(out: &mut Vec<u8>, effort: Effort, values: &[&[u8]]) {
    encode_distinct(out, effort, values);
}

/// Same as [`encode`]. If the column gets a dictionary, returns the first row of each distinct value.
pub(super) fn encode_distinct(out: &mut Vec<u8>, effort: Effort, values: &[&[u8]]) -> Option<Vec<u32>> {
    let has_templates =
        matches!(effort, Effort::Smallest | Effort::Compressed) && values.len() >= TEMPLATES_MIN;
    let without = if has_templates { put_by_templates } else { put_without_dictionary };
    put_by_dictionary(out, effort, values, without)
}

/// Same as [`encode`], but never uses template encoding.
pub(super) fn encode_values(out: &mut Vec<u8>, effort: Effort, values: &[&[u8]]) {
    put_by_dictionary(out, effort, values, put_without_dictionary);
}

fn put_by_dictionary(
    out: &mut Vec<u8>,
    effort: Effort,
    values: &[&[u8]],
    put_without: fn(&mut Vec<u8>, Effort, &[&[u8]]),
) -> Option<Vec<u32>> {
    if values.is_empty() {
        return None;
    }
    let Some(dictionary) = Dictionary::of(values, effort) else {
        put_without(out, effort, values);
        return None;
    };
    let entries: Vec<&[u8]> = dictionary.entries.iter().map(|row| values[*row as usize]).collect();
    put_strings(out, effort, DICTIONARY, &entries);
    integers::encode_codes(out, effort, &dictionary.indices);
    Some(dictionary.entries)
}

fn put_without_dictionary(out: &mut Vec<u8>, effort: Effort, values: &[&[u8]]) {
    put_strings(out, effort, 0, values);
}

/// Appends a column with template encoding if that is smaller, and with plain encoding otherwise.
fn put_by_templates(out: &mut Vec<u8>, effort: Effort, values: &[&[u8]]) {
    let len: usize = values.iter().map(|value| value.len()).sum();
    let templates = templates::encode(values, effort).filter(|found| len / EXPANSION_MAX < found.len());
    let is_small = templates.as_ref().is_some_and(|found| found.len() < len / TEMPLATES_SHARE);
    let start = out.len();
    if !is_small {
        put_strings(out, effort, 0, values);
    }
    let len = |bytes: &[u8]| {
        if effort == Effort::Compressed { compression::compressed_len(bytes) } else { bytes.len() }
    };
    if let Some(found) = templates.filter(|found| is_small || len(found) < len(&out[start..])) {
        out.truncate(start);
        out.push(TEMPLATES);
        put_varint(out, found.len() as u64);
        out.extend(found);
    }
}

/// Appends a column without dictionary encoding. Use it for values that the decoder deep-copies for each row.
/// With a dictionary, many rows could reference one large entry and exhaust memory.
pub fn encode_plain(out: &mut Vec<u8>, effort: Effort, values: &[&[u8]]) {
    if !values.is_empty() {
        put_strings(out, effort, 0, values);
    }
}

/// Appends a plain, uncompressed column of the strings that `text` concatenates.
pub(crate) fn encode_concatenated(out: &mut Vec<u8>, text: &[u8], lengths: &[usize]) {
    out.push(0);
    integers::encode(out, Effort::Fast, lengths.iter().map(|len| *len as i64));
    out.extend_from_slice(text);
}

fn put_strings(out: &mut Vec<u8>, effort: Effort, flags: u8, values: &[&[u8]]) {
    let len: usize = values.iter().map(|value| value.len()).sum();
    assert!(len as u64 <= BYTES_MAX, "column exceeds the maximum size of 1 GiB");
    let compressed = (matches!(effort, Effort::Small | Effort::Smallest) && len >= COMPRESS_MIN)
        .then(|| lz4_flex::block::compress(&values.concat()))
        .filter(|compressed| compressed.len() + len / 16 < len);
    out.push(flags | if compressed.is_some() { LZ4 } else { 0 });
    if flags & DICTIONARY != 0 {
        put_varint(out, values.len() as u64);
    }
    integers::encode(out, effort, values.iter().map(|value| value.len() as i64));
    match compressed {
        Some(compressed) => {
            put_varint(out, compressed.len() as u64);
            out.extend_from_slice(&compressed);
        }
        None => {
            out.reserve(len);
            values.iter().for_each(|value| out.extend_from_slice(value));
        }
    }
}

/// A decoded column: the concatenated strings, and the mapping from selected rows to strings.
struct StringColumn<'a, 's> {
    bytes: std::borrow::Cow<'a, [u8]>,
    /// Length in bytes of each string in `bytes`.
    lengths: Vec<usize>,
    rows: Rows<'s>,
}

enum Rows<'s> {
    /// Dictionary encoding: for each selected row, the index of its string among the decoded strings.
    Entries(Vec<usize>),
    /// No dictionary: string `i` belongs to row `i`.
    Plain(&'s Selection),
}

impl<'a, 's> StringColumn<'a, 's> {
    /// Decodes a column, or skips it and returns `None` if no row is selected.
    fn read_selected(reader: &mut Reader<'a>, selection: &'s Selection) -> Result<Option<Self>, FormatError> {
        match selection.count() {
            0 => Ok(None),
            count if selection.is_empty() => skip(reader, count).map(|()| None),
            _ => StringColumn::read(reader, selection).map(Some),
        }
    }

    fn read(reader: &mut Reader<'a>, selection: &'s Selection) -> Result<Self, FormatError> {
        let Some(stored) = by_templates(reader)? else {
            return StringColumn::read_strings(reader, selection);
        };
        let bytes_max = expanded_max(&stored);
        let texts = Templates::read(stored)?.with_texts(selection.count())?;
        let (bytes, lengths) = texts.write(selection, bytes_max)?;
        Ok(StringColumn { bytes: bytes.into(), rows: Rows::Entries((0..lengths.len()).collect()), lengths })
    }

    /// Decodes a plain or dictionary-encoded column.
    fn read_strings(reader: &mut Reader<'a>, selection: &'s Selection) -> Result<Self, FormatError> {
        let StoredStrings { bytes, lengths, is_dictionary } = read_entries(reader, selection.count())?;
        let rows = if is_dictionary {
            Rows::Entries(integers::decode_indices(reader, selection, lengths.len())?)
        } else {
            Rows::Plain(selection)
        };
        Ok(StringColumn { bytes, lengths, rows })
    }

    /// Converts the string of each selected row with `make`, which is called at most once per dictionary
    /// entry.
    fn values<T: Clone>(
        &self,
        mut make: impl FnMut(&[u8]) -> Result<T, FormatError>,
    ) -> Result<Vec<T>, FormatError> {
        match &self.rows {
            Rows::Plain(selection) => {
                let mut values = Vec::with_capacity(selection.len());
                let mut row = 0;
                let mut at = 0;
                for range in selection.ranges() {
                    at += self.lengths[row..range.start].iter().sum::<usize>();
                    for len in &self.lengths[range.clone()] {
                        values.push(make(&self.bytes[at..at + len])?);
                        at += len;
                    }
                    row = range.end;
                }
                Ok(values)
            }
            Rows::Entries(entries) => {
                let mut starts = Vec::with_capacity(self.lengths.len());
                let mut end = 0;
                for len in &self.lengths {
                    starts.push(end);
                    end += len;
                }
                let mut made: Vec<Option<T>> = vec![None; self.lengths.len()];
                let mut values = Vec::with_capacity(entries.len());
                for &entry in entries {
                    let value = match &mut made[entry] {
                        Some(value) => value,
                        made => made.insert(make(&self.bytes[starts[entry]..][..self.lengths[entry]])?),
                    };
                    values.push(value.clone());
                }
                Ok(values)
            }
        }
    }
}

/// The strings of a plain column, or the entries of a dictionary.
pub(super) struct StoredStrings<'a> {
    pub(super) bytes: std::borrow::Cow<'a, [u8]>,
    pub(super) lengths: Vec<usize>,
    pub(super) is_dictionary: bool,
}

/// Reads a plain or dictionary-encoded column of `count` rows, up to the dictionary indices.
pub(super) fn read_entries<'a>(
    reader: &mut Reader<'a>,
    count: usize,
) -> Result<StoredStrings<'a>, FormatError> {
    let flags = reader.byte()?;
    if flags > DICTIONARY | LZ4 {
        return Err(reader.invalid());
    }
    let is_dictionary = flags & DICTIONARY != 0;
    let strings = if is_dictionary { reader.count()? } else { count };
    let lengths = gather::all_integers(reader, strings)?;
    let add = |(sum, bits): (u64, u64), len: &i64| (sum.wrapping_add(*len as u64), bits | *len as u64);
    let (len, bits) = lengths.iter().fold((0, 0), add);
    // The sum cannot have wrapped if every length is small.
    if len > BYTES_MAX || bits >= 2 * BYTES_MAX {
        return Err(reader.invalid());
    }
    let bytes = if flags & LZ4 == 0 {
        reader.take(len as usize)?.into()
    } else {
        let stored = reader.length()?;
        let stored = reader.take(stored)?;
        decompress(stored, len as usize).ok_or_else(|| reader.invalid())?.into()
    };
    Ok(StoredStrings { bytes, lengths: lengths.into_iter().map(|len| len as usize).collect(), is_dictionary })
}

/// Consumes a template-encoded column and returns a reader over it. For any other encoding, returns `None`
/// and consumes nothing.
pub(super) fn by_templates<'a>(reader: &mut Reader<'a>) -> Result<Option<Reader<'a>>, FormatError> {
    if reader.clone().byte()? != TEMPLATES {
        return Ok(None);
    }
    reader.byte()?;
    let stored = reader.length()?;
    reader.part(stored).map(Some)
}

/// Returns the maximum allowed decoded size, in bytes, of a template-encoded column.
pub(super) fn expanded_max(stored: &Reader<'_>) -> usize {
    stored.remaining().saturating_mul(EXPANSION_MAX).min(BYTES_MAX as usize)
}

/// Random access to the strings of a plain or dictionary-encoded column.
pub(super) struct Texts<'a> {
    bytes: std::borrow::Cow<'a, [u8]>,
    ranges: Vec<Range<usize>>,
}

impl<'a> Texts<'a> {
    /// Reads a column of `count` strings.
    pub(super) fn read(reader: &mut Reader<'a>, count: usize) -> Result<Self, FormatError> {
        if count == 0 {
            return Ok(Texts { bytes: (&[]).into(), ranges: Vec::new() });
        }
        let all = Selection::all(count);
        let StringColumn { bytes, lengths, rows } = StringColumn::read_strings(reader, &all)?;
        let mut end = 0;
        let slots = lengths.into_iter().map(|len| {
            let start = end;
            end += len;
            start..end
        });
        let slots: Vec<Range<usize>> = slots.collect();
        let slots = match rows {
            Rows::Plain(_) => slots,
            Rows::Entries(entries) => entries.into_iter().map(|entry| slots[entry].clone()).collect(),
        };
        Ok(Texts { bytes, ranges: slots })
    }

    /// Returns the string in row `index`.
    ///
    /// # Panics
    /// If `index` is out of range.
    pub(super) fn get(&self, index: usize) -> &[u8] {
        &self.bytes[self.ranges[index].clone()]
    }

    /// Same as [`Texts::get`], but returns all bytes from the start of the string, and its length.
    #[inline]
    pub(super) fn suffix(&self, index: usize) -> (&[u8], usize) {
        let range = &self.ranges[index];
        (&self.bytes[range.start..], range.end - range.start)
    }
}

/// Decompresses an lz4 block; `None` unless it yields exactly `len` bytes. lz4 expands at most 255-fold, so a
/// larger `len` is rejected before allocating.
fn decompress(stored: &[u8], len: usize) -> Option<Vec<u8>> {
    if len > stored.len().saturating_mul(EXPANSION_MAX) {
        return None;
    }
    let mut bytes = super::zeroed_buffer(len);
    let written = lz4_flex::block::decompress_into(stored, &mut bytes).ok()?;
    (written == len).then_some(bytes)
}

/// Decodes the selected strings and converts them with `make`, at most once per dictionary entry.
pub fn decode_with<T: Clone>(
    reader: &mut Reader<'_>,
    selection: &Selection,
    make: impl FnMut(&[u8]) -> Result<T, FormatError>,
) -> Result<Vec<T>, FormatError> {
    match StringColumn::read_selected(reader, selection)? {
        Some(decoded) => decoded.values(make),
        None => Ok(Vec::new()),
    }
}

/// Returns whether the next column has a dictionary.
pub(super) fn has_dictionary(reader: &Reader<'_>) -> bool {
    reader.peek().is_some_and(|flags| flags & DICTIONARY != 0)
}

/// Skips a column of `count` strings.
fn skip(reader: &mut Reader<'_>, count: usize) -> Result<(), FormatError> {
    if by_templates(reader)?.is_some() {
        return Ok(());
    }
    let flags = reader.byte()?;
    if flags > DICTIONARY | LZ4 {
        return Err(reader.invalid());
    }
    let strings = if flags & DICTIONARY == 0 { count } else { reader.count()? };
    let len = match flags & LZ4 {
        0 => {
            let lengths: Vec<usize> = integers::decode_as(reader, &Selection::all(strings))?;
            lengths.into_iter().fold(0, usize::saturating_add)
        }
        _ => {
            integers::decode(reader, &Selection::of(strings, []))?;
            reader.length()?
        }
    };
    reader.take(len)?;
    if flags & DICTIONARY != 0 {
        integers::decode(reader, &Selection::of(count, []))?;
    }
    Ok(())
}

/// Decodes a column written by [`encode_plain`]. Fails if the column is dictionary-encoded.
pub fn decode_plain<T: Clone>(
    reader: &mut Reader<'_>,
    selection: &Selection,
    make: impl FnMut(&[u8]) -> Result<T, FormatError>,
) -> Result<Vec<T>, FormatError> {
    if selection.count() == 0 {
        return Ok(Vec::new());
    }
    let decoded = StringColumn::read_strings(reader, selection)?;
    if matches!(decoded.rows, Rows::Entries(_)) {
        return Err(reader.invalid());
    }
    decoded.values(make)
}

/// Decodes a column of UTF-8 strings. Rows with the same dictionary entry share one allocation.
pub fn decode_strings(reader: &mut Reader<'_>, selection: &Selection) -> Result<Vec<Arc<str>>, FormatError> {
    decode_with(reader, selection, |bytes| {
        std::str::from_utf8(bytes).map(Arc::from).map_err(|_| FormatError::Invalid { what: "UTF-8" })
    })
}

/// Reads a column of byte strings that all have `N` bytes.
pub fn decode_arrays<const N: usize>(
    reader: &mut Reader<'_>,
    selection: &Selection,
) -> Result<Vec<[u8; N]>, FormatError> {
    decode_with(reader, selection, |bytes| {
        bytes.try_into().map_err(|_| FormatError::Invalid { what: "id length" })
    })
}

#[cfg(test)]
mod tests {
    use memchr::memmem::Finder;
    use proptest::prelude::*;

    use super::*;
    use crate::column::search::{TextFilter, find};

    proptest! {
        #[test]
        fn any_strings_round_trip(
            values in prop_oneof![
                proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..20), 0..200),
                proptest::collection::vec("[ab]{0,2}", 0..200)
                    .prop_map(|values| values.into_iter().map(String::into_bytes).collect()),
                proptest::collection::vec(Just(b"the same words again".to_vec()), 0..200),
                // Runs of equal strings, whose dictionary codes have small deltas.
                proptest::collection::vec((any::<u8>(), 1_usize..9), 0..80)
                    .prop_map(|runs| runs.into_iter().flat_map(|(byte, len)| vec![vec![byte]; len]).collect()),
            ],
        ) {
            let slices: Vec<&[u8]> = values.iter().map(Vec::as_slice).collect();
            for effort in [Effort::Fast, Effort::Small, Effort::Smallest, Effort::Compressed] {
                let mut bytes = Vec::new();
                encode(&mut bytes, effort, &slices);
                let mut reader = Reader::new(&bytes, "strings");
                let back = decode_with(&mut reader, &Selection::all(values.len()), |bytes| Ok(bytes.to_vec()))?;
                prop_assert_eq!(&back, &values);
                reader.finish()?;
                let some = Selection::patchy(values.len());
                let mut reader = Reader::new(&bytes, "strings");
                let back = decode_with(&mut reader, &some, |bytes| Ok(bytes.to_vec()))?;
                prop_assert_eq!(&back, &some.take(values.clone()));
                reader.finish()?;
            }
        }

        #[test]
        fn string_decoding_never_panics(bytes: Vec<u8>, count in 0_usize..1000) {
            let _ = decode_strings(&mut Reader::new(&bytes, "strings"), &Selection::all(count));
            let _ = decode_strings(&mut Reader::new(&bytes, "strings"), &Selection::patchy(count));
        }
    }

    proptest! {
        #[test]
        fn substring_search_finds_every_position(
            texts in proptest::collection::vec("[abä]{0,4}", 0..60),
            needle in "[abä]{0,3}",
        ) {
            let slices: Vec<&[u8]> = texts.iter().map(String::as_bytes).collect();
            let finder = Finder::new(&needle);
            let takes = |text: &str| !text.ends_with('b');
            let expected: Vec<bool> = texts.iter().map(|text| text.contains(&needle) && takes(text)).collect();
            for effort in [Effort::Fast, Effort::Small, Effort::Smallest, Effort::Compressed] {
                let mut bytes = Vec::new();
                encode(&mut bytes, effort, &slices);
                let choice = TextFilter { needle: Some(&finder), needle_decides: false, matches: &takes };
                for selection in [Selection::all(texts.len()), Selection::patchy(texts.len())] {
                    let found = find(&mut Reader::new(&bytes, "texts"), &selection, choice)?;
                    prop_assert_eq!(found, selection.take(expected.clone()));
                }
            }
        }
    }

    #[test]
    fn an_impossible_length_is_rejected_before_it_is_allocated() {
        assert_eq!(decompress(&[0x10, b'a'], 1 << 29), None);
    }
}
