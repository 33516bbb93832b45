//! Derives the messages that a recipient is owed from a ledger. All times are Unix milliseconds.

use std::collections::{BTreeMap, BTreeSet};

use super::ledger::{Delivery, Episode, EpisodeKey, Ledger, Stage, hash_words};
use super::policy::{Policy, Recipient, Route};

/// A ledger can lack the latest ends of episodes for this long, because evaluation and replication take time.
const LAG_MS: i64 = 60_000;

/// The alerts of one name for one recipient: all that fire, and those whose end is news.
#[derive(Clone, Debug, PartialEq)]
pub struct Message {
    /// The same on every front, in every attempt and for every recipient of a destination, as long as the entries are the same.
    pub id: u64,
    pub recipient: Recipient,
    pub name: String,
    /// Sorted by their start, so the last entry with the same labels is their current state.
    pub entries: Vec<Entry>,
}

/// An episode in a message. It is borrowed until the message is due.
#[derive(Clone, Debug, PartialEq)]
pub struct Entry<E = Episode> {
    pub key: EpisodeKey,
    /// An episode that has ended is still announced as firing first, if the recipient has missed its start.
    pub stage: Stage,
    /// Whether the recipient has not received this stage yet.
    pub is_new: bool,
    pub episode: E,
}

impl Entry<&Episode> {
    fn cloned(self) -> Entry {
        Entry { key: self.key, stage: self.stage, is_new: self.is_new, episode: self.episode.clone() }
    }
}

/// The episodes of one name, from the view of one recipient.
#[derive(Default)]
struct Thread<'a> {
    entries: Vec<Entry<&'a Episode>>,
    delivered_at_ms: Option<i64>,
    /// Whether an alert fires that is neither silenced nor excluded by the selector.
    should_repeat: bool,
    /// Whether the silence of such an alert has ended since its latest message.
    has_left_silence: bool,
}

impl Thread<'_> {
    fn has_news(&self) -> bool {
        self.entries.iter().any(|entry| entry.is_new)
    }

    /// Returns the time of the next message; `i64::MAX` if there is none.
    fn due_ms(&self, route: &Route, now_ms: i64) -> i64 {
        match self.delivered_at_ms {
            _ if self.entries.is_empty() => i64::MAX,
            None => now_ms,
            Some(at_ms) if self.has_news() || self.has_left_silence => {
                // A time from a front whose clock was ahead must not hold back news.
                if at_ms - now_ms >= route.group_interval_ms {
                    now_ms
                } else {
                    at_ms.saturating_add(route.group_interval_ms)
                }
            }
            Some(at_ms) if self.should_repeat => at_ms.saturating_add(route.repeat_interval_ms),
            Some(_) => i64::MAX,
        }
    }
}

impl Ledger {
    /// Returns the messages that a recipient of `route` should get now, at most one per alert name.
    pub fn due(&self, route: &Route, recipient: &Recipient, policy: &Policy, now_ms: i64) -> Vec<Message> {
        let mut messages = Vec::new();
        for (name, thread) in self.threads(route, recipient, policy, now_ms) {
            if thread.due_ms(route, now_ms) <= now_ms {
                let has_news = thread.has_news();
                let Thread { entries, delivered_at_ms, .. } = thread;
                let mut entries = Vec::from_iter(entries.into_iter().map(Entry::cloned));
                entries.sort_by_key(|entry| (entry.key.started_at_ms, entry.key.fingerprint));
                let id = message_id(route.destination.id, &entries, delivered_at_ms.filter(|_| !has_news));
                messages.push(Message { id, recipient: recipient.clone(), name: name.to_owned(), entries });
            }
        }
        messages
    }

    /// Returns the time at which a recipient of `route` has its next message, unless the ledger or a silence changes before;
    /// `i64::MAX` if there is none.
    pub fn next_due_ms(&self, route: &Route, recipient: &Recipient, policy: &Policy, now_ms: i64) -> i64 {
        let threads = self.threads(route, recipient, policy, now_ms);
        threads.values().map(|thread| thread.due_ms(route, now_ms)).fold(i64::MAX, i64::min)
    }

    /// Returns the episodes whose start or end any recipient of `route` has yet to receive.
    pub fn undelivered(&self, route: &Route, policy: &Policy, now_ms: i64) -> BTreeSet<EpisodeKey> {
        let threads =
            route.recipients.iter().flat_map(|of| self.threads(route, of, policy, now_ms).into_values());
        threads
            .flat_map(|thread| thread.entries)
            .filter(|entry| entry.is_new)
            .map(|entry| entry.key)
            .collect()
    }

