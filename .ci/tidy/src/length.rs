//! Checks that the documentation stays a short manual.

use crate::tree::{files_below, read, root};

const FOLDERS: [&str; 2] = ["docs", "benches/results"];

/// Counted as by `wc -w`, including code blocks and tables.
const WORDS_MAX: usize = 80_000;

#[test]
fn documentation_fits_its_word_limit() {
    let pages = files_below(&FOLDERS.map(str::to_owned), "md");
    assert!(pages.len() > 50, "the walk found {} pages only", pages.len());
    let words: usize = pages.iter().map(|page| read(&root().join(page)).split_whitespace().count()).sum();
    assert!(
        words <= WORDS_MAX,
        "the pages in {} have {words} words, but the limit is {WORDS_MAX}; remove what is outdated or stated twice",
        FOLDERS.join(" and ")
    );
}
