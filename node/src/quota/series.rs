//! The set of a tenant's active series, which admits new series only below a limit.

use foldhash::HashMap;

/// A series is active for this many minutes after its last point arrived, as in Mimir.
const ACTIVE_MINUTES: u8 = 20;

/// Maps the low 64 bits of each active series' id to the minutes since its last point. Bytes avoid padding.
#[derive(Default)]
pub(super) struct ActiveSeries(HashMap<[u8; 8], u8>);

impl ActiveSeries {
    /// Records a point. Returns false if its series is new and `limit` series are active.
    #[inline]
    pub(super) fn admit(&mut self, series: u64, limit: u64) -> bool {
        let key = series.to_le_bytes();
        let is_admitted = self.len() < limit || self.0.contains_key(&key);
        if is_admitted {
            self.0.insert(key, 0);
        }
        is_admitted
    }

    pub(super) fn next_minute(&mut self) {
        self.0.retain(|_, minutes| {
            *minutes += 1;
            *minutes <= ACTIVE_MINUTES
        });
    }

    pub(super) fn len(&self) -> u64 {
        self.0.len() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_series_replaces_only_an_inactive_one() {
        let mut active = ActiveSeries::default();
        assert!(active.admit(1, 2) && active.admit(2, 2));
        for _ in 0..=ACTIVE_MINUTES {
            assert!(active.admit(1, 1) && !active.admit(3, 2));
            active.next_minute();
        }
        assert!(active.admit(3, 2) && !active.admit(2, 2));
    }
}
