//! Chooses the skeletons and fields of a page, and writes them.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use foldhash::HashMap;

use super::split::split;
use super::{FIELDS_MAX, HOLE, LAYOUT, LINE_BYTES_MAX, field_column, numbers};
use crate::column::{Effort, Scalar, TableWriter, bytes, integers, put_varint, values};

/// A line is stored as fields only if it has this many values.
const VALUES: std::ops::RangeInclusive<usize> = 2..=64;

/// Minimum number of rows of a skeleton that needs a new field, and of all skeletons together. Each field is a page column,
/// which costs about 30 bytes.
const FIELD_ROWS_MIN: usize = 16;
const PAGE_ROWS_MIN: usize = 64;

/// A skeleton that occurs in the page.
struct Candidate {
    text: Vec<u8>,
    rows: usize,
}

/// The structured lines of a page.
#[derive(Default)]
struct Lines<'a> {
    candidates: Vec<Candidate>,
    /// The row and the candidate of each line.
    rows: Vec<(usize, usize)>,
    /// The values of all lines.
    values: Vec<&'a str>,
}

impl<'a> Lines<'a> {
    fn of(bodies: &[Scalar<'a>]) -> Self {
        let mut lines = Lines::default();
        let mut indices = HashMap::default();
        let mut ranges = Vec::new();
        let mut text = Vec::new();
        for (row, body) in bodies.iter().enumerate() {
            let Scalar::Text(line) = *body else { continue };
            ranges.clear();
            if split(line.as_bytes(), &mut ranges).is_none() || !VALUES.contains(&ranges.len()) {
                continue;
            }
            if memchr::memchr(HOLE, line.as_bytes()).is_some() {
                continue;
            }
            text.clear();
            let mut end = 0;
            for range in ranges.drain(..) {
                text.extend_from_slice(&line.as_bytes()[end..range.start]);
                text.push(HOLE);
                end = range.end;
                lines.values.push(&line[range]);
            }
            text.extend_from_slice(&line.as_bytes()[end..]);
            let index = indices.get(&text).copied().unwrap_or_else(|| {
                indices.insert(text.clone(), lines.candidates.len());
                lines.candidates.push(Candidate { text: text.clone(), rows: 0 });
                lines.candidates.len() - 1
            });
            lines.candidates[index].rows += 1;
            lines.rows.push((row, index));
        }
        lines
    }
}

/// Identifies a field across skeletons: the key with its punctuation, and how many earlier holes of the line have the same.
/// The choice affects only the compression.
type FieldKey<'a> = (&'a [u8], usize);

fn field_keys(skeleton: &[u8]) -> Vec<FieldKey<'_>> {
    let is_in_name = |byte: &u8| byte.is_ascii_alphanumeric() || b"_.-".contains(byte);
    let mut keys: Vec<FieldKey<'_>> = Vec::new();
    for before in skeleton.split(|byte| *byte == HOLE) {
        let name_end = before.iter().rposition(is_in_name).unwrap_or(0);
        let key =
            &before[before[..name_end].iter().rposition(|byte| !is_in_name(byte)).map_or(0, |at| at + 1)..];
        keys.push((key, keys.iter().filter(|(other, _)| *other == key).count()));
    }
    keys.pop();
    keys
}

/// Chooses the most frequent skeletons that fit. Returns the index of each, with the field of each of its holes.
fn choose(candidates: &[Candidate]) -> Vec<(usize, Vec<u8>)> {
    let mut order = Vec::from_iter((0..candidates.len()).filter(|index| candidates[*index].rows > 1));
    order.sort_by_key(|index| Reverse(candidates[*index].rows));
    let mut fields = BTreeMap::new();
    let mut chosen = Vec::new();
    for index in order {
        let keys = field_keys(&candidates[index].text);
        let new = keys.iter().filter(|key| !fields.contains_key(*key)).count();
        let has_room = fields.len() + new <= FIELDS_MAX && chosen.len() < usize::from(u8::MAX);
        if has_room && (new == 0 || candidates[index].rows >= FIELD_ROWS_MIN) {
            let number = |key| {
                let next = fields.len() as u8;
                *fields.entry(key).or_insert(next)
            };
            chosen.push((index, keys.into_iter().map(number).collect()));
        }
    }
    chosen
}

/// Adds the structured lines among `bodies` to `table`. Returns the skeleton id of each row, which is 0 if the caller must
/// store its body; `None` if that applies to all.
pub(in super::super) fn encode(table: &mut TableWriter<'_>, bodies: &[Scalar<'_>]) -> Option<Vec<u8>> {
    let lines = Lines::of(bodies);
    let chosen = choose(&lines.candidates);
    let rows: usize = chosen.iter().map(|(index, _)| lines.candidates[*index].rows).sum();
    if rows < PAGE_ROWS_MIN || bodies.iter().map(|body| body.memory_bytes()).sum::<usize>() > LINE_BYTES_MAX {
        return None;
    }

    // Transpose the values into one column per field.
    let holes = |candidate: &Candidate| memchr::memchr_iter(HOLE, &candidate.text).count();
    let mut skeletons =
        Vec::from_iter(lines.candidates.iter().map(|candidate| (0, holes(candidate), &[][..])));
    for (id, (index, fields)) in (1..=u8::MAX).zip(&chosen) {
        skeletons[*index] = (id, fields.len(), fields);
    }
    let mut ids = vec![0; bodies.len()];
    let mut columns = vec![Vec::new(); FIELDS_MAX];
    let mut start = 0;
    for (row, candidate) in lines.rows {
        let (id, holes, fields) = skeletons[candidate];
        ids[row] = id;
        let values = fields.iter().zip(&lines.values[start..]);
        values.for_each(|(field, value)| columns[usize::from(*field)].push(*value));
        start += holes;
    }

    let mut codes = Vec::new();
    for (field, column) in columns.iter().take_while(|column| !column.is_empty()).enumerate() {
        let column = numbers::typed(column);
        codes.push(i64::from(column[0].type_code()));
        table.column(field_column(field), |out, effort| {
            values::encode(out, effort, &column);
        });
    }
    table.column(LAYOUT, |out, effort| {
        put_varint(out, chosen.len() as u64);
        put_varint(out, codes.len() as u64);
        let texts = Vec::from_iter(chosen.iter().map(|(index, _)| &lines.candidates[*index].text[..]));
        bytes::encode_plain(out, effort, &texts);
        integers::encode(out, Effort::Small, codes);
        integers::encode(
            out,
            effort,
            chosen.iter().flat_map(|(_, fields)| fields).map(|field| i64::from(*field)),
        );
        integers::encode(out, effort, ids.iter().map(|id| i64::from(*id)));
    });
    Some(ids)
}
