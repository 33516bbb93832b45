//! Template encoding for strings generated from a few format strings, such as log lines. Each string is
//! stored as a template index plus the values of its variables.
//!
//! A variable is an alphanumeric run that contains a digit. The template is the string with each variable
//! replaced by a zero byte. Layout: template count (varint), templates (byte column), template index of each
//! string (integers), kind of each variable of each template (integers), numeric values (see [`numbers`]), other
//! values (byte column). Values are ordered by template, variable and string, so that similar values are
//! adjacent.
//!
//! Substring search checks the templates first and decodes values only if they could match, so it rarely
//! reconstructs a string.

mod numbers;
mod render;
mod search;

use std::ops::Range;

use foldhash::{HashMap, HashMapExt};

use super::bytes::{self, Texts};
use super::tokens::for_each_variable;
use super::{Effort, FormatError, Reader, Selection, integers, put_varint};

/// Placeholder byte for a variable in a template.
const HOLE: u8 = 0;

/// Variable kinds: `TEXT` is an arbitrary string, `NUMBER` a decimal integer without leading zeros, and
/// `NUMBER + n` a lowercase hexadecimal integer of exactly `n` digits.
const TEXT: u8 = 0;
const NUMBER: u8 = 1;
/// Maximum number of decimal digits in a template variable that is stored as a 64-bit integer. `DIGITS_MAX`
/// is the hexadecimal equivalent.
const DECIMALS_MAX: usize = 18;
const DIGITS_MAX: usize = 16;

/// Initial limit on the number of templates in a column. The limit grows by one per `TEXTS_PER_TEMPLATE`
/// strings; exceeding it aborts template encoding.
const TEMPLATES_MIN: usize = 96;
const TEXTS_PER_TEMPLATE: usize = 4;

/// Encoder state for the strings that share one template.
#[derive(Default)]
struct Group<'a> {
    /// The values of the template's variables: all values of the first string, then of the second, and so on.
    values: Vec<&'a [u8]>,
    texts: usize,
}

/// Template-encodes `texts`; `None` if they need too many templates or contain a zero byte.
pub(super) fn encode(texts: &[&[u8]], effort: Effort) -> Option<Vec<u8>> {
    let mut slots: HashMap<Vec<u8>, usize> = HashMap::new();
    let mut groups: Vec<Group<'_>> = Vec::new();
    let mut of_texts = Vec::with_capacity(texts.len());
    let mut template = Vec::new();
    let mut values = Vec::new();

    for (number, text) in texts.iter().enumerate() {
        template.clear();
        values.clear();
        split(text, &mut template, &mut values)?;
        let slot = match slots.get(&template) {
            Some(slot) => *slot,
            None => {
                slots.insert(template.clone(), groups.len());
                groups.push(Group::default());
                groups.len() - 1
            }
        };
        // The limit grows with the texts seen, so unsuitable input is abandoned early.
        if groups.len() > TEMPLATES_MIN + number / TEXTS_PER_TEMPLATE {
            return None;
        }
        groups[slot].texts += 1;
        groups[slot].values.extend_from_slice(&values);
        of_texts.push(slot as i64);
    }

    if groups.len() > texts.len() / 2 {
        return None;
    }

    // Order the templates by first use, so that the output is independent of hash map order.
    let mut templates = vec![&[][..]; groups.len()];
    slots.iter().for_each(|(template, slot)| templates[*slot] = template);

    // Transpose each template's values into one column per variable. The values of a variable are similar,
    // and numeric ones can use the integer codec.
    let mut kinds = Vec::new();
    let mut encoded_numbers = Vec::new();
    let mut others = Vec::new();
    for group in &groups {
        let variables = group.values.len() / group.texts;
        for variable in 0..variables {
            let values = || group.values.iter().skip(variable).step_by(variables).copied();
            let kind = kind_of(values());
            kinds.push(i64::from(kind));
            match kind {
                TEXT => others.extend(values()),
                kind => {
                    let values = Vec::from_iter(values().map(|value| number_of(kind, value)));
                    numbers::encode(&mut encoded_numbers, effort, &values);
                }
            }
        }
    }

    let mut out = Vec::new();
    put_varint(&mut out, templates.len() as u64);
    bytes::encode_plain(&mut out, effort, &templates);
    integers::encode(&mut out, if effort == Effort::Compressed { effort } else { Effort::Small }, of_texts);
    integers::encode(&mut out, Effort::Small, kinds);
    out.extend(encoded_numbers);
    bytes::encode_values(&mut out, effort, &others);
    Some(out)
}

