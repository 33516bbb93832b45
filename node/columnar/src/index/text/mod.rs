//! The text index of a log segment: an inverted index that decides most line filters without reading bodies
//! (`docs/design/storage.md`).
//!
//! A body is split at its variables into *fragments*. `user u17 not found after 3 ms` has the
//! fragments `user `, ` not found after ` and ` ms`. Format strings produce few distinct fragments, so a segment can list
//! them in a dictionary, each with the rows that have it. A search for a substring scans the dictionary.
//!
//! The dictionary has a size limit. A fragment that does not fit is split into *words*, and its row is *split*. A word that
//! does not fit goes into the page's Bloom filter, as do the words within variables.

mod builder;
mod dictionary;
mod query;
#[cfg(test)]
mod tests;

pub use builder::PagePostings;
pub(crate) use builder::TextIndexBuilder;
pub use dictionary::{SPLIT_LIST, TextDictionary};
pub use query::SubstringFilter;
pub use query::{IndexQuery, RowQuery, TermPattern};

/// Encloses the terms of the dictionary, which have no digits.
const SEPARATOR: u8 = b'0';

/// The shortest word that is indexed, in bytes.
const WORD_BYTES_MIN: usize = 3;

/// The positions of a page's rows start at a multiple of this, so that pages do not share an element of a bitmap.
pub const PAGE_ALIGNMENT: usize = u64::BITS as usize;

/// Returns the position of the first row of each page, followed by the end of the last page.
pub fn page_starts(rows: impl Iterator<Item = usize>) -> Vec<usize> {
    let ends = rows.scan(0, |end, rows| {
        *end += rows.next_multiple_of(PAGE_ALIGNMENT);
        Some(*end)
    });
    [0].into_iter().chain(ends).collect()
}

fn is_letter(byte: &u8) -> bool {
    byte.is_ascii_alphabetic() || !byte.is_ascii()
}

/// Returns whether a fragment is indexed. So is then every fragment that contains it.
#[inline]
fn is_indexed(fragment: &[u8]) -> bool {
    fragment.len() >= 2 && fragment.iter().any(is_letter)
}

/// Yields the runs of letters that are long enough to be indexed.
fn words(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(|byte| !is_letter(byte)).filter(|word| word.len() >= WORD_BYTES_MIN)
}
