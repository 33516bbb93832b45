//! Decides which query gets memory, and which waiting query runs next. Has no clock, and does not block.
//!
//! A query's memory is either in the *pool* or, while it is small, in a *reserve* beside it. Large queries therefore cannot
//! keep a small one from running. A query that waited starts with a *claim*: pool memory that is booked in advance.

use std::collections::BTreeMap;

use oteld_columnar::model::Tenant;
use tokio::sync::oneshot;

use crate::config::QUERY_RESERVE_DIVISOR;

/// A query is small while it has at most this fraction of the pool's size.
const SMALL_DIVISOR: u64 = 16;

/// Those whose queries share a limit and a queue.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Owner {
    /// `None` for rules and background jobs.
    pub(super) tenant: Option<Tenant>,
    /// The limit on its part of the pool.
    pub(super) bytes_max: u64,
}

/// Identifies an entry. Later entries have greater ids.
pub(super) type EntryId = u64;

/// The memory of one attempt of a query.
struct Entry {
    owner: Owner,
    /// The id of the query's first attempt, which determines its position in the queue.
    arrival: EntryId,
    /// Whether the attempt has started and not ended. Only then is its memory certain to be released soon: a response
    /// keeps it for as long as the client takes.
    is_running: bool,
    is_in_pool: bool,
    bytes: u64,
    claim_bytes: u64,
}

/// The sums over some entries.
#[derive(Clone, Copy, Default)]
struct Usage {
    pool_bytes: u64,
    reserve_bytes: u64,
    /// The running entries in the pool.
    running: u64,
}

impl Usage {
    fn of(entry: &Entry) -> Usage {
        if entry.is_in_pool {
            Usage { pool_bytes: entry.bytes, reserve_bytes: 0, running: entry.is_running.into() }
        } else {
            Usage { reserve_bytes: entry.bytes, ..Usage::default() }
        }
    }

    fn replace(&mut self, old: Usage, new: Usage) {
        self.pool_bytes = self.pool_bytes - old.pool_bytes + new.pool_bytes;
        self.reserve_bytes = self.reserve_bytes - old.reserve_bytes + new.reserve_bytes;
        self.running = self.running - old.running + new.running;
    }
}

#[derive(Default)]
struct OwnerState {
    entries: usize,
    usage: Usage,
    /// What its next large query probably needs.
    estimate_bytes: u64,
    /// When one of its queries last started or ended in the pool.
    last_turn: u64,
    /// By arrival.
    waiting: BTreeMap<EntryId, Waiter>,
}

struct Waiter {
    id: EntryId,
    /// What the previous attempt asked for. With less, the next one would fail too.
    needed_bytes: u64,
    claim: oneshot::Sender<u64>,
}

/// The next step of the queue.
enum Turn {
    Start {
        id: EntryId,
        claim_bytes: u64,
        wanted_bytes: u64,
    },
    /// The next query waits for running ones to end. Its owner has this many of them.
    Blocked {
        running: u64,
    },
    Nobody,
}

pub(super) struct Ledger {
    bytes_max: u64,
    usage: Usage,
    entries: BTreeMap<EntryId, Entry>,
    owners: BTreeMap<Owner, OwnerState>,
    /// Counts entries and turns.
    clock: u64,
    waiters: usize,
    /// The value of [`Turn::Blocked`], if that is the state of the queue.
    blocked_running: Option<u64>,
    /// The running entry that started with a smaller claim than it wanted, and the bytes that it wanted.
    short_claim: Option<(EntryId, u64)>,
}

impl Ledger {
    pub(super) fn new(bytes_max: u64) -> Self {
        let (usage, entries, owners) = Default::default();
        Ledger {
            bytes_max,
            usage,
            entries,
            owners,
            clock: 0,
            waiters: 0,
            blocked_running: None,
            short_claim: None,
        }
    }

    /// Returns the booked bytes of the pool and the reserve.
    pub(super) fn bytes(&self) -> u64 {
        self.usage.pool_bytes + self.usage.reserve_bytes
    }

    /// Adds an empty entry. One that is not running never queues, and takes any memory that is free.
    pub(super) fn open(&mut self, owner: &Owner, is_running: bool) -> EntryId {
        self.clock += 1;
        let id = self.clock;
        let fresh = || OwnerState { last_turn: id, ..OwnerState::default() };
        self.owners.entry(owner.clone()).or_insert_with(fresh).entries += 1;
        let owner = owner.clone();
        self.entries.insert(
            id,
            Entry { owner, arrival: id, is_running, is_in_pool: false, bytes: 0, claim_bytes: 0 },
        );
        id
    }

