//! Tests of the stored text index. `node/query` compares searches with the row interpreter.

use proptest::prelude::*;

use super::*;
use crate::column::compression::ColumnCompressor;
use crate::column::postings::for_each_run;
use crate::index::ngrams::NgramSet;

fn build(pages: &[Vec<String>], page_bytes: usize) -> (Vec<u8>, Vec<u8>) {
    let mut builder = TextIndexBuilder::default();
    for page in pages {
        builder.add_page(
            &Vec::from_iter(page.iter().map(String::as_str)),
            page_bytes,
            &mut NgramSet::default(),
        );
    }
    builder.finish(Some(&mut ColumnCompressor::default()))
}

/// Returns the positions of the rows that have a term with `text` in it.
fn find((dictionary, postings): &(Vec<u8>, Vec<u8>), text: &str) -> Vec<usize> {
    let dictionary = TextDictionary::decode(dictionary, postings.len() as u64).unwrap();
    let mut rows = Vec::new();
    for list in dictionary.find(&TermPattern { bytes: text.into(), ignores_case: false }) {
        let bytes = dictionary.list_range(list);
        for_each_run(&postings[bytes.start as usize..bytes.end as usize], usize::MAX, |run| rows.extend(run))
            .unwrap();
    }
    rows.sort_unstable();
    rows.dedup();
    rows
}

fn pages() -> impl Strategy<Value = Vec<Vec<String>>> {
    let line = prop_oneof!["(get|put) [0-9] (ok|failed)", Just("get".to_owned()), Just("\u{17f}".to_owned())];
    let page = prop_oneof![prop::collection::vec(line.clone(), 1..200), line.prop_map(|line| vec![line; 64])];
    prop::collection::vec(page, 1..6)
}

proptest! {
    #[test]
    fn copied_pages_are_indexed_like_new_ones(pages in pages(), mask in any::<[bool; 6]>()) {
        let (dictionary, postings) = build(&pages, 1 << 20);
        let starts = page_starts(pages.iter().map(Vec::len));
        let kept = || (0..pages.len()).filter(|page| mask[*page]);
        let dictionary = TextDictionary::decode(&dictionary, postings.len() as u64)?;
        let mut by_page = dictionary.split_by_page(&postings, &starts, kept())?;
        let mut builder = TextIndexBuilder::default();
        kept().for_each(|page| builder.copy_page(pages[page].len(), by_page.remove(&page)));
        let expected = build(&Vec::from_iter(kept().map(|page| pages[page].clone())), 1 << 20);
        prop_assert_eq!(builder.finish(Some(&mut ColumnCompressor::default())), expected);
    }

    #[test]
    fn decoding_never_panics(pages in pages(), flips in prop::collection::vec(any::<(usize, u8)>(), 1..4)) {
        let mut builder = TextIndexBuilder::default();
        builder.add_page(&Vec::from_iter(pages[0].iter().map(String::as_str)), 1 << 20, &mut NgramSet::default());
        let (mut stored, mut postings) = builder.finish(None);
        for (at, byte) in flips {
            let bytes = if at % 3 == 0 { &mut postings } else { &mut stored };
            let at = at % bytes.len();
            bytes[at] = byte;
        }
        if let Ok(dictionary) = TextDictionary::decode(&stored, postings.len() as u64) {
            for list in dictionary.find(&TermPattern { bytes: b"0get".into(), ignores_case: true }) {
                prop_assert!(dictionary.chunk_of(list).bytes.end >= dictionary.list_range(list).end);
            }
            if let Ok(mut by_page) = dictionary.split_by_page(&postings, &[0, 256], 0..1) {
                TextIndexBuilder::default().copy_page(256, by_page.remove(&0));
            }
        }
    }
}

#[test]
fn unique_text_leaves_room_for_common_words() {
    let name = |number: usize| {
        String::from_iter(format!("{number:040}").bytes().map(|digit| char::from(digit + 55)))
    };
    let page =
        |page: usize| Vec::from_iter((0..4096).map(|row| format!("invalid user {}", name(page << 12 | row))));
    let mut pages = Vec::from_iter((0..12).map(page));
    pages.push(vec!["a later format".to_owned(); 4]);
    let index = build(&pages, 1 << 20);
    assert_eq!(find(&index, "invalid").len(), 12 << 12);
    assert_eq!(find(&index, "later format").len(), 4);
    assert!(find(&index, &name(11 << 12)).is_empty(), "the dictionary has a limit");
}
