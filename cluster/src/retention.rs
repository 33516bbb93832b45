//! Pure functions that derive the cluster time from node clocks, and retention floors from the cluster time.
//!
//! Raising a floor deletes data permanently, so no single clock may do it (PROTOCOL, failure 13). The leader
//! and a majority of storage nodes must have reached the time, and a large jump of all clocks is accepted
//! only after a delay.

use std::time::Duration;

use oteld_types::Window;
use thiserror::Error;

/// Largest forward clock jump that retention accepts immediately. The cluster records the time every two
/// hours, so a larger jump indicates wrong clocks or a long outage of the metadata Raft group.
pub const LEAP_MAX: Duration = Duration::from_secs(6 * 3600);

/// Delay before accepting a clock jump larger than [`LEAP_MAX`], which gives operators time to fix wrong
/// clocks.
pub const LEAP_WAIT: Duration = Duration::from_secs(24 * 3600);

/// Name of the cluster setting that holds the time last confirmed by an operator, in Unix nanoseconds.
pub const CONFIRMED_TIME: &str = "retention.confirmed_time";

/// A malformed or too short retention period.
#[derive(Debug, Error, PartialEq, Eq)]
#[error(
    "`{0}` is not a retention period; use `forever` or hours or a larger unit, such as 36h, 30d, 2w or 1y"
)]
pub struct RetentionError(String);

/// Parses a retention period into seconds, rounded up to whole hours. `forever` yields 0.
///
/// # Errors
/// If the duration is malformed, below an hour, or given in minutes. Minutes are rejected because a user who
/// writes `60m` for 60 months would lose nearly all data.
pub fn parse_retention(text: &str) -> Result<u64, RetentionError> {
    if text == "forever" {
        return Ok(0);
    }
    let seconds = humantime::parse_duration(text).map_or(0, |duration| duration.as_secs());
    let is_ambiguous = text.trim_end().strip_suffix('m').is_some_and(|number| !number.contains('h'));
    let rounded = seconds.checked_next_multiple_of(3600).filter(|_| seconds >= 3600 && !is_ambiguous);
    rounded.ok_or_else(|| RetentionError(text.to_owned()))
}

/// Formats a retention period in the syntax of [`parse_retention`].
pub fn retention_text(seconds: u64) -> String {
    match seconds {
        0 => "forever".to_owned(),
        _ if seconds.is_multiple_of(24 * 3600) => format!("{}d", seconds / (24 * 3600)),
        _ => format!("{}h", seconds.div_ceil(3600)),
    }
}

/// Returns the time in Unix nanoseconds before which data has expired, given a retention period of `seconds`.
/// It is rounded down to the start of a two-hour time window, so no data expires early.
pub fn floor_at(now_unix_nano: u64, seconds: u64) -> u64 {
    let end = now_unix_nano.saturating_sub(seconds.saturating_mul(1_000_000_000));
    let window = end / Window::NANOS + u64::from(oteld_env::mutant("window-dropped-early"));
    window * Window::NANOS
}

/// Returns the oldest window that a size limit always keeps. Otherwise, a tenant that fills its limit within one window would
/// have no data when the next one begins.
pub(crate) fn size_floor_max(now_unix_nano: u64) -> Window {
    Window(Window::of(now_unix_nano).0.saturating_sub(1))
}

/// Returns the window before which a tenant's data must expire to fit into `bytes_max`; `None` if none has to. `sizes` has
/// the bytes of each window, oldest first.
pub fn size_floor(sizes: &[(Window, u64)], bytes_max: u64, now_unix_nano: u64) -> Option<Window> {
    let mut newer_bytes = 0_u64;
    let (last_expired, _) = sizes.iter().rfind(|(window, bytes)| {
        newer_bytes = newer_bytes.saturating_add(*bytes);
        newer_bytes > bytes_max && *window < size_floor_max(now_unix_nano)
    })?;
    Some(Window(last_expired.0 + 1))
}

/// Returns the latest time reached by both the leader's clock and a majority of the `nodes` storage nodes, or
/// `None` if `clocks` has too few readings. A minority of wrong clocks can neither advance it nor hold it
/// back.
pub fn agreed_time(leader_unix_nano: u64, nodes: usize, mut clocks: Vec<u64>) -> Option<u64> {
    clocks.sort_unstable_by(|a, b| b.cmp(a));
    if oteld_env::mutant("fastest-clock-decides") {
        return clocks.first().copied();
    }
    let majority = nodes / 2 + 1;
    clocks.get(majority - 1).map(|time| leader_unix_nano.min(*time))
}

/// Whether to accept a new cluster time now or defer it as a suspicious clock jump.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Accept,
    /// The time jumped forward, and the jump has not yet persisted for [`LEAP_WAIT`].
    Defer,
}