    /// Sets the memory of an entry to `bytes`, or to its claim if that is greater. Returns false if that is denied.
    pub(super) fn book(&mut self, id: EntryId, bytes: u64) -> bool {
        let entry = &self.entries[&id];
        let bytes = bytes.max(entry.claim_bytes);
        if bytes <= entry.bytes {
            self.update(id, |entry| entry.bytes = bytes);
            self.dispatch();
            return true;
        }
        let is_in_pool = !self.fits_reserve(entry, bytes);
        if is_in_pool && !self.fits_pool(entry, bytes) {
            return false;
        }
        self.update(id, |entry| (entry.bytes, entry.is_in_pool) = (bytes, is_in_pool));
        true
    }

    /// An owner may have as much of the reserve as remains free, so each further owner finds some.
    fn fits_reserve(&self, entry: &Entry, bytes: u64) -> bool {
        let growth = bytes - entry.bytes;
        let own = self.owners[&entry.owner].usage.reserve_bytes + growth;
        !entry.is_in_pool
            && bytes <= self.bytes_max / SMALL_DIVISOR
            && own <= entry.owner.bytes_max / QUERY_RESERVE_DIVISOR / 2
            && own + self.usage.reserve_bytes + growth <= self.bytes_max / QUERY_RESERVE_DIVISOR
    }

    fn fits_pool(&self, entry: &Entry, bytes: u64) -> bool {
        let state = &self.owners[&entry.owner];
        let growth = bytes - Usage::of(entry).pool_bytes;
        // A new query that passed the waiting ones could starve them.
        let is_next = state.waiting.is_empty()
            && self.blocked_running.is_none_or(|running| state.usage.running < running);
        (entry.is_in_pool || !entry.is_running || is_next) && growth <= self.free_bytes(&entry.owner)
    }

    /// Queues the next attempt of the query of the running entry `denied`. Returns its entry, and the channel that gets its
    /// claim when it may start.
    pub(super) fn enqueue(
        &mut self,
        denied: EntryId,
        needed_bytes: u64,
    ) -> (EntryId, oneshot::Receiver<u64>) {
        let owner = self.entries[&denied].owner.clone();
        let arrival = self.entries[&denied].arrival;
        let id = self.open(&owner, false);
        self.update(id, |entry| entry.arrival = arrival);
        let (claim, granted) = oneshot::channel();
        let state = self.state_of(id);
        // The queries behind it are often alike, and need not each find that out.
        state.estimate_bytes = state.estimate_bytes.max(needed_bytes.saturating_mul(2)).min(owner.bytes_max);
        state.waiting.insert(arrival, Waiter { id, needed_bytes, claim });
        self.waiters += 1;
        (id, granted)
    }

    /// Ends a running attempt, which keeps at most `held_bytes`. `peak_bytes` is what it needed, unless it was denied.
    pub(super) fn finish(&mut self, id: EntryId, held_bytes: u64, peak_bytes: Option<u64>) {
        if self.entries[&id].is_in_pool {
            self.count_turn(id);
            if let Some(peak) = peak_bytes {
                let estimate = &mut self.state_of(id).estimate_bytes;
                *estimate = (*estimate / 4 * 3).max(peak.saturating_add(peak / 8));
            }
        }
        self.update(id, |entry| {
            (entry.is_running, entry.claim_bytes, entry.bytes) = (false, 0, entry.bytes.min(held_bytes));
        });
        self.dispatch();
    }

    /// Removes an entry in any state.
    pub(super) fn close(&mut self, id: EntryId) {
        self.stop_waiting(id);
        self.update(id, |entry| (entry.is_running, entry.bytes) = (false, 0));
        let state = self.state_of(id);
        state.entries -= 1;
        let is_last = state.entries == 0;
        if let Some(entry) = self.entries.remove(&id).filter(|_| is_last) {
            self.owners.remove(&entry.owner);
        }
        self.dispatch();
    }

