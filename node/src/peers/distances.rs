//! Measures how far away each zone is, so that reads can avoid another region (`docs/design/query-execution.md`).

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;

/// The shortest round trip that leaves a region. Within one, it takes a few milliseconds at most.
const REGION_ROUND_TRIP: Duration = Duration::from_millis(10);

/// The number of recent round trips that are kept per zone.
const SAMPLES_MAX: usize = 16;

/// The recent round trips of the failure detector's probes, by zone.
#[derive(Debug, Default)]
pub struct ZoneDistances(Mutex<BTreeMap<String, VecDeque<Duration>>>);

impl ZoneDistances {
    pub fn record(&self, zone: &str, round_trip: Duration) {
        let mut zones = self.0.lock();
        let samples = zones.entry(zone.to_owned()).or_default();
        samples.truncate(SAMPLES_MAX - 1);
        samples.push_front(round_trip);
    }

    /// Returns 0 for a zone of this region or an unknown one, and otherwise 1 more for each doubling of the round trip.
    ///
    /// Only the shortest recent round trip counts, because load and lost packets lengthen the others. The coarse scale
    /// keeps the choice of replicas stable.
    pub fn distance(&self, zone: &str) -> u32 {
        let shortest = self.0.lock().get(zone).and_then(|samples| samples.iter().min().copied());
        let multiple = shortest.unwrap_or_default().as_micros() / REGION_ROUND_TRIP.as_micros();
        multiple.checked_ilog2().map_or(0, |doublings| doublings + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distance_follows_the_shortest_recent_round_trip() {
        let distances = ZoneDistances::default();
        assert_eq!(distances.distance("a"), 0);
        for (round_trip_ms, expected) in [(150, 4), (41, 3), (39, 2), (10, 1), (9, 0), (900, 0)] {
            distances.record("a", Duration::from_millis(round_trip_ms));
            assert_eq!(distances.distance("a"), expected, "after {round_trip_ms} ms");
        }
        (0..SAMPLES_MAX).for_each(|_| distances.record("a", Duration::from_millis(25)));
        assert_eq!(["a", "b"].map(|zone| distances.distance(zone)), [2, 0]);
    }
}
