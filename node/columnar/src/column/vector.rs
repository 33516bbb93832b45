//! Vectors: decoded columns in dictionary form, on which query engines filter, group and aggregate.

use std::sync::Arc;

use foldhash::HashMap;

use super::{FormatError, Scalar, canonical, retain_by_mask};
use crate::model::AnyValue;

/// Strings stored back to back in one allocation.
#[derive(Clone, Debug, Default)]
pub(super) struct TextBuffer {
    text: String,
    ends: Vec<usize>,
}

impl TextBuffer {
    /// Splits `bytes` at the ascending offsets `ends`. Fails unless every string is UTF-8.
    pub(super) fn new(bytes: Vec<u8>, ends: Vec<usize>) -> Result<Self, FormatError> {
        let text =
            String::from_utf8(bytes).ok().filter(|text| ends.iter().all(|end| text.is_char_boundary(*end)));
        Ok(TextBuffer { text: text.ok_or(FormatError::Invalid { what: "UTF-8" })?, ends })
    }

    /// Appends a string, and returns the number of strings.
    #[inline]
    fn push(&mut self, text: &str) -> u32 {
        self.text.push_str(text);
        self.ends.push(self.text.len());
        self.ends.len() as u32
    }

    #[inline]
    fn iter(&self) -> impl Iterator<Item = &str> {
        let mut start = 0;
        self.ends.iter().map(move |end| &self.text[std::mem::replace(&mut start, *end)..*end])
    }

    #[inline]
    fn get(&self, index: usize) -> &str {
        let start = if index == 0 { 0 } else { self.ends[index - 1] };
        &self.text[start..self.ends[index]]
    }
}

/// Consecutive dictionary entries with the same representation.
#[derive(Debug)]
pub(super) enum Entries {
    Ints(Vec<i64>),
    Doubles(Vec<f64>),
    Texts(TextBuffer),
    Values(Vec<AnyValue>),
}

impl Entries {
    #[inline]
    fn len(&self) -> usize {
        match self {
            Entries::Ints(values) => values.len(),
            Entries::Doubles(values) => values.len(),
            Entries::Texts(texts) => texts.ends.len(),
            Entries::Values(values) => values.len(),
        }
    }

    #[inline]
    fn get(&self, index: usize) -> Scalar<'_> {
        match self {
            Entries::Ints(values) => Scalar::Int(values[index]),
            Entries::Doubles(values) => Scalar::Double(values[index]),
            Entries::Texts(texts) => Scalar::Text(texts.get(index)),
            Entries::Values(values) => Scalar::from(&values[index]),
        }
    }
}

/// Returns whether all elements are equal.
pub(crate) fn is_constant(codes: &[u32]) -> bool {
    codes.is_empty() || codes[1..] == codes[..codes.len() - 1]
}

/// One optional value per row, as a code into a dictionary. Code 0 is null, and code `n` is the `n`th entry.
///
/// Rows with equal codes have equal values, so an expression needs evaluating only once per code. The
/// converse does not hold: the dictionary may contain duplicate and unused entries.
#[derive(Clone, Debug, Default)]
pub struct Vector {
    codes: Vec<u32>,
    dictionary: Vec<Arc<Entries>>,
}

impl Vector {
    /// Returns a vector of `len` nulls.
    pub fn nulls(len: usize) -> Self {
        Vector { codes: vec![0; len], dictionary: Vec::new() }
    }

    /// Creates a vector in which row `i` has the entry at `indices[i]`.
    pub(super) fn indexed(entries: Entries, mut indices: Vec<u32>) -> Self {
        indices.iter_mut().for_each(|index| *index += 1);
        Vector { codes: indices, dictionary: vec![Arc::new(entries)] }
    }

    /// Creates a vector with one entry per row.
    pub(super) fn plain(entries: Entries) -> Self {
        Vector { codes: (1..entries.len() as u32 + 1).collect(), dictionary: vec![Arc::new(entries)] }
    }

