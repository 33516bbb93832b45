//! Limits on a request's event timestamps. Each time window creates files, so the number of windows is
//! bounded.
//!
//! Items too far from the current time are rejected individually, and the remainder gets its own request id.
//! If a later retry accepts more items, they are all stored, and rows common to both attempts are
//! deduplicated (PROTOCOL, failure 8).

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use oteld_columnar::batch::WriteRows;
use oteld_columnar::model::{RequestId, Window};
use oteld_env::Clock;
use xxhash_rust::xxh3::xxh3_64;

use super::acknowledge::service_at;
use super::failure::Failure;

/// Maximum number of two-hour windows that one request may touch; enough for over a year of daily points.
pub(super) const REQUEST_WINDOWS_MAX: usize = 512;

/// The accepted range of event timestamps, relative to the node's clock.
#[derive(Clone, Debug)]
pub struct EventTimes {
    pub clock: Clock,
    pub past_max: Duration,
    pub future_max: Duration,
}

/// The clock readings against which a request's timestamps are validated.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clocks {
    /// This node's current time, in Unix nanoseconds.
    pub(super) unix_nano: u64,
    /// The latest time that the cluster's nodes agreed on, in Unix nanoseconds; 0 if unknown.
    pub(super) agreed_unix_nano: u64,
}

/// Maximum skew expected between correctly set clocks.
const SKEW_MAX: Duration = Duration::from_secs(300);

impl Clocks {
    /// Whether this node's clock is behind the time recorded in the cluster metadata.
    ///
    /// There is no matching check for a fast clock. The recorded time can lag for a day after a long outage,
    /// which would make a correct clock look fast.
    fn is_behind(&self) -> bool {
        self.agreed_unix_nano.saturating_sub(self.unix_nano) > SKEW_MAX.as_nanos() as u64
    }
}

/// Summary of the items removed from a request because their timestamps are too far from the current time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct OutOfRangeItems {
    pub(super) items: u64,
    /// Hash of the removed items' indexes in the request.
    digest: u64,
    pub(super) message: String,
    /// The service of the first item.
    pub(super) service: String,
}

impl OutOfRangeItems {
    /// Derives a request id for the items left after the out-of-range ones were removed. A retry that keeps
    /// different items gets a different id, so it is not dropped as a duplicate.
    ///
    /// The low 64 bits of `request` are preserved, so every retry routes its log records to the same shard.
    pub(super) fn id_of_rest(&self, request: RequestId) -> RequestId {
        RequestId(request.0 ^ u128::from(self.digest) << 64)
    }
}

/// Removes the items with timestamps outside the range in `times`, and those before the newest [`REQUEST_WINDOWS_MAX`] windows.
pub(super) fn validate(
    rows: &mut WriteRows,
    times: Option<&EventTimes>,
    clocks: Clocks,
) -> Result<Option<OutOfRangeItems>, Failure> {
    let now = clocks.unix_nano;
    let nanos = |duration: Duration| u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
    let plausible = times.map_or(0..=u64::MAX, |times| {
        now.saturating_sub(nanos(times.past_max))..=now.saturating_add(nanos(times.future_max))
    });
    let accepted = first_within_window_limit(rows, &plausible)..=*plausible.end();
    let is_strange = |(_, time): &(usize, u64)| !accepted.contains(time);
    let (strange, strange_times): (Vec<usize>, Vec<u64>) =
        rows.event_times_unix_nano().enumerate().filter(is_strange).unzip();
    let Some(first) = strange.first().copied() else { return Ok(None) };
    // Only future timestamps are in doubt: an item too old for a slow clock is too old for a correct one.
    if clocks.is_behind() && strange_times.iter().any(|time| *time > now) {
        let behind = Duration::from_nanos(clocks.agreed_unix_nano - now).as_secs_f64() / 3600.0;
        return Err(Failure::unavailable(format!(
            "this node's clock is {behind:.1} hours behind the cluster time, so it cannot validate \
             event times: correct the clock and retry the request"
        )));
    }

    // Explain only the first rejected item.
    let time = strange_times[0];
    let cause = if plausible.contains(&time) {
        format!(
            ", before the newest {REQUEST_WINDOWS_MAX} two-hour windows of its request: send it in another one"
        )
    } else {
        describe_distance(time, now, &plausible)
    };
    let message = format!(
        "{} rejected: item {} of {} has a time_unix_nano of {time}{cause}",
        strange.len(),
        first + 1,
        rows.len()
    );

    // A retry may see another clock and lose other items. The digest of the rejected positions gives each
    // remainder its own request id (PROTOCOL, failure 8).
    let places: Vec<u8> = strange.iter().flat_map(|index| (*index as u64).to_le_bytes()).collect();
    let service = service_at(rows, first);
    rows.retain(&Vec::from_iter((0..rows.len()).map(|index| strange.binary_search(&index).is_err())));
    Ok(Some(OutOfRangeItems { items: strange.len() as u64, digest: xxh3_64(&places), message, service }))
}

