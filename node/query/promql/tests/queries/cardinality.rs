//! Tests of series counts across leaves.

use oteld_promql::cardinality::leaf;
use oteld_promql::{Cardinality, CardinalityRequest, CardinalitySummary, parse_selector};
use oteld_query_foundation::Merge;

use super::world::{GAUGE, World};

fn summary(world: &World, selectors: &[&str], limit: usize) -> CardinalitySummary {
    let selectors = selectors.iter().map(|text| parse_selector(text, &world.limits).expect(text)).collect();
    let replies = world.replies(leaf, &CardinalityRequest { selectors, start_ms: 0, end_ms: i64::MAX });
    Cardinality::merge_all(replies.expect("replies")).summary(limit)
}

#[test]
fn counts_are_merged_before_the_largest_are_chosen() {
    let mut world = World::default();
    world.limits.series_max = 1;
    // Series alternate between the leaves, so `spread` is the largest metric on neither.
    for pod in ["1", "2", "3"] {
        world.samples("left", GAUGE, &[("pod", pod)], 1.0, [1.0]);
        world.samples("right", GAUGE, &[("pod", pod)], 1.0, [1.0]);
    }
    for pod in ["1", "2", "3", "4"] {
        world.samples("spread", GAUGE, &[("pod", pod)], 1.0, [1.0]);
    }
    let one = |name: &str, count: u64| vec![(name.to_owned(), count)];
    let expected = CardinalitySummary {
        series: 10,
        label_pairs: 7,
        series_by_metric: one("spread", 4),
        values_by_label: one("pod", 4),
        bytes_by_label: one("__name__", 10 * 8 + 3 * 4 + 3 * 5 + 4 * 6),
        series_by_label_pair: one("__name__=spread", 4),
    };
    assert_eq!(summary(&world, &[], 1), expected);
    // A series that matches both selectors counts once.
    let selected = summary(&world, &["left", "{pod=\"1\"}"], 2);
    assert_eq!((selected.series, selected.series_by_metric), (5, [one("left", 3), one("right", 1)].concat()));
}