/// Decides whether retention may advance from `last_unix_nano` (0 if unset) to `now_unix_nano`, or must wait
/// because the clock jump is suspiciously large. `doubted` is how long it has already waited. A jump to a time near
/// `confirmed_unix_nano` need not wait.
pub fn check_time_jump(
    last_unix_nano: u64,
    now_unix_nano: u64,
    doubted: Duration,
    confirmed_unix_nano: Option<u64>,
) -> Verdict {
    if confirmed_unix_nano.is_some_and(|time| time.abs_diff(now_unix_nano) <= LEAP_MAX.as_nanos() as u64) {
        return Verdict::Accept;
    }
    let leap = now_unix_nano.saturating_sub(last_unix_nano);
    let leapt = last_unix_nano > 0 && leap > LEAP_MAX.as_nanos() as u64;
    if leapt && doubted < LEAP_WAIT { Verdict::Defer } else { Verdict::Accept }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_retention_period_has_a_unit() {
        let hour = 3600;
        for (text, seconds) in [
            ("36h", 36 * hour),
            ("30d", 720 * hour),
            ("2w", 336 * hour),
            ("1d12h", 36 * hour),
            ("forever", 0),
        ] {
            assert_eq!(parse_retention(text), Ok(seconds));
            assert_eq!(parse_retention(&retention_text(seconds)), Ok(seconds));
        }
        for text in ["", "30", "d", "0d", "-1d", "+1d", "60m", "90s", "30D", "99999999999999999d", "1é"] {
            assert!(parse_retention(text).is_err(), "{text}");
        }
    }

    #[test]
    fn agreed_time_follows_majority_capped_by_leader() {
        for (leader, nodes, clocks, expected) in [
            (100, 3, vec![100, 101, 99], Some(100)),
            (100, 3, vec![100, 9000, 99], Some(100)),
            (9000, 3, vec![100, 9000, 99], Some(100)),
            (100, 3, vec![9000, 9000, 9000], Some(100)),
            (100, 3, vec![100, 1, 100], Some(100)),
            (1, 3, vec![100, 100, 100], Some(1)),
            (100, 3, vec![100], None),
            (100, 3, vec![100, 99], Some(99)),
            (100, 4, vec![100, 99], None),
            (100, 1, vec![50], Some(50)),
            (100, 0, vec![], None),
        ] {
            assert_eq!(agreed_time(leader, nodes, clocks.clone()), expected, "{leader} {nodes} {clocks:?}");
        }
    }

    #[test]
    fn only_large_forward_time_jumps_are_deferred() {
        let hour = 3600 * 1_000_000_000;
        let day = Duration::from_secs(24 * 3600);
        let last = 1000 * 24 * hour;
        for (last, now, doubted, expected) in [
            (last, last + 2 * hour, Duration::ZERO, Verdict::Accept),
            (last, last - 900 * hour, Duration::ZERO, Verdict::Accept),
            (last, last + 7 * hour, Duration::ZERO, Verdict::Defer),
            (last, last + 7 * hour, day / 2, Verdict::Defer),
            (last, last + 7 * hour, day, Verdict::Accept),
            (0, last, Duration::ZERO, Verdict::Accept),
        ] {
            assert_eq!(check_time_jump(last, now, doubted, None), expected, "{last} {now} {doubted:?}");
        }
        let now = last + 100 * hour;
        for (confirmed, expected) in
            [(now - hour, Verdict::Accept), (last, Verdict::Defer), (2 * now, Verdict::Defer)]
        {
            assert_eq!(check_time_jump(last, now, Duration::ZERO, Some(confirmed)), expected, "{confirmed}");
        }
    }

    proptest! {
        #[test]
        fn size_limit_expires_the_fewest_oldest_windows(
            sizes in prop::collection::btree_map((0u64..30).prop_map(Window), 1u64..100, 0..20),
            bytes_max in 1u64..1000,
        ) {
            let sizes = Vec::from_iter(sizes);
            let floor = size_floor(&sizes, bytes_max, 25 * Window::NANOS).map_or(0, |floor| floor.0);
            let bytes_from = |first| sizes.iter().filter(|of| of.0.0 >= first).map(|of| of.1).sum::<u64>();
            let expected = (0..=24).find(|first| bytes_from(*first) <= bytes_max.max(bytes_from(24)));
            prop_assert_eq!(Some(floor), expected);
        }

        #[test]
        fn data_expires_on_time_within_one_window(
            now in 0u64..2_000_000_000_000_000_000,
            seconds in 1u64..100_000_000,
        ) {
            let floor = floor_at(now, seconds);
            prop_assert_eq!(floor % Window::NANOS, 0);
            let end = now.saturating_sub(seconds * 1_000_000_000);
            prop_assert!(floor <= end && end - floor < Window::NANOS);
        }

        #[test]
        fn minority_clock_skew_does_not_affect_agreed_time(
            nodes in 1usize..8,
            wrong in prop::collection::vec(0u64..1_000_000, 0..8),
        ) {
            let wrong: Vec<u64> = wrong.into_iter().take((nodes - 1) / 2).collect();
            let right = vec![500_000; nodes - wrong.len()];
            let clocks = [wrong, right].concat();
            prop_assert_eq!(agreed_time(500_000, nodes, clocks), Some(500_000));
        }
    }
}