/// Returns the earliest `plausible` time from which on the rows touch at most [`REQUEST_WINDOWS_MAX`] windows.
fn first_within_window_limit(rows: &WriteRows, plausible: &RangeInclusive<u64>) -> u64 {
    let mut windows = BTreeSet::new();
    let mut first_unix_nano = *plausible.start();
    let mut last = None;
    for window in rows.event_times_unix_nano().filter(|time| plausible.contains(time)).map(Window::of) {
        if last.replace(window) != Some(window)
            && windows.insert(window)
            && windows.len() > REQUEST_WINDOWS_MAX
            && let Some(oldest) = windows.pop_first()
        {
            first_unix_nano = first_unix_nano.max(oldest.end_unix_nano());
        }
    }
    first_unix_nano
}

/// Says why a time is not `plausible`. A timestamp in the wrong unit is a common cause.
fn describe_distance(time: u64, now: u64, plausible: &RangeInclusive<u64>) -> String {
    let (distance, direction, key) = if time > now {
        (time - now, "ahead of", "ingest.clock_skew_max")
    } else {
        (now - time, "behind", "ingest.age_max")
    };
    let unit = [("seconds", 1_000_000_000), ("milliseconds", 1_000_000), ("microseconds", 1000)]
        .into_iter()
        .find(|(_, nanos)| time.checked_mul(*nanos).is_some_and(|time| plausible.contains(&time)));
    let hint = unit.map(|(unit, _)| format!(" (it looks like {unit})")).unwrap_or_default();
    let days = Duration::from_nanos(distance).as_secs_f64() / 86_400.0;
    format!("{hint}, {days:.1} days {direction} this node's clock, more than `{key}` allows")
}

