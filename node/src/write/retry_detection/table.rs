//! The log requests that this front received recently, indexed by request id (PROTOCOL, F4). The cost of an
//! operation does not depend on how many requests share a body.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::Duration;

use oteld_columnar::model::RequestId;
use oteld_rpc::node::log_attempt::State;
use tokio::time::Instant;

use super::client::ConnectionRequest;
use super::rule::{Attempt, overlapping_pair};

/// How long attempts stay in the table, and the maximum number of attempts in it.
const ATTEMPT_TTL: Duration = Duration::from_secs(600);
const ATTEMPTS_MAX: usize = 64 << 10;

/// Maximum number of attempts kept for one request id.
const ATTEMPTS_PER_ID_MAX: usize = 16;

/// Maximum number of failed attempts offered to one request.
const OFFERS_MAX: usize = 256;

/// Identifies an attempt in the table.
#[derive(Clone, Copy, Debug)]
pub(super) struct Key {
    /// Hash of the request body, which is also the id of the first request with that body.
    body: RequestId,
    pub(super) id: RequestId,
    number: u64,
}

#[derive(Debug)]
struct Entry {
    number: u64,
    began: Instant,
    ended: Option<Instant>,
    state: State,
    /// Whether another front has claimed the id since this attempt last checked.
    is_contested: bool,
    client: Option<ConnectionRequest>,
}

impl Entry {
    fn attempt(&self) -> Attempt {
        let state = match (self.state, &self.client) {
            (State::Unconfirmed, Some(client)) => client.delivery(self.began),
            (state, _) => state,
        };
        Attempt { state, ended: self.ended, ..Attempt::in_flight(self.began) }
    }
}

/// Returns the index of the oldest entry that is not needed to show that the body repeats. Without that evidence, a
/// separate request would be dropped as a presumed retry.
fn oldest_dispensable(entries: &[Entry]) -> usize {
    let attempts: Vec<Attempt> = entries.iter().map(Entry::attempt).collect();
    match overlapping_pair(&attempts) {
        Some([0, 1]) => 2,
        Some([0, _]) => 1,
        _ => 0,
    }
}

#[derive(Debug, Default)]
pub(super) struct Table {
    /// The attempts that use each request id, oldest first.
    attempts: HashMap<RequestId, Vec<Entry>>,
    /// The number of each failed attempt that awaits a retry, by body and request id.
    failed: BTreeMap<(RequestId, RequestId), u64>,
    /// The latest attempt with a random id, by body.
    repeats: HashMap<RequestId, Key>,
    /// All attempts in insertion order, for eviction.
    order: VecDeque<(Instant, Key)>,
    next: u64,
}

impl Table {
    /// Registers an attempt in flight that arrived at `began` and uses the request id `id`.
    pub(super) fn insert(
        &mut self,
        body: RequestId,
        id: RequestId,
        began: Instant,
        client: Option<ConnectionRequest>,
    ) -> Key {
        self.next += 1;
        let key = Key { body, id, number: self.next };
        self.order.push_back((began, key));
        self.failed.remove(&(body, id));
        if id != body {
            self.repeats.insert(body, key);
        }
        let entries = self.attempts.entry(id).or_insert_with(|| Vec::with_capacity(1));
        if entries.len() == ATTEMPTS_PER_ID_MAX {
            entries.remove(oldest_dispensable(entries));
        }
        let state = State::InFlight;
        entries.push(Entry { number: key.number, began, ended: None, state, is_contested: false, client });
        key
    }

    /// Returns the attempts that use `id`, other than `except`.
    pub(super) fn attempts(&self, id: RequestId, except: Option<Key>) -> Vec<Attempt> {
        let entries = self.attempts.get(&id).into_iter().flatten();
        entries
            .filter(|entry| except.is_none_or(|key| key.number != entry.number))
            .map(Entry::attempt)
            .collect()
    }

    /// Returns the latest random id given to a request with `body`. If there is one, the body repeats.
    pub(super) fn latest_repeat(&self, body: RequestId) -> Option<RequestId> {
        self.repeats.get(&body).map(|key| key.id)
    }

    /// Returns the ids of the failed attempts with `body` that await a retry.
    pub(super) fn failed(&self, body: RequestId) -> impl Iterator<Item = RequestId> {
        let failed = self.failed.range((body, RequestId(0))..=(body, RequestId(u128::MAX)));
        failed.map(|((_, id), _)| *id).take(OFFERS_MAX)
    }

    /// Records that another front has written a request under `id`. If that front `wins_ties`, local attempts in
    /// flight must consult it before they respond.
    pub(super) fn claim(&mut self, body: RequestId, id: RequestId, wins_ties: bool) {
        self.failed.remove(&(body, id));
        self.attempts.get_mut(&id).into_iter().flatten().for_each(|entry| entry.is_contested |= wins_ties);
    }

    /// Returns whether another front has claimed the attempt's id since the last call.
    pub(super) fn take_contested(&mut self, key: Key) -> bool {
        self.entry(key).is_some_and(|entry| std::mem::take(&mut entry.is_contested))
    }

    /// Records that an attempt succeeded or failed.
    pub(super) fn end(&mut self, key: Key, is_acknowledged: bool, now: Instant) {
        let Some(entry) = self.entry(key) else { return };
        (entry.ended, entry.state) =
            (Some(now), if is_acknowledged { State::Unconfirmed } else { State::Failed });
        if !is_acknowledged {
            self.failed.insert((key.body, key.id), key.number);
        }
    }

    pub(super) fn remove(&mut self, key: Key) {
        if let Some(entries) = self.attempts.get_mut(&key.id) {
            entries.retain(|entry| entry.number != key.number);
            if entries.is_empty() {
                self.attempts.remove(&key.id);
            }
        }
    }

    /// Evicts the attempts that are too old or too many.
    pub(super) fn evict(&mut self, now: Instant) {
        while let Some((began, key)) = self.order.front().copied()
            && (now.duration_since(began) >= ATTEMPT_TTL || self.order.len() >= ATTEMPTS_MAX)
        {
            self.order.pop_front();
            self.remove(key);
            if self.failed.get(&(key.body, key.id)) == Some(&key.number) {
                self.failed.remove(&(key.body, key.id));
            }
            if self.repeats.get(&key.body).is_some_and(|latest| latest.number == key.number) {
                self.repeats.remove(&key.body);
            }
        }
    }

    fn entry(&mut self, key: Key) -> Option<&mut Entry> {
        self.attempts.get_mut(&key.id)?.iter_mut().find(|entry| entry.number == key.number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identical_bodies_keep_lookups_bounded_and_evict_fully() {
        let mut table = Table::default();
        let body = RequestId(0);
        let now = Instant::now();
        for number in 0..2_000 {
            let key = table.insert(body, RequestId(number % 2 * number), now, None);
            table.end(key, false, now);
        }
        assert_eq!(table.attempts(body, None).len(), ATTEMPTS_PER_ID_MAX);
        assert_eq!(table.failed(body).count(), OFFERS_MAX);
        table.evict(now + ATTEMPT_TTL);
        assert!(table.attempts.is_empty() && table.failed.is_empty() && table.repeats.is_empty());
    }
}