/// Splits `text` into its template and variable values; `None` if it contains the placeholder byte [`HOLE`].
fn split<'a>(text: &'a [u8], template: &mut Vec<u8>, values: &mut Vec<&'a [u8]>) -> Option<()> {
    if memchr::memchr(HOLE, text).is_some() {
        return None;
    }
    let mut end = 0;
    for_each_variable(text, |variable, _| {
        template.extend_from_slice(&text[end..variable.start]);
        template.push(HOLE);
        end = variable.end;
        values.push(&text[variable]);
    });
    template.extend_from_slice(&text[end..]);
    Some(())
}

/// Splits `text` into alternating alphanumeric and non-alphanumeric runs.
fn runs(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.chunk_by(|a, b| a.is_ascii_alphanumeric() == b.is_ascii_alphanumeric())
}

fn is_variable(run: &[u8]) -> bool {
    run[0].is_ascii_alphanumeric() && run.iter().any(u8::is_ascii_digit)
}

/// Returns the variable kind (decimal, hexadecimal or text) that can represent all `values`.
fn kind_of<'a>(values: impl Iterator<Item = &'a [u8]> + Clone) -> u8 {
    let is_decimal = |value: &[u8]| {
        value.len() <= DECIMALS_MAX
            && value.iter().all(u8::is_ascii_digit)
            && (value[0] != b'0' || value.len() == 1)
    };
    if values.clone().all(is_decimal) {
        return NUMBER;
    }
    let len = values.clone().next().map_or(0, <[u8]>::len);
    let is_hex = |value: &[u8]| {
        value.len() == len
            && value
                .iter()
                .fold(true, |is_hex, byte| is_hex & (byte.is_ascii_digit() | (b'a'..=b'f').contains(byte)))
    };
    if len <= DIGITS_MAX && values.clone().all(is_hex) { NUMBER + len as u8 } else { TEXT }
}

fn number_of(kind: u8, value: &[u8]) -> i64 {
    let base = if kind == NUMBER { 10 } else { 16 };
    // Bit 6 is set in `a` to `f`, whose low bits are 1 to 6.
    let digit = |digit: &u8| u64::from((digit & 15) + 9 * (digit >> 6));
    value.iter().fold(0, |number: u64, next| number.wrapping_mul(base).wrapping_add(digit(next))) as i64
}

/// The decoded templates of a column, and a reader over the rest of the column.
pub(super) struct Templates<'a> {
    /// The template strings, with a `HOLE` byte in place of each variable.
    texts: Vec<Vec<u8>>,
    rest: Reader<'a>,
}

/// A template-encoded column, decoded except for its variable values.
pub(super) struct TemplateColumn<'a> {
    templates: Vec<Template>,
    /// For each string: its template index, and its index among the strings that use that template.
    texts: Vec<(u32, u32)>,
    /// Number of numeric and of non-numeric variable values.
    counts: (usize, usize),
    values: Reader<'a>,
}

struct Template {
    /// The template, followed by [`render::PADDING`] bytes.
    text: Vec<u8>,
    variables: Vec<Variable>,
    /// Number of strings that use this template.
    count: usize,
}

/// A template variable: its kind, and the index of its first value in the numeric or the text value column.
#[derive(Clone, Copy)]
struct Variable {
    kind: u8,
    start: usize,
    /// The position of the variable's placeholder in the template.
    offset: usize,
}

impl Variable {
    /// Returns the index range of this variable's values, given that `count` strings use its template.
    fn value_range(self, count: usize) -> Range<usize> {
        self.start..self.start + count
    }
}

/// Decoded variable values: the requested numeric values and all text values.
struct Values<'a> {
    numbers: Vec<i64>,
    others: Texts<'a>,
}

impl<'a> Templates<'a> {
    pub(super) fn read(mut reader: Reader<'a>) -> Result<Self, FormatError> {
        let count = reader.count()?;
        let texts = bytes::decode_plain(&mut reader, &Selection::all(count), |text| {
            let mut copy = Vec::with_capacity(text.len() + render::PADDING);
            copy.extend_from_slice(text);
            Ok(copy)
        })?;
        Ok(Templates { texts, rest: reader })
    }