    /// Starts waiting queries for as long as they fit.
    fn dispatch(&mut self) {
        self.complete_claim();
        self.blocked_running = loop {
            match self.next_turn() {
                Turn::Start { id, claim_bytes, wanted_bytes } => {
                    self.start(id, claim_bytes);
                    if claim_bytes < wanted_bytes {
                        self.short_claim = Some((id, wanted_bytes));
                    }
                }
                Turn::Blocked { running } => break Some(running),
                Turn::Nobody => break None,
            }
        };
    }

    /// Adds free memory to a short claim. Its query usually started while the previous one was sending its response, and
    /// would be denied again if the next one got that memory.
    fn complete_claim(&mut self) {
        let Some((id, wanted_bytes)) = self.short_claim.take() else { return };
        let Some(entry) = self.entries.get(&id).filter(|entry| entry.is_running) else { return };
        let claim_bytes = wanted_bytes.min(entry.bytes + self.free_bytes(&entry.owner));
        self.update(id, |entry| {
            (entry.claim_bytes, entry.bytes) = (claim_bytes, entry.bytes.max(claim_bytes))
        });
        self.short_claim = (claim_bytes < wanted_bytes).then_some((id, wanted_bytes));
    }

    /// Returns how much more of the pool an owner can get.
    fn free_bytes(&self, owner: &Owner) -> u64 {
        (owner.bytes_max - self.owners[owner].usage.pool_bytes).min(self.bytes_max - self.usage.pool_bytes)
    }

    /// The owner with the fewest running queries is next, and then the one whose last turn is longest ago.
    fn next_turn(&self) -> Turn {
        if self.waiters == 0 {
            return Turn::Nobody;
        }
        let mut owners = Vec::from_iter(self.owners.iter().filter(|(_, state)| !state.waiting.is_empty()));
        owners.sort_by_key(|(_, state)| (state.usage.running, state.last_turn));
        for (owner, state) in owners {
            let own_free = owner.bytes_max - state.usage.pool_bytes;
            let free = self.free_bytes(owner);
            for Waiter { id, needed_bytes, .. } in state.waiting.values() {
                // Doubling bounds the repeated work.
                let wanted = state.estimate_bytes.max(needed_bytes.saturating_mul(2)).min(owner.bytes_max);
                // If nothing is running, more memory may never become free.
                if wanted <= free || (self.usage.running == 0 && *needed_bytes <= free) {
                    return Turn::Start { id: *id, claim_bytes: wanted.min(free), wanted_bytes: wanted };
                }
                if wanted > own_free && state.usage.running > 0 {
                    // It waits for its own queries, which must not hold up other owners.
                    break;
                }
                if self.usage.running > 0 {
                    return Turn::Blocked { running: state.usage.running };
                }
            }
        }
        Turn::Nobody
    }

    fn start(&mut self, id: EntryId, claim_bytes: u64) {
        self.count_turn(id);
        self.update(id, |entry| {
            (entry.is_running, entry.is_in_pool) = (true, true);
            (entry.bytes, entry.claim_bytes) = (claim_bytes, claim_bytes);
        });
        let waiter = self.stop_waiting(id).expect("only a waiting entry starts");
        // If the query was cancelled, its entry is about to be closed.
        _ = waiter.claim.send(claim_bytes);
    }

    fn stop_waiting(&mut self, id: EntryId) -> Option<Waiter> {
        let arrival = self.entries[&id].arrival;
        let waiting = &mut self.state_of(id).waiting;
        // The attempts of a query share their arrival.
        waiting.get(&arrival).filter(|waiter| waiter.id == id)?;
        let waiter = waiting.remove(&arrival);
        self.waiters -= 1;
        waiter
    }

    fn count_turn(&mut self, id: EntryId) {
        self.clock += 1;
        self.state_of(id).last_turn = self.clock;
    }

    fn state_of(&mut self, id: EntryId) -> &mut OwnerState {
        self.owners.get_mut(&self.entries[&id].owner).expect("an owner outlives its entries")
    }

    /// Changes an entry, and keeps the sums up to date.
    fn update(&mut self, id: EntryId, change: impl FnOnce(&mut Entry)) {
        let entry = self.entries.get_mut(&id).expect("an entry exists until it is closed");
        let old = Usage::of(entry);
        change(entry);
        let new = Usage::of(entry);
        self.usage.replace(old, new);
        self.state_of(id).usage.replace(old, new);
    }
}
