//! Converts the write times in a leaf's reply to the clock of its front (`docs/design/derived-data.md`).
//!
//! A front compares them with the times of its checkpoints. By a slower clock, a late row would seem to precede the last check.

use std::mem::take;
use std::time::Duration;

use oteld_columnar::scan::SourceVersion;
use oteld_env::Clock;
use oteld_query::LeafReply;
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a slow clock counts after its correction. The jobs see the rows that it has dated within this time.
const MEMORY: Duration = Duration::from_mins(10);

/// The resolution of a lag. A smaller step of the clock is not remembered.
const SECOND_NANOS: u64 = 1_000_000_000;

/// The slowest recent setting of a storage node's clock.
pub struct SlowestClock {
    clock: Clock,
    /// The last reading in Unix nanoseconds, unless the clock has since jumped ahead, and when it was taken.
    reading: Mutex<Option<(u64, Instant)>>,
}

impl SlowestClock {
    pub fn new(clock: Clock) -> Self {
        SlowestClock { clock, reading: Mutex::default() }
    }

    /// Returns the time that the clock would show without its recent jumps ahead, in Unix nanoseconds. Each write must call it.
    pub(super) fn read(&self) -> u64 {
        let mut reading = self.reading.lock();
        let now_unix_nano = self.clock.now_unix_nanos();
        let recent = reading.filter(|(_, at)| at.elapsed() < MEMORY);
        let continued =
            recent.map(|(unix_nano, at)| unix_nano.saturating_add(at.elapsed().as_nanos() as u64));
        continued.filter(|slow| slow.saturating_add(SECOND_NANOS) < now_unix_nano).unwrap_or_else(|| {
            *reading = Some((now_unix_nano, Instant::now()));
            now_unix_nano
        })
    }

    /// Compares the clock with that of a request that has just arrived. `None` if its front sends no time, as in version 0.2.0.
    pub(super) fn lag_behind(&self, front_unix_nano: u64) -> Option<ClockLag> {
        // Whole seconds keep the times of repeated replies equal.
        let seconds = front_unix_nano.saturating_sub(self.read()).div_ceil(SECOND_NANOS);
        (front_unix_nano > 0)
            .then_some(ClockLag { front_unix_nano, nanos: seconds.saturating_mul(SECOND_NANOS) })
    }
}

/// How far a storage node's clock is behind that of a front. A clock that is ahead only causes further checks.
#[derive(Clone, Copy)]
pub(super) struct ClockLag {
    front_unix_nano: u64,
    nanos: u64,
}

impl ClockLag {
    pub(super) fn convert(self, reply: &mut LeafReply) {
        let later = |unix_nano: u64| unix_nano.saturating_add(self.nanos);
        match reply {
            LeafReply::Versions(sources) => {
                let convert = |of: SourceVersion| SourceVersion {
                    modified_unix_nano: later(of.modified_unix_nano),
                    ..of
                };
                sources.0 = take(&mut sources.0).into_iter().map(convert).collect();
            }
            LeafReply::Tenants(names) => names.0.values_mut().for_each(|time| *time = later(*time)),
            LeafReply::Coverage(coverage) => coverage.postpone_resends(self.nanos),
            // A check by a faster clock says nothing about the rows that arrive before its time.
            LeafReply::Checkpoints(checkpoints) => {
                checkpoints.windows.retain(|_, check| check.checked_unix_nano() <= self.front_unix_nano);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use oteld_columnar::model::Window;
    use oteld_query::analysis::statistics::checkpoints::{Checkpoint, Checkpoints};
    use oteld_query::versions::TenantNames;

    use super::*;

    const HOUR_NANOS: u64 = 3600 * SECOND_NANOS;

    #[tokio::test(start_paused = true)]
    async fn slow_clock_counts_until_well_after_its_correction() {
        let front = Clock::real();
        let clock = Clock::real();
        let slowest = SlowestClock::new(clock.clone());
        let lag_hours = || {
            let mut reply = LeafReply::Tenants(TenantNames([(String::new(), 0)].into()));
            slowest.lag_behind(front.now_unix_nanos()).unwrap().convert(&mut reply);
            let LeafReply::Tenants(names) = reply else { unreachable!() };
            (names.0[""] + HOUR_NANOS / 2) / HOUR_NANOS
        };
        assert_eq!(lag_hours(), 0);
        clock.set_offset_nanos(-5 * HOUR_NANOS as i64);
        slowest.read();
        clock.set_offset_nanos(0);
        assert_eq!(lag_hours(), 5);
        tokio::time::sleep(MEMORY).await;
        assert_eq!(lag_hours(), 0);
        assert!(slowest.lag_behind(0).is_none());
    }

    #[test]
    fn checks_from_the_future_are_omitted() {
        let check = |hour| (Window(hour), Checkpoint::of_window(hour * HOUR_NANOS, Some(0)));
        let windows = [1, 2, 3].map(check).into();
        let mut reply = LeafReply::Checkpoints(Checkpoints { windows, ..Checkpoints::default() });
        ClockLag { front_unix_nano: 2 * HOUR_NANOS, nanos: 0 }.convert(&mut reply);
        assert!(matches!(reply, LeafReply::Checkpoints(found) if found.windows == [1, 2].map(check).into()));
    }
}