    /// Returns the `since_ms` with which `route` can change its selection now. It then still gets what it has missed, but a
    /// wider selection does not get the time before that.
    pub fn owed_since_ms(&self, route: &Route, policy: &Policy, now_ms: i64) -> i64 {
        let missed = self.undelivered(route, policy, now_ms);
        let ends = missed.iter().filter_map(|key| self.episodes[key].ended_at_ms);
        ends.fold(now_ms - LAG_MS, i64::min).max(route.destination.since_ms)
    }

    /// Records that a recipient of `route` has accepted `message`.
    pub fn record_delivery(&mut self, route: &Route, message: &Message, now_ms: i64) {
        for Entry { key, stage, .. } in &message.entries {
            let Some(episode) = self.episodes.get_mut(key) else { continue };
            // The previous delivery may have the time of a faster clock.
            let previous_ms =
                episode.delivery(route, &message.recipient).map_or(0, |previous| previous.at_ms);
            episode
                .record(message.recipient.id, Delivery { at_ms: now_ms.max(previous_ms + 1), stage: *stage });

            // The earliest time and stage never override the entry of an address.
            let deliveries = route.recipients.iter().map(|recipient| episode.delivery(route, recipient));
            let shared = deliveries.reduce(|a, b| {
                Some(Delivery { at_ms: a?.at_ms.min(b?.at_ms), stage: a?.stage.min(b?.stage) })
            });
            if let Some(shared) = shared.flatten() {
                episode.record(route.destination.id, shared);
            }
        }
        self.record_success(&message.recipient, now_ms);
    }

    fn threads(
        &self,
        route: &Route,
        recipient: &Recipient,
        policy: &Policy,
        now_ms: i64,
    ) -> BTreeMap<&str, Thread<'_>> {
        let destination = &route.destination;
        let mut threads = BTreeMap::<&str, Thread<'_>>::new();
        for (key, episode) in &self.episodes {
            let delivery = episode.delivery(route, recipient);
            // Without its labels, an erased episode could escape a selector or a silence.
            let is_selected = !episode.is_erased && policy.selects(route, &episode.labels);
            if !is_selected && delivery.is_none() {
                continue;
            }
            let delivered = delivery.map(|delivery| delivery.stage);
            let is_audible = |time_ms| is_selected && !policy.is_silenced(&episode.labels, time_ms);
            let stage = match (episode.ended_at_ms, delivered) {
                (None, _) if is_audible(now_ms) => Some(Stage::Firing),
                // Without it, the end of another alert would close the receiver's incident.
                (None, Some(Stage::Firing)) => Some(Stage::Firing),
                (Some(ended_ms), None) if ended_ms >= destination.since_ms && is_audible(ended_ms) => {
                    Some(Stage::Firing)
                }
                // Also during a silence or after a change of the selector, so that the receiver can close its incident.
                (Some(ended_ms), Some(Stage::Firing))
                    if destination.options.send_resolved && ended_ms >= destination.since_ms =>
                {
                    Some(Stage::Resolved)
                }
                _ => None,
            };
            let thread = threads.entry(episode.name()).or_default();
            thread.delivered_at_ms = thread.delivered_at_ms.max(delivery.map(|delivery| delivery.at_ms));
            if episode.ended_at_ms.is_none() && is_audible(now_ms) {
                thread.should_repeat = true;
                thread.has_left_silence |= delivery.is_some_and(|delivery| {
                    policy.silence_ends(&episode.labels, delivery.at_ms, now_ms).next().is_some()
                });
            }
            if let Some(stage) = stage {
                let is_new = delivered < Some(stage);
                thread.entries.push(Entry { key: *key, stage, is_new, episode });
            }
        }
        threads
    }
}

/// `repeats_ms` is the time of the previous message, if this one only repeats it.
fn message_id(destination: u64, entries: &[Entry], repeats_ms: Option<i64>) -> u64 {
    let words = entries.iter().flat_map(|Entry { key, stage, .. }| {
        [key.fingerprint, key.started_at_ms as u64, u64::from(*stage == Stage::Resolved)]
    });
    hash_words(destination, words.chain(repeats_ms.map(|ms| ms as u64)))
}