    /// Decodes the template index of each of the `count` strings, and the variable kinds.
    pub(super) fn with_texts(self, count: usize) -> Result<TemplateColumn<'a>, FormatError> {
        let Templates { texts, rest: mut reader } = self;
        let of_texts: Vec<u32> = integers::decode_as(&mut reader, &Selection::all(count))?;
        let mut counts = vec![0_u32; texts.len()];
        let mut placed = Vec::with_capacity(count);
        for template in of_texts {
            let count = counts.get_mut(template as usize).ok_or_else(|| reader.invalid())?;
            placed.push((template, *count));
            *count += 1;
        }
        let holes = |text: &Vec<u8>| text.iter().filter(|byte| **byte == HOLE).count();
        let kinds: usize = texts.iter().map(holes).sum();
        reader.check_count(kinds as u64)?;
        let kinds_end = usize::from(NUMBER) + DIGITS_MAX + 1;
        let mut kinds = integers::decode_indices(&mut reader, &Selection::all(kinds), kinds_end)?.into_iter();
        let mut numbers = 0_usize;
        let mut others = 0_usize;
        let templates = texts.into_iter().zip(counts).map(|(mut text, count)| {
            let variable = |(offset, kind): (usize, usize)| {
                let end = if kind == usize::from(TEXT) { &mut others } else { &mut numbers };
                let start = *end;
                *end = end.saturating_add(count as usize);
                Variable { kind: kind as u8, start, offset }
            };
            let variables = memchr::memchr_iter(HOLE, &text).zip(&mut kinds).map(variable).collect();
            text.extend([b' '; render::PADDING]);
            Template { text, variables, count: count as usize }
        });
        let templates = templates.collect();
        reader.check_count(numbers as u64)?;
        reader.check_count(others as u64)?;
        Ok(TemplateColumn { templates, texts: placed, counts: (numbers, others), values: reader })
    }
}

