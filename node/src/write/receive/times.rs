//! Bounds of a request's event times: every window of event time becomes files, so their number is limited.
//!
//! Items that are too far from now are rejected by themselves. What a clock leaves of a request is a request of its own:
//! where the same one is sent again and a later clock leaves more of it, all of that is stored, and what both have are
//! the same rows, which count once (PROTOCOL, failure 8).

use std::collections::BTreeSet;
use std::time::Duration;

use oteld_env::Clock;
use oteld_store::model::{RequestId, Rows, Window};
use xxhash_rust::xxh3::xxh3_64;

use super::failure::Failure;

/// The most two-hour windows that the items of one request may lie in: a year of daily points, and some.
pub(super) const REQUEST_WINDOWS_MAX: usize = 512;

/// Event times relative to the node's clock that are taken in.
#[derive(Clone, Debug)]
pub struct EventTimes {
    pub clock: Clock,
    pub past_max: Duration,
    pub future_max: Duration,
}

/// The clocks by which one request is judged.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clocks {
    /// This node's.
    pub(super) unix_nano: u64,
    /// The time that the cluster's nodes agreed on last, see [`Ingest::agreed_unix_nano`].
    pub(super) agreed_unix_nano: u64,
}

/// Difference between right clocks.
const SKEW_MAX: Duration = Duration::from_secs(300);

impl Clocks {
    /// True when this node's clock is behind what a majority of others had reached already. How far it may be ahead
    /// cannot be told: after a long pause of the whole cluster the agreed time follows only a day later.
    fn is_behind(&self) -> bool {
        self.agreed_unix_nano.saturating_sub(self.unix_nano) > SKEW_MAX.as_nanos() as u64
    }
}

/// Items that were taken out of a request since their event time is too far from now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Strange {
    pub(super) items: u64,
    /// Of their places in the request.
    digest: u64,
    pub(super) message: String,
}

impl Strange {
    /// The id of the rest of a request, which tells it from what another clock leaves. Its lower half, by which log
    /// records are spread over shards, stays: those that both have must meet.
    pub(super) fn id_of_rest(&self, request: RequestId) -> RequestId {
        RequestId(request.0 ^ u128::from(self.digest) << 64)
    }
}

/// Takes out the items whose event time is further from now than `times` allows, and checks the number of windows that
/// the rest lies in.
pub(super) fn judge(
    rows: &mut Rows,
    times: Option<&EventTimes>,
    clocks: Clocks,
) -> Result<Option<Strange>, Failure> {
    let strange = match times {
        Some(times) => take_out(rows, times, clocks)?,
        None => None,
    };
    let mut windows = BTreeSet::new();
    for index in 0..rows.len() {
        windows.insert(Window::of(rows.event_time_unix_nano(index)).0);
        if windows.len() > REQUEST_WINDOWS_MAX {
            return Err(Failure::invalid(format!(
                "the items of the request lie in more than {REQUEST_WINDOWS_MAX} windows of two hours of event \
                 time: send them in several requests"
            )));
        }
    }
    Ok(strange)
}

fn take_out(rows: &mut Rows, times: &EventTimes, clocks: Clocks) -> Result<Option<Strange>, Failure> {
    let now = clocks.unix_nano;
    let nanos = |duration: Duration| u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
    let accepted = now.saturating_sub(nanos(times.past_max))..=now.saturating_add(nanos(times.future_max));
    let is_strange = |index: &usize| !accepted.contains(&rows.event_time_unix_nano(*index));
    let strange: Vec<usize> = (0..rows.len()).filter(is_strange).collect();
    let Some(first) = strange.first().copied() else { return Ok(None) };
    // What is too old for a slow clock is too old for a right one.
    if clocks.is_behind() && strange.iter().any(|index| rows.event_time_unix_nano(*index) > now) {
        let behind = Duration::from_nanos(clocks.agreed_unix_nano - now).as_secs_f64() / 3600.0;
        return Err(Failure::unavailable(format!(
            "this node's clock is {behind:.1} hours behind the time that the cluster agreed on, so that it cannot judge \
             event times: set its clock right, and send the request again"
        )));
    }
    let time = rows.event_time_unix_nano(first);
    let (distance, direction, key) = match time > now {
        true => (time - now, "ahead of", "ingest.clock_skew_max"),
        false => (now - time, "behind", "ingest.age_max"),
    };
    let unit = [("seconds", 1_000_000_000), ("milliseconds", 1_000_000), ("microseconds", 1000)]
        .into_iter()
        .find(|(_, nanos)| time.checked_mul(*nanos).is_some_and(|time| accepted.contains(&time)));
    let hint = unit.map(|(unit, _)| format!(" (it looks like {unit})")).unwrap_or_default();
    let message = format!(
        "{} rejected: item {} of {} has a time_unix_nano of {time}{hint}, {:.1} days {direction} this node's clock, more \
         than `{key}` allows",
        strange.len(),
        first + 1,
        rows.len(),
        Duration::from_nanos(distance).as_secs_f64() / 86_400.0,
    );
    let places: Vec<u8> = strange.iter().flat_map(|index| (*index as u64).to_le_bytes()).collect();
    remove(rows, &strange);
    Ok(Some(Strange { items: strange.len() as u64, digest: xxh3_64(&places), message }))
}