    /// Creates a vector of integers. If their range is narrow, equal values share a code.
    pub fn from_ints(values: Vec<i64>) -> Self {
        let Some(first) = values.first().copied() else { return Vector::default() };
        // Bounds the range by the bits that vary, which vectorizes better than a minimum and a maximum.
        let varying = values.iter().fold(0, |bits, value| bits | (value ^ first) as u64);
        if varying >= (values.len() as u64 / 4).max(32) {
            return Vector::plain(Entries::Ints(values));
        }
        let mask = (varying + 1).next_power_of_two() as i64 - 1;
        let entries = Entries::Ints((0..mask + 1).map(|low| first & !mask | low).collect());
        let codes = values.iter().map(|value| (value & mask) as u32 + 1).collect();
        Vector { codes, dictionary: vec![Arc::new(entries)] }
    }

    /// Creates a vector with one row per item.
    pub fn from_values(values: impl IntoIterator<Item = Option<AnyValue>>) -> Self {
        let mut entries = Vec::new();
        let code = |value: Option<AnyValue>| {
            value.map_or(0, |value| {
                entries.push(value);
                entries.len() as u32
            })
        };
        let codes = values.into_iter().map(code).collect();
        Vector { codes, dictionary: vec![Arc::new(Entries::Values(entries))] }
    }

    pub fn len(&self) -> usize {
        self.codes.len()
    }

    pub fn is_empty(&self) -> bool {
        self.codes.is_empty()
    }

    /// The dictionary code of each row.
    pub fn codes(&self) -> &[u32] {
        &self.codes
    }

    /// The exclusive upper bound of the codes.
    pub fn code_count(&self) -> usize {
        1 + self.dictionary.iter().map(|entries| entries.len()).sum::<usize>()
    }

    /// Returns whether all rows have the same code.
    pub fn is_constant(&self) -> bool {
        self.dictionary.is_empty() || is_constant(&self.codes)
    }

    pub fn has_nulls(&self) -> bool {
        self.codes.contains(&0)
    }

    /// Returns whether the dictionary has only numbers and non-empty strings.
    pub fn lacks_empty_values(&self) -> bool {
        self.dictionary.iter().all(|entries| match &**entries {
            Entries::Ints(_) | Entries::Doubles(_) => true,
            Entries::Texts(TextBuffer { ends, .. }) => {
                ends.first() != Some(&0) && ends.is_sorted_by(|a, b| a < b)
            }
            Entries::Values(_) => false,
        })
    }

    /// Returns whether a string of the dictionary contains `byte`.
    pub fn any_text_contains(&self, byte: u8) -> bool {
        self.dictionary.iter().any(|entries| match &**entries {
            Entries::Ints(_) | Entries::Doubles(_) => false,
            Entries::Texts(texts) => memchr::memchr(byte, texts.text.as_bytes()).is_some(),
            Entries::Values(values) => values
                .iter()
                .any(|value| matches!(value, AnyValue::String(text) if text.as_bytes().contains(&byte))),
        })
    }

    /// Returns the concatenated strings of the dictionary; `None` if it has other values, or several parts.
    pub fn joined_text(&self) -> Option<&str> {
        let [entries] = &self.dictionary[..] else { return None };
        if let Entries::Texts(texts) = &**entries { Some(&texts.text) } else { None }
    }

