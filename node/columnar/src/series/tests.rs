//! Tests of series lists, posting lists and label indexes.

use std::collections::BTreeMap;
use std::sync::Arc;

use oteld_env::Random;
use proptest::prelude::*;
use roaring::RoaringBitmap;

use super::*;
use crate::column::canonical::row_bytes;
use crate::model::sample::Sample;
use crate::model::{MetricRow, RequestId, Resource, Rows, Signal, Tenant, value_text};

fn sample_rows(seed: u64, count: usize) -> Vec<MetricRow> {
    let sample = Sample { tenant: Tenant::default(), time_unix_nano: 1..100, request: RequestId(1) };
    let Rows::Metrics(rows) = sample.rows(&Random::from_seed(seed), Signal::Metrics, count) else {
        unreachable!()
    };
    rows
}

proptest! {
    #[test]
    fn series_survive_encoding_and_an_import_into_another_table(seed: u64, count in 0..200_usize) {
        let rows = sample_rows(seed, count);
        let mut first = SeriesTable::default();
        let positions: Vec<u32> = rows.iter().map(|row| first.insert(&row.series)).collect();
        let list = SeriesList::decode(&first.into_list().encode()).unwrap();

        let mut table = SeriesTable::default();
        sample_rows(!seed, 30).iter().for_each(|row| table.push(&row.series));
        let entries = table.import(&list);
        prop_assert_eq!(table.import(&list), entries.clone(), "known series keep their entries");
        for (row, position) in rows.iter().zip(positions) {
            let entry = entries[position as usize];
            let series = table.dictionary().series(table.get(entry)).into();
            prop_assert_eq!(row_bytes(&MetricRow { series, point: row.point.clone() }), row_bytes(row));
            prop_assert_eq!(table.insert(&row.series), entry);
        }
    }

    #[test]
    fn a_corrupt_list_is_an_error_or_has_valid_series(seed: u64, at: prop::sample::Index, byte: u8) {
        let mut table = SeriesTable::default();
        sample_rows(seed, 40).iter().for_each(|row| table.push(&row.series));
        let mut bytes = table.into_list().encode();
        let at = at.index(bytes.len());
        prop_assert!(SeriesList::decode(&bytes[..at]).is_err());
        bytes[at] = byte;
        if let Ok(list) = SeriesList::decode(&bytes) {
            list.columns.iter().for_each(|view| drop(list.dictionary.series(view)));
        }
    }

    #[test]
    fn posting_lists_round_trip(runs in prop::collection::vec((0..100_000_u32, 1..40_u32), 0..400)) {
        let entries: RoaringBitmap = runs.into_iter().flat_map(|(start, len)| start..start + len).collect();
        let mut bytes = Vec::new();
        let mut list = EncodedPostingList::default();
        // A series can have the same term twice.
        entries.iter().for_each(|entry| (0..=entry % 2).for_each(|_| list.append(entry)));
        prop_assert_eq!(list.finish(&mut bytes), entries.len());
        let count = entries.max().map_or(0, |last| last as usize + 1);
        prop_assert_eq!(&decode_postings(&bytes, count).unwrap(), &entries);
        let found = find_in_postings(&bytes, count, |mut run| run.find(|entry| *entry > 90_000)).unwrap();
        prop_assert_eq!(found, entries.range(90_001..).next());
        prop_assert!(count == 0 || decode_postings(&bytes, count - 1).is_err());
    }

    #[test]
    fn a_label_index_follows_its_growing_dictionary(seed: u64, labels in prop::collection::vec(0..40_usize, 1..60)) {
        let mut table = SeriesTable::default();
        let rows = sample_rows(seed, labels.len());
        for (row, number) in rows.iter().zip(labels) {
            table.push(&row.series);
            let dictionary = table.dictionary();
            let label = KeyLength(number.to_string(), number);
            let of_resources = dictionary.resources.iter().filter_map(|resource| label.resource_value(resource));
            let terms = dictionary.terms.iter().filter(|term| label.matches_key(&dictionary.keys[term.key as usize].name));
            let mut expected = BTreeMap::<Arc<str>, usize>::new();
            for value in of_resources.chain(terms.map(|term| value_text(&term.value).into())) {
                *expected.entry(value).or_default() += 1;
            }
            expected.remove("");
            let index = table.label_indexes().get(dictionary, &label);
            let values = index.values().map(|entries| (entries[0].0.clone(), entries.len()));
            prop_assert_eq!(values.collect::<Vec<_>>(), Vec::from_iter(expected.clone()));
            prop_assert!(expected.iter().all(|(value, count)| index.get(value).len() == *count));
        }
    }
}

/// A label, with its id, of the attributes whose keys have a length that is congruent to a number.
struct KeyLength(String, usize);

impl SeriesLabel for KeyLength {
    fn id(&self) -> &str {
        &self.0
    }

    fn resource_value(&self, resource: &Resource) -> Option<Arc<str>> {
        let (_, value) = resource.attributes.iter().find(|(key, _)| self.matches_key(key))?;
        Some(value_text(value).into())
    }

    fn matches_key(&self, key: &str) -> bool {
        key.len() % 3 == self.1 % 3
    }
}
