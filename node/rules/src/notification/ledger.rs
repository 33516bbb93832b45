//! The record of a tenant's episodes and of their deliveries. Fronts send it to each other and save it, so its serialized names
//! must not change. All times are Unix milliseconds.
//!
//! Apart from expiry, a ledger only grows: an episode appears, ends, gets later deliveries, and may be erased. Any
//! copies can therefore be merged in any order, and a lost update causes a repeated message, never a missing one.

use std::collections::BTreeMap;
use std::ops::{Not, RangeInclusive};

use oteld_query::promql::Labels;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::policy::{Policy, Recipient, Route};
use crate::erasure::{Erasures, QueriedAnnotations};

/// How long an episode is kept after its end, and thus how long a destination may be unreachable.
pub const RETENTION_MS: i64 = 24 * 3_600_000;
/// Maximum number and size of the ended episodes. Beyond them, those that ended first are dropped.
pub(super) const ENDED_MAX: usize = 5000;
pub(super) const ENDED_BYTES_MAX: usize = 8 << 20;
/// How long the health of a recipient is kept after its latest attempt.
const HEALTH_RETENTION_MS: i64 = 90 * RETENTION_MS;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Ledger {
    pub(super) episodes: BTreeMap<EpisodeKey, Episode>,
    /// By the id of the recipient.
    pub(super) health: BTreeMap<u64, Health>,
    /// The latest end of an episode that was dropped for lack of space.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    evicted_until_ms: Option<i64>,
}

/// Identifies an episode. Every front derives the same key from the same alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EpisodeKey {
    /// The hash of the labels.
    pub fingerprint: u64,
    pub started_at_ms: i64,
}

/// A period in which an alert fires.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Episode {
    pub labels: Labels,
    /// As they were at its end, or else at its start.
    pub annotations: Labels,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) queried: Option<QueriedAnnotations>,
    /// If its alert was found late, the first time at which the condition held.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub late_since_ms: Option<i64>,
    pub ended_at_ms: Option<i64>,
    /// The latest message about it that each recipient has accepted, by the id of the recipient. The id of an email destination
    /// has what all of its addresses have accepted, which is the only entry that version 0.2.0 reads and writes.
    pub(super) deliveries: BTreeMap<u64, Delivery>,
    /// Whether a deletion has left it only its name.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub is_erased: bool,
}

