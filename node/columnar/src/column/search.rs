//! Evaluates a text filter on an encoded string column, without materializing the strings.

use memchr::memmem::Finder;

use super::bytes::{StoredStrings, by_templates, expanded_max, read_entries};
use super::templates::Templates;
use super::{FormatError, Reader, Selection, integers};

/// A filter on string values, such as log lines.
#[derive(Clone, Copy)]
pub struct TextFilter<'a> {
    /// A substring that every match must contain. The `matches` callback runs only on strings that contain
    /// it.
    pub needle: Option<&'a Finder<'a>>,
    /// True if containing `needle` is sufficient for a match, so the `matches` callback can be skipped.
    pub needle_decides: bool,
    pub matches: &'a dyn Fn(&str) -> bool,
}

/// Returns, for each selected string, whether it matches the filter.
pub fn find(
    reader: &mut Reader<'_>,
    selection: &Selection,
    filter: TextFilter<'_>,
) -> Result<Vec<bool>, FormatError> {
    if selection.count() == 0 {
        return Ok(Vec::new());
    }
    if let Some(stored) = by_templates(reader)? {
        return find_by_templates(&stored, selection, filter);
    }
    let strings = read_entries(reader, selection.count())?;
    if !strings.is_dictionary {
        return find_in(&strings, selection, filter);
    }
    let found = find_in(&strings, &Selection::all(strings.lengths.len()), filter)?;
    Ok(integers::decode_indices(reader, selection, found.len())?
        .into_iter()
        .map(|entry| found[entry])
        .collect())
}

/// Searches each run of selected strings for the needle in one pass.
fn find_in(
    strings: &StoredStrings<'_>,
    selection: &Selection,
    filter: TextFilter<'_>,
) -> Result<Vec<bool>, FormatError> {
    let StoredStrings { bytes, lengths, .. } = strings;
    let is_decided = filter.needle.is_some() && filter.needle_decides;
    let mut found = Vec::with_capacity(selection.len());
    let mut row = 0;
    let mut start = 0;
    for range in selection.ranges() {
        start += lengths[row..range.start].iter().sum::<usize>();
        row = range.end;
        let run = &bytes[..start + lengths[range.clone()].iter().sum::<usize>()];
        let next_from = |start: usize| match filter.needle {
            Some(needle) => {
                needle.find(&run[start..]).map(|at| start + at..start + at + needle.needle().len())
            }
            None => Some(start..start),
        };

        // The strings are contiguous, so one search skips all strings before the next occurrence. The search
        // resumes only once that occurrence has been passed.
        let mut next = next_from(start);
        for len in &lengths[range.clone()] {
            if next.as_ref().is_some_and(|next| next.start < start) {
                next = next_from(start);
            }
            let text = || {
                std::str::from_utf8(&run[start..start + len])
                    .map_err(|_| FormatError::Invalid { what: "UTF-8" })
            };
            // An occurrence that crosses the end of the string is not a match.
            let has_needle = next.as_ref().is_some_and(|next| next.end <= start + len);
            found.push(has_needle && (is_decided || (filter.matches)(text()?)));
            start += len;
        }
    }
    Ok(found)
}

/// Implements [`find`] for a template-encoded column.
fn find_by_templates(
    stored: &Reader<'_>,
    selection: &Selection,
    filter: TextFilter<'_>,
) -> Result<Vec<bool>, FormatError> {
    let read = || Templates::read(stored.clone());
    let needle = filter.needle.map(Finder::needle).filter(|needle| !needle.is_empty());
    let mut found = match needle {
        Some(needle) => selection.take(read()?.find(needle, selection.count())?),
        None => vec![true; selection.len()],
    };
    if needle.is_some() && filter.needle_decides {
        return Ok(found);
    }
    let left = selection.narrow(|text| found[text]);
    let (bytes, lengths) = read()?.with_texts(selection.count())?.write(&left, expanded_max(stored))?;
    let mut start = 0;
    for (found, len) in found.iter_mut().filter(|found| **found).zip(lengths) {
        let text = std::str::from_utf8(&bytes[start..start + len]);
        *found = (filter.matches)(text.map_err(|_| FormatError::Invalid { what: "UTF-8" })?);
        start += len;
    }
    Ok(found)
}
