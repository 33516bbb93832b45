//! Dictionary-encoded series and their inverted index, as used by batches, memtables and segments.
//!
//! A series is an id, the indices of its resource, scope and metric, and one *term* per attribute. A term is a distinct
//! (key, value) pair. Series are copied between tables by remapping these numbers, and a [`Series`] is materialized
//! only if a query selects it. The position of a series in a table is its *entry*.
//!
//! [`Series`]: crate::model::Series

mod columns;
mod name_words;
mod dictionary;
mod builder;
mod label_index;
mod postings;
mod table;

pub use builder::{DictionaryBuilder, Remapping};
pub use columns::{SeriesColumns, SeriesView};
pub use dictionary::Dictionary;
pub use label_index::{LabelEntry, LabelIndex, LabelIndexCache, ResourceShape};
pub use label_index::{LabelSource, SeriesLabel};
pub use name_words::NameWords;
pub use postings::{
    EncodedPostingList, PostingKey, PostingList, Postings, decode_postings, find_in_postings,
};
pub use table::{SeriesList, SeriesTable};

#[cfg(test)]
mod tests;