#[cfg(test)]
mod tests {
    use oteld_columnar::model::Rows;
    use oteld_columnar::model::sample::Sample;
    use oteld_columnar::model::{Signal, Tenant};
    use oteld_env::Random;

    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);

    /// Generates one log record for each timestamp.
    fn logs(times: impl IntoIterator<Item = u64>) -> WriteRows {
        let random = Random::from_seed(1);
        let mut all = Vec::new();
        for time in times {
            let sample =
                Sample { tenant: Tenant::default(), time_unix_nano: time..time + 1, request: RequestId(1) };
            let Rows::Logs(rows) = sample.rows(&random, Signal::Logs, 1) else { unreachable!() };
            all.extend(rows);
        }
        Rows::Logs(all).into()
    }

    #[test]
    fn out_of_range_items_are_rejected_with_a_unit_hint() {
        let times = EventTimes { clock: Clock::real(), past_max: 30 * DAY, future_max: DAY };
        let now = times.clock.now_unix_nanos();
        let day = DAY.as_nanos() as u64;
        let clocks = Clocks { unix_nano: now, agreed_unix_nano: now - day / 12 };
        let judge = |all: &[u64]| {
            let mut rows = logs(all.iter().copied());
            let strange = super::validate(&mut rows, Some(&times), clocks).map_err(|failure| failure.message);
            let left = Vec::from_iter(rows.event_times_unix_nano());
            (left, strange.unwrap())
        };
        let good = [now, now - 29 * day, now + day / 2];
        assert_eq!(judge(&good), (good.to_vec(), None));
        for (wrong, key, hint) in [
            (now + 2 * day, "ingest.clock_skew_max", None),
            (now - 31 * day, "ingest.age_max", None),
            (now / 1_000_000_000, "ingest.age_max", Some("(it looks like seconds)")),
            (now / 1_000_000, "ingest.age_max", Some("(it looks like milliseconds)")),
            (now / 1000, "ingest.age_max", Some("(it looks like microseconds)")),
        ] {
            let (left, strange) = judge(&[now, wrong, now - day, wrong]);
            let OutOfRangeItems { items, message, .. } = strange.unwrap();
            assert_eq!((left, items), (vec![now, now - day], 2));
            assert!(message.starts_with("2 rejected: item 2 of 4 ") && message.contains(key), "{message}");
            assert_eq!(message.contains("looks like"), hint.is_some());
            assert!(message.contains(hint.unwrap_or_default()), "{message}");
        }
    }

    #[test]
    fn different_rejected_items_give_different_digests() {
        let times = EventTimes { clock: Clock::real(), past_max: 30 * DAY, future_max: DAY };
        let day = DAY.as_nanos() as u64;
        let digest = |now: u64| {
            let mut rows = logs([100 * day, 101 * day + 1, 102 * day]);
            let clocks = Clocks { unix_nano: now, agreed_unix_nano: 0 };
            validate(&mut rows, Some(&times), clocks).unwrap().map(|strange| strange.digest)
        };
        assert_eq!(digest(100 * day), digest(100 * day), "the same is left");
        assert_ne!(digest(100 * day), digest(100 * day + 2), "the second is no longer too far ahead");
        assert_eq!(digest(101 * day), None);
    }

    #[test]
    fn wrong_node_clock_gives_a_retryable_error() {
        let times = EventTimes { clock: Clock::real(), past_max: 30 * DAY, future_max: DAY };
        let now = times.clock.now_unix_nanos();
        let day = DAY.as_nanos() as u64;
        let rejected = |unix_nano, agreed_unix_nano, event_time| {
            let clocks = Clocks { unix_nano, agreed_unix_nano };
            let strange = validate(&mut logs([event_time]), Some(&times), clocks);
            strange.map(|strange| strange.is_some()).map_err(|failure| failure.http.as_u16())
        };
        assert_eq!(rejected(now - 2 * day, now, now), Err(503), "it is two days behind");
        assert_eq!(rejected(now - 2 * day, 0, now), Ok(true), "nothing was agreed on yet");
        assert_eq!(rejected(now - day / 2, now, now), Ok(false), "it does not matter");
        assert_eq!(rejected(now, now - day / 12, now + 2 * day), Ok(true), "the client's clock is");
    }

    #[test]
    fn only_the_oldest_items_beyond_the_window_limit_are_rejected() {
        let judge = |count: u64| {
            let clocks = Clocks { unix_nano: 0, agreed_unix_nano: 0 };
            let mut rows = logs((1000..1000 + count).rev().map(|window| window * Window::NANOS));
            let rejected = validate(&mut rows, None, clocks).unwrap().map_or(0, |rejected| rejected.items);
            (rejected, rows.event_times_unix_nano().min().map(|time| Window::of(time).0))
        };
        assert_eq!(judge(REQUEST_WINDOWS_MAX as u64), (0, Some(1000)));
        assert_eq!(judge(REQUEST_WINDOWS_MAX as u64 + 3), (3, Some(1003)));
    }
}
