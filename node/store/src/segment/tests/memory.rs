//! Compares the sizes that the segment cache counts with the bytes that are allocated.

use oteld_columnar::model::AnyValue;
use oteld_columnar::series::SeriesList;

use super::*;

/// Asserts that `estimate` is within 15 % of the memory that the result of `load` retains.
#[track_caller]
pub(crate) fn assert_estimate<T>(load: impl FnOnce() -> T, estimate: impl FnOnce(&T) -> usize) {
    let mut loaded = None;
    let allocated = allocation_counter::measure(|| loaded = Some(load())).bytes_current as usize;
    let estimated = estimate(&loaded.unwrap());
    assert!(
        estimated.abs_diff(allocated) <= allocated * 15 / 100,
        "estimated {estimated} of {allocated} bytes"
    );
}

#[test]
fn the_size_of_a_directory_matches_its_allocations() {
    for signal in Signal::ALL {
        for rows_per_page in [1, 5, 40] {
            let fixture = Fixture::new();
            fixture.write(signal, &rows_of(1, signal, &[rows_per_page; 64]), &[]);
            let load = || Arc::new(SegmentFile::open(fixture.disk.clone(), Path::new("segment")).unwrap());
            assert_estimate(load, |file| file.memory_bytes());
        }
    }
}

#[test]
fn the_pages_of_a_directory_share_equal_keys() {
    let fixture = Fixture::new();
    fixture.write(Signal::Traces, &rows_of(1, Signal::Traces, &[5; 64]), &[]);
    let file = SegmentFile::open(fixture.disk.clone(), Path::new("segment")).unwrap();
    let keys = || file.pages().iter().flat_map(|page| page.summary.keys.iter().flatten());
    let distinct = foldhash::HashSet::from_iter(keys()).len();
    assert!(distinct < keys().count());
    assert_eq!(foldhash::HashSet::from_iter(keys().map(Arc::as_ptr)).len(), distinct);
}

#[test]
fn the_size_of_a_series_dictionary_matches_its_allocations() {
    let sample = Sample { tenant: Tenant::default(), time_unix_nano: 1..2, request: RequestId(1) };
    let Rows::Metrics(rows) = sample.rows(&Random::from_seed(1), Signal::Metrics, 1) else { unreachable!() };
    // Label `k` has the same value for 2^k consecutive numbers.
    let labels = |count: u32, number: u32| {
        let value = |key: u32| AnyValue::String(format!("checkout-{:015}", number >> key).into());
        Attributes((0..count).map(|key| (format!("label.{key:02}").into(), value(key))).collect())
    };
    for (resource_labels, point_labels) in [(1, 0), (20, 0), (0, 3), (20, 3)] {
        let mut table = SeriesTable::default();
        for number in 0..1_100 {
            let resource = Resource { attributes: labels(resource_labels, number), ..Resource::default() };
            let attributes = labels(point_labels, number);
            table.push(&Series {
                resource: Arc::new(resource),
                attributes,
                ..Series::clone(&rows[0].series)
            });
        }
        let encoded = table.into_list().encode();
        let load = || SeriesList::decode(&encoded).unwrap().dictionary;
        assert_estimate(load, |dictionary| dictionary.memory_bytes());
    }
}
