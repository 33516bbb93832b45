//! Compares the sizes that the segment cache counts with the bytes that are allocated.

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