/// What a message says about an episode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Stage {
    Firing,
    Resolved,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Delivery {
    /// The later delivery wins. If an outdated front announces the start again, the end is thus repeated too.
    pub at_ms: i64,
    pub stage: Stage,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Health {
    pub delivered_at_ms: Option<i64>,
    /// The time and the cause of the latest failure that differed from its predecessor.
    pub failure: Option<(i64, String)>,
}

pub(super) fn fingerprint(labels: &Labels) -> u64 {
    let texts = labels.iter().flat_map(|(name, value)| [name, value]);
    texts.fold(0, |hash, text| xxh3_64_with_seed(text.as_bytes(), hash))
}

pub(super) fn hash_words(seed: u64, words: impl IntoIterator<Item = u64>) -> u64 {
    words.into_iter().fold(seed, |hash, word| xxh3_64_with_seed(&word.to_le_bytes(), hash))
}

/// Returns the keys that the episodes of an alert can have.
pub(super) fn keys_of(labels: &Labels) -> RangeInclusive<EpisodeKey> {
    let fingerprint = fingerprint(labels);
    EpisodeKey { fingerprint, started_at_ms: i64::MIN }..=EpisodeKey { fingerprint, started_at_ms: i64::MAX }
}

impl Episode {
    pub fn name(&self) -> &str {
        self.labels.get("alertname")
    }

    /// Returns the latest message that counts as accepted by a recipient of `route`. An address that was added later is told
    /// about the episodes that still fire, and about those that another address has missed, but not about the rest.
    pub(super) fn delivery(&self, route: &Route, recipient: &Recipient) -> Option<Delivery> {
        let shared = self.deliveries.get(&route.destination.id).filter(|_| self.ended_at_ms.is_some());
        self.deliveries.get(&recipient.id).max(shared).copied()
    }

    pub(super) fn record(&mut self, id: u64, delivery: Delivery) {
        let known = self.deliveries.entry(id).or_insert(delivery);
        *known = delivery.max(*known);
    }

    /// The later end wins. A front that missed a resolution counts the next outage as part of the same episode, so a
    /// destination that has heard only the earlier end must hear the later one too.
    fn merge(&mut self, other: &Episode) {
        if self.ended_at_ms < other.ended_at_ms {
            self.deliveries.values_mut().for_each(|delivery| delivery.stage = Stage::Firing);
        }
        for (&id, &Delivery { at_ms, stage }) in &other.deliveries {
            let stage = if other.ended_at_ms < self.ended_at_ms { Stage::Firing } else { stage };
            self.record(id, Delivery { at_ms, stage });
        }
        if (other.ended_at_ms, &other.annotations, &other.queried)
            > (self.ended_at_ms, &self.annotations, &self.queried)
        {
            self.ended_at_ms = other.ended_at_ms;
            self.annotations = other.annotations.clone();
            self.queried.clone_from(&other.queried);
        }
        self.late_since_ms = self.late_since_ms.max(other.late_since_ms);
        if self.is_erased || other.is_erased {
            self.erase();
        }
    }

    fn erase(&mut self) {
        self.labels = self.labels.only(&["alertname"]);
        self.annotations = Labels::default();
        self.queried = None;
        self.is_erased = true;
    }
}

impl Ledger {
    /// Adds what `other` knows, and drops what has expired at `now_ms`.
    pub fn merge(&mut self, other: &Ledger, now_ms: i64) {
        for (key, episode) in &other.episodes {
            self.episodes
                .entry(*key)
                .and_modify(|known| known.merge(episode))
                .or_insert_with(|| episode.clone());
        }
        for (id, health) in &other.health {
            let known = self.health.entry(*id).or_default();
            known.delivered_at_ms = known.delivered_at_ms.max(health.delivered_at_ms);
            known.failure = known.failure.take().max(health.failure.clone());
        }
        self.evicted_until_ms = self.evicted_until_ms.max(other.evicted_until_ms);
        self.expire(now_ms);
    }

    /// Returns whether a destination is owed a message about an alert that fired at `time_ms`, within [`RETENTION_MS`], although
    /// the ledger has never had an episode for it.
    pub fn lacks(&self, labels: &Labels, time_ms: i64, policy: &Policy) -> bool {
        let is_owed = |route: &Route| route.destination.since_ms <= time_ms && policy.selects(route, labels);
        let mut episodes = self.episodes.range(keys_of(labels));
        self.evicted_until_ms < Some(time_ms)
            && episodes.all(|(_, episode)| episode.ended_at_ms.is_some_and(|ended_ms| ended_ms < time_ms))
            && policy.routes.values().any(is_owed)
            && !policy.is_silenced(labels, time_ms)
    }

    /// Ends the episodes with erased text, and keeps only their keys and names. Their destinations can still close them.
    pub fn erase(&mut self, erasures: &Erasures) {
        for (key, episode) in &mut self.episodes {
            erasures.erase_queried(&mut episode.annotations, &mut episode.queried);
            if let Some(erasure) = erasures.of_alert(&episode.labels, key.started_at_ms) {
                episode.ended_at_ms.get_or_insert(erasure.deleted_at_ms.max(key.started_at_ms + 1));
                episode.erase();
            }
        }
    }

    pub(super) fn expire(&mut self, now_ms: i64) {
        let ended = self.episodes.iter().filter_map(|(key, episode)| Some((episode.ended_at_ms?, *key)));
        let mut ended = Vec::from_iter(ended);
        ended.sort_unstable();
        let mut bytes = 0;
        for (newer, (ended_ms, key)) in ended.iter().rev().enumerate() {
            let Episode { labels, annotations, .. } = &self.episodes[key];
            // Only the text counts, so that all fronts drop the same episodes.
            let texts = labels.iter().chain(annotations.iter());
            bytes += texts.map(|(name, value)| name.len() + value.len()).sum::<usize>();
            if *ended_ms < now_ms - RETENTION_MS {
                self.episodes.remove(key);
            } else if newer >= ENDED_MAX || bytes > ENDED_BYTES_MAX {
                self.episodes.remove(key);
                self.evicted_until_ms = self.evicted_until_ms.max(Some(*ended_ms));
            }
        }
        self.health.retain(|_, Health { delivered_at_ms, failure }| {
            let latest_ms = failure.as_ref().map(|(at_ms, _)| *at_ms).max(*delivered_at_ms);
            latest_ms >= Some(now_ms - HEALTH_RETENTION_MS)
        });
    }

    /// Returns the time of the latest message that any recipient of `route` has accepted.
    pub fn delivered_at_ms(&self, route: &Route) -> Option<i64> {
        let ids = route.recipients.iter().map(|recipient| recipient.id).chain([route.destination.id]);
        ids.filter_map(|id| self.health.get(&id)?.delivered_at_ms).max()
    }

    /// Returns why the latest attempt to reach a recipient failed; `None` if it succeeded.
    pub fn failure(&self, recipient: &Recipient) -> Option<&str> {
        let Health { delivered_at_ms, failure } = self.health.get(&recipient.id)?;
        failure.as_ref().filter(|(at_ms, _)| Some(*at_ms) > *delivered_at_ms).map(|(_, cause)| cause.as_str())
    }

    /// Describes the failures of all recipients of `route`; `None` if there is none.
    pub fn failures(&self, route: &Route) -> Option<String> {
        let causes = route.recipients.iter().filter_map(|of| Some(of.describe(self.failure(of)?)));
        Some(Vec::from_iter(causes).join("; ")).filter(|text| !text.is_empty())
    }

    /// Records a successful attempt, which counts as later than every known failure.
    pub fn record_success(&mut self, recipient: &Recipient, now_ms: i64) {
        let health = self.health.entry(recipient.id).or_default();
        let at_ms = health.failure.as_ref().map_or(now_ms, |(failed_ms, _)| now_ms.max(*failed_ms));
        health.delivered_at_ms = health.delivered_at_ms.max(Some(at_ms));
    }

    /// Records a failed attempt, which counts as later than every known delivery. Repeating the same failure changes nothing.
    pub fn record_failure(&mut self, recipient: &Recipient, cause: &str, now_ms: i64) {
        if self.failure(recipient) != Some(cause) {
            let health = self.health.entry(recipient.id).or_default();
            let at_ms = health.delivered_at_ms.map_or(now_ms, |delivered_ms| now_ms.max(delivered_ms + 1));
            health.failure = Some((at_ms, cause.to_owned()));
        }
    }
}
