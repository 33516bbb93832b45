//! Derives the messages that a destination is owed from a ledger. All times are Unix milliseconds.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::ledger::{Delivery, Episode, EpisodeKey, Ledger, Stage};
use super::policy::{Policy, Route};

/// The alerts of one name for one destination: all that fire, and those whose end is news.
#[derive(Clone, Debug, PartialEq)]
pub struct Message {
    /// The same on every front and in every attempt, as long as the entries are the same.
    pub id: u64,
    /// The id of the destination.
    pub destination: u64,
    pub name: String,
    /// Sorted by their start, so the last entry with the same labels is their current state.
    pub entries: Vec<Entry>,
}

/// An episode in a message. It is borrowed until the message is due.
#[derive(Clone, Debug, PartialEq)]
pub struct Entry<E = Episode> {
    pub key: EpisodeKey,
    /// An episode that has ended is still announced as firing first, if the destination has missed its start.
    pub stage: Stage,
    /// Whether the destination has not received this stage yet.
    pub is_new: bool,
    pub episode: E,
}

impl Entry<&Episode> {
    fn cloned(self) -> Entry {
        Entry { key: self.key, stage: self.stage, is_new: self.is_new, episode: self.episode.clone() }
    }
}

/// The episodes of one name, from the view of one destination.
#[derive(Default)]
struct Thread<'a> {
    entries: Vec<Entry<&'a Episode>>,
    delivered_at_ms: Option<i64>,
    /// Whether an alert fires that is neither silenced nor excluded by the selector.
    should_repeat: bool,
}

impl Ledger {
    /// Returns the messages that `route` should get now, at most one per alert name.
    pub fn due(&self, route: &Route, policy: &Policy, now_ms: i64) -> Vec<Message> {
        let mut messages = Vec::new();
        for (name, Thread { entries, delivered_at_ms, should_repeat }) in self.threads(route, policy, now_ms)
        {
            let has_news = entries.iter().any(|entry| entry.is_new);
            let is_due = delivered_at_ms.is_none_or(|at_ms| {
                // A time from a front whose clock was ahead must not hold back news.
                if has_news {
                    (now_ms - at_ms).abs() >= route.group_interval_ms
                } else {
                    should_repeat && now_ms - at_ms >= route.repeat_interval_ms
                }
            });
            if is_due && !entries.is_empty() {
                let mut entries = Vec::from_iter(entries.into_iter().map(Entry::cloned));
                entries.sort_by_key(|entry| (entry.key.started_at_ms, entry.key.fingerprint));
                let destination = route.destination.id;
                let id = message_id(destination, &entries, delivered_at_ms.filter(|_| !has_news));
                messages.push(Message { id, destination, name: name.to_owned(), entries });
            }
        }
        messages
    }

    /// Counts the episodes whose start or end `route` has yet to receive.
    pub fn undelivered(&self, route: &Route, policy: &Policy, now_ms: i64) -> usize {
        let threads = self.threads(route, policy, now_ms).into_values();
        threads.flat_map(|thread| thread.entries).filter(|entry| entry.is_new).count()
    }

    /// Records that the destination has accepted `message`.
    pub fn record_delivery(&mut self, message: &Message, now_ms: i64) {
        for Entry { key, stage, .. } in &message.entries {
            if let Some(episode) = self.episodes.get_mut(key) {
                // The previous delivery may have the time of a faster clock.
                let previous_ms =
                    episode.deliveries.get(&message.destination).map_or(0, |previous| previous.at_ms);
                episode.record(
                    message.destination,
                    Delivery { at_ms: now_ms.max(previous_ms + 1), stage: *stage },
                );
            }
        }
        self.health.entry(message.destination).or_default().delivered_at_ms = Some(now_ms);
    }

    fn threads(&self, route: &Route, policy: &Policy, now_ms: i64) -> BTreeMap<&str, Thread<'_>> {
        let destination = &route.destination;
        let mut threads = BTreeMap::<&str, Thread<'_>>::new();
        for (key, episode) in &self.episodes {
            let delivery = episode.deliveries.get(&destination.id);
            // Without its labels, an erased episode could escape a selector or a silence.
            let is_selected = !episode.is_erased && route.selector.matches(&episode.labels);
            if !is_selected && delivery.is_none() {
                continue;
            }
            let delivered = delivery.map(|delivery| delivery.stage);
            let is_audible = |time_ms| is_selected && !policy.is_silenced(&episode.labels, time_ms);
            let stage = match (episode.ended_at_ms, delivered) {
                (None, _) if is_audible(now_ms) => Some(Stage::Firing),
                // Without it, the end of another alert would close the receiver's incident.
                (None, Some(Stage::Firing)) => Some(Stage::Firing),
                (Some(ended_ms), None)
                    if key.started_at_ms >= destination.since_ms && is_audible(ended_ms) =>
                {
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
            thread.should_repeat |= episode.ended_at_ms.is_none() && is_audible(now_ms);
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
    let words = words.chain(repeats_ms.map(|ms| ms as u64));
    words.fold(destination, |hash, word| xxh3_64_with_seed(&word.to_le_bytes(), hash))
}
