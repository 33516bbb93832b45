//! Checks guarantee P7: reorganizing data does not change query results, and ingestion continues while shards
//! move.
//!
//! Two non-partial reads of the same query that return the same items must have the same digest of labels,
//! times, values and ids, regardless of flushes, compactions, moves or restarts. P1 to P5 check which items
//! are present; fields outside the digest are not checked. While a shard moves, writes of a signal must not
//! stall for more than [`GAP_US`], unless a fault is active or ended within the recovery timeout.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};

use super::words::{ReadRef, seconds};
use super::{CheckContext, Guarantee, Violations};
use crate::history::event::{Outcome, Read, ReadApi, Sample, Write};
use crate::workload::item::Signal;

/// Longest write stall allowed during a shard move when no fault explains it.
pub(crate) const GAP_US: u64 = 5_000_000;

/// Maximum number of read digests kept for comparison. The oldest are evicted first.
const KEPT_MAX: usize = 200_000;

type Key = (Signal, ReadApi, (u32, u32), (u64, u64));

struct ReadDigest {
    /// Hash of which items the read returned and how many times each, excluding their content.
    items: u64,
    digest: u64,
    read: ReadRef,
}

#[derive(Default)]
struct Ingest {
    acknowledged_us: u64,
    /// Time range of the unacknowledged writes since the last acknowledgement.
    in_vain: Option<(u64, u64)>,
}

#[derive(Default)]
pub(crate) struct Moves {
    kept: BTreeMap<Key, ReadDigest>,
    order: VecDeque<Key>,
    ingest: BTreeMap<Signal, Ingest>,
    /// Recent times at which a shard move was observed, in seconds.
    moving: VecDeque<u64>,
    /// Number of reads whose content hash was compared with that of an earlier read of the same items.
    pub(crate) compared: u64,
}

impl Moves {
    pub(crate) fn read(&mut self, read: &Read, scene: &CheckContext, found: &mut Violations) {
        if read.partial || read.strange_count > 0 || read.digest == 0 {
            return;
        }

        // Reads of one scope can return different items while writes continue. Their content is comparable
        // only if the items are the same.
        let mut hasher = DefaultHasher::new();
        (&read.seen, &read.repeated, &read.echoes).hash(&mut hasher);
        let items = hasher.finish();
        let scope = &read.scope;
        let key = (read.signal, read.way, (scope.writers.start, scope.writers.end), (scope.from, scope.to));
        let shown = ReadDigest { items, digest: read.digest, read: ReadRef::of(read) };
        let Some(before) = self.kept.get_mut(&key) else {
            self.kept.insert(key, shown);
            self.order.push_back(key);
            if self.order.len() > KEPT_MAX
                && let Some(oldest) = self.order.pop_front()
            {
                self.kept.remove(&oldest);
            }
            return;
        };

        if before.items == items {
            self.compared += 1;
            if before.digest != read.digest {
                let what = format!(
                    "{} and {} show the same {} of writers {}..{} and sequences {}..{}, with different content",
                    before.read.describe(&scene.start),
                    shown.read.describe(&scene.start),
                    read.signal.name(),
                    scope.writers.start,
                    scope.writers.end,
                    scope.from,
                    scope.to
                );
                found.add(Guarantee::P7, read.completed_us, what, None);
            }
        }
        *before = shown;
    }

    pub(crate) fn sample(&mut self, sample: &Sample) {
        let second = sample.at_us / 1_000_000;
        let moves = sample.shards.values().any(|shard| shard.new.is_some());
        if moves && self.moving.back() != Some(&second) {
            self.moving.push_back(second);
            if self.moving.len() > 10_000 {
                self.moving.pop_front();
            }
        }
    }

    pub(crate) fn write(&mut self, write: &Write, scene: &CheckContext, found: &mut Violations) {
        let ingest = self.ingest.entry(write.signal).or_default();
        let since_us =
            ingest.in_vain.map_or(write.invoked_us, |(since_us, _)| since_us.min(write.invoked_us));
        if write.outcome != Outcome::Acknowledged {
            ingest.in_vain = Some((since_us, write.completed_us));
            return;
        }
        ingest.in_vain = None;
        let from_us = std::mem::replace(&mut ingest.acknowledged_us, write.completed_us);
        if write.completed_us.saturating_sub(since_us) > GAP_US {
            self.gap(write.signal, from_us, write.completed_us, scene, found);
        }
    }

    fn gap(&self, signal: Signal, from_us: u64, to_us: u64, scene: &CheckContext, found: &mut Violations) {
        // Before the first acknowledgement a cluster is starting.
        if from_us == 0 || to_us - from_us <= GAP_US {
            return;
        }
        let seconds_of = from_us / 1_000_000..=to_us / 1_000_000;
        let moving = self.moving.iter().rev().any(|second| seconds_of.contains(second));
        if moving && !scene.faults.any(from_us, to_us, scene.start.recover_us_max) {
            let what = format!(
                "no {} were acknowledged from {} to {}, while shards moved and no fault was active",
                signal.name(),
                seconds(from_us),
                seconds(to_us)
            );
            found.add(Guarantee::P7, to_us, what, None);
        }
    }

    pub(crate) fn finish(self, scene: &CheckContext, found: &mut Violations) {
        for (signal, ingest) in &self.ingest {
            if let Some((since_us, at_us)) = ingest.in_vain
                && at_us.saturating_sub(since_us) > GAP_US
            {
                self.gap(*signal, ingest.acknowledged_us, at_us, scene, found);
            }
        }
    }
}