/// Removes rows by their places, which are in order.
fn remove(rows: &mut Rows, places: &[usize]) {
    let (mut index, mut places) = (0, places.iter().copied().peekable());
    let mut is_kept = || {
        index += 1;
        places.next_if_eq(&(index - 1)).is_none()
    };
    match rows {
        Rows::Metrics(rows) => rows.retain(|_| is_kept()),
        Rows::Logs(rows) => rows.retain(|_| is_kept()),
        Rows::Traces(rows) => rows.retain(|_| is_kept()),
    }
}

#[cfg(test)]
mod tests {
    use oteld_env::Random;
    use oteld_store::model::sample::Sample;
    use oteld_store::model::{Signal, Tenant};

    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);

    /// Log records, one at each of the times.
    fn logs(times: impl IntoIterator<Item = u64>) -> Rows {
        let random = Random::from_seed(1);
        let mut all = Vec::new();
        for time in times {
            let sample =
                Sample { tenant: Tenant::default(), time_unix_nano: time..time + 1, request: RequestId(1) };
            let Rows::Logs(rows) = sample.rows(&random, Signal::Logs, 1) else { unreachable!() };
            all.extend(rows);
        }
        Rows::Logs(all)
    }

    #[test]
    fn items_far_from_now_are_taken_out_and_told_with_the_unit_that_they_look_like() {
        let times = EventTimes { clock: Clock::real(), past_max: 30 * DAY, future_max: DAY };
        let now = times.clock.now_unix_nanos();
        let day = DAY.as_nanos() as u64;
        let clocks = Clocks { unix_nano: now, agreed_unix_nano: now - day / 12 };
        let judge = |all: &[u64]| {
            let mut rows = logs(all.iter().copied());
            let strange = super::judge(&mut rows, Some(&times), clocks).map_err(|failure| failure.message);
            let left = (0..rows.len()).map(|index| rows.event_time_unix_nano(index)).collect::<Vec<_>>();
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
            let Strange { items, message, .. } = strange.unwrap();
            assert_eq!((left, items), (vec![now, now - day], 2));
            assert!(message.starts_with("2 rejected: item 2 of 4 ") && message.contains(key), "{message}");
            assert_eq!(message.contains("looks like"), hint.is_some());
            assert!(message.contains(hint.unwrap_or_default()), "{message}");
        }
    }

    #[test]
    fn what_clocks_leave_of_a_request_is_told_apart() {
        let times = EventTimes { clock: Clock::real(), past_max: 30 * DAY, future_max: DAY };
        let day = DAY.as_nanos() as u64;
        let digest = |now: u64| {
            let mut rows = logs([100 * day, 101 * day + 1, 102 * day]);
            let clocks = Clocks { unix_nano: now, agreed_unix_nano: 0 };
            judge(&mut rows, Some(&times), clocks).unwrap().map(|strange| strange.digest)
        };
        assert_eq!(digest(100 * day), digest(100 * day), "the same is left");
        assert_ne!(digest(100 * day), digest(100 * day + 2), "the second is not too far ahead any more");
        assert_eq!(digest(101 * day), None);
    }

    #[test]
    fn a_node_whose_own_clock_is_wrong_sends_the_client_elsewhere() {
        let times = EventTimes { clock: Clock::real(), past_max: 30 * DAY, future_max: DAY };
        let (now, day) = (times.clock.now_unix_nanos(), DAY.as_nanos() as u64);
        let rejected = |unix_nano, agreed_unix_nano, event_time| {
            let clocks = Clocks { unix_nano, agreed_unix_nano };
            let strange = judge(&mut logs([event_time]), Some(&times), clocks);
            strange.map(|strange| strange.is_some()).map_err(|failure| failure.http.as_u16())
        };
        assert_eq!(rejected(now - 2 * day, now, now), Err(503), "it is two days behind");
        assert_eq!(rejected(now - 2 * day, 0, now), Ok(true), "nothing was agreed on yet");
        assert_eq!(rejected(now - day / 2, now, now), Ok(false), "it does not matter");
        assert_eq!(rejected(now, now - day / 12, now + 2 * day), Ok(true), "the client's clock is");
    }

    #[test]
    fn a_request_lies_in_so_many_windows_whatever_the_clock_says() {
        let judge = |count: u64| {
            let clocks = Clocks { unix_nano: 0, agreed_unix_nano: 0 };
            judge(&mut logs((1000..1000 + count).map(|window| window * Window::NANOS)), None, clocks)
        };
        assert_eq!(judge(REQUEST_WINDOWS_MAX as u64), Ok(None));
        assert!(judge(REQUEST_WINDOWS_MAX as u64 + 1).is_err());
    }
}