impl<'a> TemplateColumn<'a> {
    /// Decodes the variable values. A numeric variable is skipped, and its values are 0, unless `is_needed` holds for the
    /// index of its template and its own.
    fn values(&self, is_needed: impl Fn(usize, usize) -> bool) -> Result<Values<'a>, FormatError> {
        let mut reader = self.values.clone();
        let (numbers, others) = self.counts;
        let mut numbers = Vec::with_capacity(numbers);
        for (index, template) in self.templates.iter().enumerate() {
            for (position, _) in template.variables.iter().enumerate().filter(|(_, of)| of.kind != TEXT) {
                numbers::decode(&mut reader, template.count, is_needed(index, position), &mut numbers)?;
            }
        }
        let others = Texts::read(&mut reader, others)?;
        reader.finish()?;
        Ok(Values { numbers, others })
    }

    /// Reconstructs the selected strings and returns their concatenation and their lengths. Fails if the
    /// output grows beyond `bytes_max`.
    pub(super) fn write(
        &self,
        selection: &Selection,
        bytes_max: usize,
    ) -> Result<(Vec<u8>, Vec<usize>), FormatError> {
        let mut out = Vec::new();
        let mut lengths = Vec::with_capacity(selection.len());
        if selection.is_empty() {
            return Ok((out, lengths));
        }
        let mut is_used = vec![false; self.templates.len()];
        selection
            .ranges()
            .iter()
            .cloned()
            .flatten()
            .for_each(|text| is_used[self.texts[text].0 as usize] = true);
        let values = self.values(|template, _| is_used[template])?;
        out.reserve(self.estimated_bytes(selection, &values).min(bytes_max));
        for text in selection.ranges().iter().cloned().flatten() {
            let start = out.len();
            self.write_text(text, &values, bytes_max, &mut out)?;
            lengths.push(out.len() - start);
        }
        Ok((out, lengths))
    }

    /// Estimates the total length of the selected strings, which must not be none.
    fn estimated_bytes(&self, selection: &Selection, values: &Values<'_>) -> usize {
        const NUMBER_BYTES: usize = 4;
        let without_texts = |text: usize| {
            let Template { text, variables, .. } = &self.templates[self.texts[text].0 as usize];
            text.len() - render::PADDING + NUMBER_BYTES * variables.len()
        };
        let texts: usize = (0..self.counts.1).map(|index| values.others.suffix(index).1).sum();
        let selected = selection.ranges().iter().cloned().flatten();
        selected.map(without_texts).sum::<usize>() + texts.div_ceil(self.texts.len()) * selection.len()
    }

    #[inline]
    fn write_text(
        &self,
        text: usize,
        values: &Values<'_>,
        bytes_max: usize,
        out: &mut Vec<u8>,
    ) -> Result<(), FormatError> {
        let (template, slot) = self.texts[text];
        let template = &self.templates[template as usize];
        let mut literal_start = 0;
        for Variable { kind, start, offset } in &template.variables {
            render::text(&template.text[literal_start..], offset - literal_start, out);
            literal_start = offset + 1;
            match *kind {
                _ if out.len() > bytes_max => return Err(self.values.invalid()),
                TEXT => {
                    let (source, len) = values.others.suffix(start + slot as usize);
                    render::text(source, len, out);
                }
                kind => render::number(kind, values.numbers[start + slot as usize], out),
            }
        }
        let rest = &template.text[literal_start..];
        if out.len() > bytes_max && rest.len() > render::PADDING {
            return Err(self.values.invalid());
        }
        render::text(rest, rest.len() - render::PADDING, out);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Generates log lines from a few templates, covering every variable kind.
    fn texts() -> impl Strategy<Value = Vec<String>> {
        let value = prop_oneof![
            "[0-9]{1,3}",
            "[0-9]{17,20}",
            "[0-9a-f]{4}",
            "[0-9a-f]{16}",
            "0[0-9]",
            "[a-z]{2}[0-9][A-Z]?",
            Just("x".to_owned()),
        ];
        let line = (0..4_u8, value.clone(), value).prop_map(|(format, a, b)| match format {
            0 => format!("GET /items/{a} took {b} ms"),
            1 => format!("{a}-{b}"),
            2 => format!("söndag {a}"),
            _ => "no value".to_owned(),
        });
        proptest::collection::vec(line, 1..200)
    }

    proptest! {
        #[test]
        fn texts_round_trip_and_words_are_found_in_them(texts in texts(), at: usize, len in 1_usize..12, word in "[ a-f0-9-]{1,4}", is_packed: bool) {
            let effort = if is_packed { Effort::Compressed } else { Effort::Small };
            let slices: Vec<&[u8]> = texts.iter().map(String::as_bytes).collect();
            let Some(bytes) = encode(&slices, effort) else { return Ok(()) };
            let read = || Templates::read(Reader::new(&bytes, "test"));
            for selection in [Selection::all(texts.len()), Selection::patchy(texts.len())] {
                let (bytes, lengths) = read()?.with_texts(texts.len())?.write(&selection, usize::MAX)?;
                let expected = selection.take(texts.clone());
                prop_assert_eq!(&bytes, &expected.concat().into_bytes());
                prop_assert_eq!(lengths, expected.iter().map(String::len).collect::<Vec<_>>());
            }
            let text = slices[at % slices.len()];
            let part = text[at % text.len()..].iter().copied().take(len).collect();
            for word in [part, word.into_bytes()] {
                let expected: Vec<bool> =
                    slices.iter().map(|text| text.windows(word.len()).any(|part| part == word)).collect();
                prop_assert_eq!(read()?.find(&word, texts.len())?, expected, "{:?}", String::from_utf8_lossy(&word));
            }
        }

        #[test]
        fn template_decoding_never_panics(bytes: Vec<u8>, flips in proptest::collection::vec(any::<(usize, u8)>(), 1..4)) {
            let lines: Vec<String> = (0..70).map(|n| format!("GET /{n} a{n}b {:04x}", n * 99)).collect();
            let slices: Vec<&[u8]> = lines.iter().map(String::as_bytes).collect();
            let mut hostile = encode(&slices, Effort::Small).unwrap();
            for (at, value) in flips {
                let at = at % hostile.len();
                hostile[at] = value;
            }
            for bytes in [&bytes, &hostile] {
                let read = || Templates::read(Reader::new(bytes, "test"));
                let _ = read().and_then(|read| read.with_texts(70)?.write(&Selection::all(70), 1 << 20));
                let _ = read().and_then(|read| read.find(b"GET 1", 70));
            }
        }
    }

    #[test]
    fn templated_line_costs_only_its_variables() {
        let line = |n: u64| {
            let id = n.wrapping_mul(0x9e37_79b9_7f4a_7c15);
            format!("GET /api/cart answered {} in {} ms for session {id:016x}", 200 + n % 5, n * 7 % 300)
        };
        let lines: Vec<String> = (0..4096).map(line).collect();
        let slices: Vec<&[u8]> = lines.iter().map(String::as_bytes).collect();
        let bytes = encode(&slices, Effort::Small).unwrap();
        assert!(bytes.len() < 4096 * 11, "{} bytes", bytes.len());
        let random: Vec<[u8; 16]> =
            (0..100_u128).map(|n| (n * 0x9e37_79b9_7f4a_7c15).to_be_bytes()).collect();
        assert_eq!(encode(&random.iter().map(|id| &id[..]).collect::<Vec<_>>(), Effort::Small), None);
    }
}
