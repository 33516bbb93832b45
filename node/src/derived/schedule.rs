//! Decides which tenants a round of a job visits, and in which order (`docs/design/cluster.md`).
//!
//! A tenant whose work is done is *idle*, and costs no query until it writes again. The others take turns until the round's
//! time is up, and the next round begins with those that were left out.

use std::collections::BTreeMap;
use std::time::Duration;

use oteld_columnar::model::Tenant;
use oteld_query::analysis::statistics::checkpoints::SETTLE_NANOS;
use tokio::time::Instant;

/// The tenants that have rows of a signal.
pub(crate) struct TenantListing {
    /// The time of each tenant's last write by this front's clock, in Unix nanoseconds.
    pub write_times: BTreeMap<String, u64>,
    /// A time of this front's clock before the listing was requested.
    pub listed_unix_nano: u64,
}

/// What a job remembers of its tenants: its own progress `P`, and whether they are idle. The *conditions* `C` are everything
/// other than a write that can create work, such as the share of this front.
pub(crate) struct Schedule<P, C> {
    tenants: BTreeMap<String, TenantState<P, C>>,
    rounds: u64,
}

struct TenantState<P, C> {
    progress: P,
    /// The listing time and the conditions of the last turn, if that left no work.
    done: Option<(u64, C)>,
    /// The round and the duration of the last turn. Short turns go first, so that a backfill does not delay them.
    last_turn: (u64, Duration),
}

impl<P, C> Default for Schedule<P, C> {
    fn default() -> Self {
        Schedule { tenants: BTreeMap::new(), rounds: 0 }
    }
}

impl<P: Default, C: PartialEq> Schedule<P, C> {
    /// Returns the turns of a round. None begins later than `duration_max` from now. Forgets the tenants that are not listed.
    pub(crate) fn round(
        &mut self,
        TenantListing { write_times, listed_unix_nano }: TenantListing,
        duration_max: Duration,
        conditions_of: impl Fn(&str) -> C,
    ) -> Turns<'_, P, C> {
        self.rounds += 1;
        self.tenants.retain(|name, _| write_times.contains_key(name));
        for name in write_times.keys() {
            if !self.tenants.contains_key(name) {
                // A new tenant waits behind those that were left out.
                let last_turn = (self.rounds - 1, Duration::ZERO);
                self.tenants
                    .insert(name.clone(), TenantState { progress: P::default(), done: None, last_turn });
            }
        }
        let mut turns = Vec::new();
        for ((name, state), written_unix_nano) in self.tenants.iter_mut().zip(write_times.into_values()) {
            let conditions = conditions_of(name);
            // A turn that seems to be in the future was before the clock was set back.
            let is_idle = state.done.as_ref().is_some_and(|(done_unix_nano, then)| {
                (written_unix_nano.saturating_add(SETTLE_NANOS)..=listed_unix_nano).contains(done_unix_nano)
                    && *then == conditions
            });
            if !is_idle {
                let tenant = Tenant::new(name);
                let done = (listed_unix_nano, conditions);
                turns.push(Turn {
                    tenant,
                    written_unix_nano,
                    state,
                    done,
                    round: self.rounds,
                    start: Instant::now(),
                });
            }
        }
        turns.sort_by_key(|turn| turn.state.last_turn);
        Turns { remaining: turns.into_iter(), deadline: Instant::now() + duration_max }
    }

    /// Yields the progress of all tenants.
    pub(crate) fn progress(&self) -> impl Iterator<Item = &P> {
        self.tenants.values().map(|state| &state.progress)
    }
}

/// The turns of one round.
pub(crate) struct Turns<'a, P, C> {
    remaining: std::vec::IntoIter<Turn<'a, P, C>>,
    deadline: Instant,
}

impl<'a, P, C> Iterator for Turns<'a, P, C> {
    type Item = Turn<'a, P, C>;

    fn next(&mut self) -> Option<Self::Item> {
        let start = Instant::now();
        self.remaining.next().filter(|_| start < self.deadline).map(|turn| Turn { start, ..turn })
    }
}

/// A visit to one tenant.
pub(crate) struct Turn<'a, P, C> {
    pub tenant: Tenant,
    /// No row of the tenant was added between this time and the start of the round.
    pub written_unix_nano: u64,
    state: &'a mut TenantState<P, C>,
    done: (u64, C),
    round: u64,
    start: Instant,
}

impl<P, C> Turn<'_, P, C> {
    pub(crate) fn progress(&mut self) -> &mut P {
        &mut self.state.progress
    }

    /// Ends the turn. `is_done` means that no work is left until the tenant writes or the conditions change.
    pub(crate) fn finish(self, is_done: bool) {
        self.state.done = is_done.then_some(self.done);
        self.state.last_turn = (self.round, self.start.elapsed());
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn listing(write_times: &[(&str, u64)], listed_unix_nano: u64) -> TenantListing {
        let write_times = write_times.iter().map(|(name, time)| ((*name).to_owned(), *time)).collect();
        TenantListing { write_times, listed_unix_nano }
    }

    #[tokio::test(start_paused = true)]
    async fn idle_tenants_get_no_turn_until_something_changes() {
        let mut schedule = Schedule::<(), u8>::default();
        let settled = 10 + SETTLE_NANOS;
        for (written, listed, conditions, is_done, has_turn) in [
            (10, 20, 0, true, true),
            // The time of a write is approximate, so it may have followed the last turn.
            (10, settled, 0, false, true),
            (10, settled, 0, true, true),
            (10, settled + 1, 0, true, false),
            (10, settled + 2, 1, true, true),
            (10, 9 * settled, 1, true, false),
            (settled, 9 * settled, 1, true, true),
            (settled, 9 * settled, 1, true, false),
            // The clock was set back.
            (settled, 5 * settled, 1, true, true),
        ] {
            let turns = schedule.round(listing(&[("a", written)], listed), SECOND, |_| conditions);
            assert_eq!(turns.map(|turn| turn.finish(is_done)).count(), usize::from(has_turn), "{listed}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn rounds_are_bounded_and_leave_no_tenant_behind() {
        let mut schedule = Schedule::<(), ()>::default();
        let tenants = ["a", "b", "c", "d", "e"].map(|name| (name, 0));
        for expected in ["a", "bcd", "ea", "bcd", "ea"] {
            let mut visited = String::new();
            for turn in schedule.round(listing(&tenants, 0), 3 * SECOND, |_| ()) {
                visited.push_str(&turn.tenant.0);
                sleep(if &*turn.tenant.0 == "a" { 60 * SECOND } else { SECOND }).await;
                turn.finish(false);
            }
            assert_eq!(visited, expected);
        }
    }
}