    /// Returns the value of a dictionary code; `None` for null.
    #[inline]
    pub fn decode(&self, code: u32) -> Option<Scalar<'_>> {
        let mut index = (code as usize).checked_sub(1)?;
        for entries in &self.dictionary {
            match index.checked_sub(entries.len()) {
                Some(rest) => index = rest,
                None => return Some(entries.get(index)),
            }
        }
        None
    }

    /// Returns the value of a row.
    ///
    /// # Panics
    /// If `row` is out of range.
    #[inline]
    pub fn get(&self, row: usize) -> Option<Scalar<'_>> {
        self.decode(self.codes[row])
    }

    /// Returns `function` of each row's value. It is evaluated once per dictionary entry if that takes fewer
    /// calls, so it may also see values that no row has.
    #[inline]
    pub fn map<T: Copy>(&self, function: impl Fn(Option<Scalar<'_>>) -> T) -> Vec<T> {
        if self.code_count() > self.len() + 1 {
            return self.codes.iter().map(|code| function(self.decode(*code))).collect();
        }
        let results = self.map_codes(function);
        self.codes.iter().map(|code| results[*code as usize]).collect()
    }

    /// Returns `function` of the value of each code, starting with null.
    #[inline]
    pub fn map_codes<'v, T>(&'v self, function: impl Fn(Option<Scalar<'v>>) -> T) -> Vec<T> {
        let mut results = Vec::with_capacity(self.code_count());
        results.push(function(None));
        for entries in &self.dictionary {
            // Separate loops let the compiler specialize `function` for each type.
            match &**entries {
                Entries::Ints(values) => {
                    results.extend(values.iter().map(|value| function(Some(Scalar::Int(*value)))))
                }
                Entries::Doubles(values) => {
                    results.extend(values.iter().map(|value| function(Some(Scalar::Double(*value)))))
                }
                Entries::Texts(texts) => {
                    results.extend(texts.iter().map(|text| function(Some(Scalar::Text(text)))))
                }
                Entries::Values(values) => {
                    results.extend(values.iter().map(|value| function(Some(value.into()))))
                }
            }
        }
        results
    }

    /// Returns a vector whose row `i` is this vector's row `rows[i]`.
    ///
    /// # Panics
    /// If a row is out of range.
    #[must_use]
    pub fn gather(self, rows: &[u32]) -> Self {
        let codes = match self.codes.first() {
            Some(first) if self.is_constant() => vec![*first; rows.len()],
            _ => rows.iter().map(|row| self.codes[*row as usize]).collect(),
        };
        Vector { codes, ..self }
    }

    /// Same as [`Vector::gather`], but the result has no more dictionary entries than rows. Many operators take time for each
    /// entry. If the dictionary is empty, `rows` may be out of range.
    pub(crate) fn take(&self, rows: impl ExactSizeIterator<Item = u32>) -> Self {
        if self.dictionary.is_empty() {
            return Vector::nulls(rows.len());
        }
        let codes = rows.map(|row| self.codes[row as usize]);
        if self.code_count() <= codes.len() + 1 {
            return Vector { codes: codes.collect(), dictionary: self.dictionary.clone() };
        }
        let mut builder = DictionaryBuilder::default();
        let mut renumbered = HashMap::default();
        for code in codes {
            let entry = *renumbered.entry(code).or_insert_with(|| builder.add_entry(self.decode(code)));
            builder.rows.push(entry);
        }
        builder.finish()
    }

    /// Spreads the rows over the positions at which `mask` is true, with nulls in between.
    #[must_use]
    pub fn scatter(mut self, mask: &[bool]) -> Self {
        if self.len() == mask.len() {
            return self;
        }
        self.codes.push(0);
        let mut next = 0;
        let code = |is_present: &bool| {
            let code = self.codes[next] * u32::from(*is_present);
            next += usize::from(*is_present);
            code
        };
        Vector { codes: mask.iter().map(code).collect(), ..self }
    }

    /// Appends the rows of `other`.
    pub(crate) fn append(&mut self, other: Vector) {
        if self.is_empty() {
            *self = other;
            return;
        }
        let offset = self.code_count() as u32 - 1;
        self.codes.extend(other.codes.iter().map(|code| if *code == 0 { 0 } else { code + offset }));
        self.dictionary.extend(other.dictionary);
    }

    /// Keeps the rows at which `mask` is true.
    pub fn retain(&mut self, mask: &[bool]) {
        retain_by_mask(&mut self.codes, mask);
    }

    /// Replaces the values that satisfy `predicate` with null.
    #[must_use]
    pub fn null_if(mut self, predicate: impl Fn(Scalar<'_>) -> bool) -> Self {
        let matches = self.map_codes(|value| value.is_some_and(&predicate));
        if matches.contains(&true) {
            self.codes.iter_mut().for_each(|code| *code *= u32::from(!matches[*code as usize]));
        }
        self
    }

    /// Fills the nulls from the same rows of `other`, like SQL's `COALESCE`.
    #[must_use]
    pub fn coalesce(mut self, other: Vector) -> Self {
        let offset = self.code_count() as u32 - 1;
        if offset == 0 {
            return other;
        }
        if other.code_count() > 1 {
            for (code, other) in self.codes.iter_mut().zip(other.codes) {
                *code += if *code == 0 && other != 0 { other + offset } else { 0 };
            }
            self.dictionary.extend(other.dictionary);
        }
        self
    }
}

/// A value of a [`DictionaryBuilder`]: null, or the code of a string or of another value among those of its kind.
#[derive(Clone, Copy, Debug)]
enum Entry {
    Null,
    Text(u32),
    Other(u32),
}

/// Builds a [`Vector`] of any values, in which equal ones share a code.
#[derive(Debug, Default)]
pub(crate) struct DictionaryBuilder {
    rows: Vec<Entry>,
    texts: TextBuffer,
    others: Vec<AnyValue>,
    /// The entries by their string, or by their canonical bytes.
    known_texts: HashMap<Arc<str>, Entry>,
    known_others: HashMap<Vec<u8>, Entry>,
    entry_bytes: usize,
}

impl DictionaryBuilder {
    /// Appends a row.
    pub(crate) fn push(&mut self, value: Option<AnyValue>) {
        let entry = match value {
            None => Entry::Null,
            Some(AnyValue::String(text)) => self.known_texts.get(&text).copied().unwrap_or_else(|| {
                let entry = self.add_entry(Some(Scalar::Text(&text)));
                self.known_texts.insert(text, entry);
                entry
            }),
            Some(value) => {
                let mut bytes = Vec::new();
                canonical::put_value(&mut bytes, &value);
                self.known_others.get(&bytes).copied().unwrap_or_else(|| {
                    let entry = self.add_entry(Some((&value).into()));
                    self.known_others.insert(bytes, entry);
                    entry
                })
            }
        };
        self.rows.push(entry);
    }

    fn add_entry(&mut self, value: Option<Scalar<'_>>) -> Entry {
        match value {
            None => Entry::Null,
            Some(Scalar::Text(text)) => {
                self.entry_bytes += text.len() + size_of::<usize>();
                Entry::Text(self.texts.push(text))
            }
            Some(value) => {
                // The elements of an array take up to twice their estimate.
                self.entry_bytes += size_of::<AnyValue>() + 2 * value.memory_bytes();
                self.others.push(value.to_value().into_owned());
                Entry::Other(self.others.len() as u32)
            }
        }
    }

    /// Estimates the size of the finished vector in bytes, or returns 0 if all rows are null.
    pub(crate) fn bytes(&self) -> usize {
        if self.entry_bytes == 0 { 0 } else { self.entry_bytes + self.rows.len() * size_of::<u32>() }
    }

    pub(crate) fn finish(self) -> Vector {
        let DictionaryBuilder { rows, mut texts, mut others, .. } = self;
        let text_count = texts.ends.len() as u32;
        let code = |entry: &Entry| match *entry {
            Entry::Null => 0,
            Entry::Text(code) => code,
            Entry::Other(code) => text_count + code,
        };
        texts.text.shrink_to_fit();
        texts.ends.shrink_to_fit();
        others.shrink_to_fit();
        let parts =
            [Entries::Texts(texts), Entries::Values(others)].into_iter().filter(|part| part.len() > 0);
        Vector { codes: rows.iter().map(code).collect(), dictionary: parts.map(Arc::new).collect() }
    }
}

/// Builds a [`Vector`] of strings. All rows start as null.
#[derive(Debug)]
pub struct TextVectorBuilder {
    texts: TextBuffer,
    codes: Vec<u32>,
}

impl TextVectorBuilder {
    pub fn new(len: usize) -> Self {
        TextVectorBuilder { texts: TextBuffer::default(), codes: vec![0; len] }
    }

    /// Sets the value of `row`, unless it already has one.
    #[inline]
    pub fn set(&mut self, row: usize, text: &str) {
        if self.codes[row] != 0 {
            return;
        }
        let count = self.texts.ends.len();
        if count == 0 || self.texts.get(count - 1) != text {
            self.texts.push(text);
        }
        self.codes[row] = self.texts.ends.len() as u32;
    }

    /// The memory allocated for the strings, in bytes.
    pub fn bytes(&self) -> usize {
        self.texts.text.capacity()
    }

    pub fn finish(self) -> Vector {
        let entries = Some(self.texts).filter(|texts| !texts.ends.is_empty());
        Vector {
            codes: self.codes,
            dictionary: entries.map(Entries::Texts).map(Arc::new).into_iter().collect(),
        }
    }
}
