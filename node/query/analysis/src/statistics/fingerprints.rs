//! Fingerprints the stored rows of each minute, which is far cheaper than aggregating them.
//!
//! A fingerprint is the wrapping sum of a hash of each stored copy of a row. It is therefore the same on all replicas,
//! adds up over shards and segments, and survives flushes and compactions unless they remove duplicates. The hash
//! covers the identity of the row. Otherwise, a new row with the same time could replace a removed duplicate unnoticed.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use foldhash::HashMap;
use oteld_columnar::ByteCache;
use oteld_columnar::model::Signal;
use oteld_columnar::scan::{
    ColumnBatch, Deduplication, Flow, Predicate, Projection, Scan, ScanError, ScanRequest,
};
use oteld_query_foundation::leaf::Merge;
use oteld_query_foundation::{LeafContext, QueryError};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::super::trace::KIND_PRODUCER;
use super::{Minute, influencing, queue_reach, reach};

/// Memory per minute in a map, in bytes.
const MINUTE_BYTES: usize = 3 * size_of::<(Minute, Fingerprint)>();

/// A request for the fingerprints of the minutes that start in a time range.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FingerprintsRequest {
    pub signal: Signal,
    pub time_unix_nano: Range<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Fingerprint {
    /// Covers the log records of the minute, or the spans that reach into it.
    pub hash: u64,
    /// Whether any row belongs to the minute itself.
    pub has_rows: bool,
    /// Covers only those rows.
    own_hash: u64,
}

impl Merge for Fingerprint {
    fn merge(&mut self, other: Self) {
        self.hash = self.hash.wrapping_add(other.hash);
        self.own_hash = self.own_hash.wrapping_add(other.own_hash);
        self.has_rows |= other.has_rows;
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Fingerprints {
    pub(super) minutes: BTreeMap<Minute, Fingerprint>,
    /// The highest floor of any storage node, in Unix nanoseconds. Earlier minutes have lost some of their rows to retention
    /// or tail sampling, even if other nodes still have theirs.
    pub floor_unix_nano: u64,
}

impl Fingerprints {
    /// Returns whether no row affects the requested minutes.
    pub fn is_empty(&self) -> bool {
        self.minutes.is_empty()
    }

    /// Returns the fingerprint of a requested minute.
    pub(super) fn hash(&self, minute: Minute) -> u64 {
        self.minutes.get(&minute).map_or(0, |of| of.hash)
    }

    /// Returns each minute that has rows, with a fingerprint that other minutes do not affect.
    pub fn of_rows(&self) -> Vec<(Minute, u64)> {
        self.minutes.iter().filter(|(_, of)| of.has_rows).map(|(minute, of)| (*minute, of.own_hash)).collect()
    }
}

impl Merge for Fingerprints {
    fn merge(&mut self, other: Self) {
        other
            .minutes
            .into_iter()
            .for_each(|(minute, more)| self.minutes.entry(minute).or_default().merge(more));
        self.floor_unix_nano = self.floor_unix_nano.max(other.floor_unix_nano);
    }
}

/// The fingerprints of whole segments and memtable buckets, by the hash of their version.
#[derive(Debug)]
pub struct FingerprintCache(ByteCache<u64, Vec<(Minute, Fingerprint)>>);

impl FingerprintCache {
    pub fn new(bytes_max: u64) -> Self {
        FingerprintCache(ByteCache::new(bytes_max))
    }
}

pub fn leaf(
    context: &LeafContext<'_>,
    request: &FingerprintsRequest,
    FingerprintCache(cache): &FingerprintCache,
) -> Result<Fingerprints, QueryError> {
    let FingerprintsRequest { signal, time_unix_nano: time } = request;
    let budget = context.budget;
    let mut all = BTreeMap::<Minute, Fingerprint>::new();
    let scope = context.scope(&influencing(time));
    context.scan.each_source(*signal, &scope, budget, &mut |version, source| {
        let of_source = match cache.get(&version.hash) {
            Some(cached) => cached,
            None => {
                let minutes = Arc::new(scan_source(context, *signal, source)?);
                cache.insert(version.hash, minutes.clone(), size_of_val(&minutes[..]));
                minutes
            }
        };
        let before = all.len();
        for (minute, more) in of_source.iter().filter(|(minute, _)| time.contains(&minute.start_unix_nano()))
        {
            all.entry(*minute).or_default().merge(*more);
        }
        budget.reserve((all.len() - before) * MINUTE_BYTES)
    })?;
    Ok(Fingerprints { minutes: all, floor_unix_nano: context.scan.retention_floor(*signal, &context.tenant) })
}

fn scan_source(
    context: &LeafContext<'_>,
    signal: Signal,
    source: &dyn Scan,
) -> Result<Vec<(Minute, Fingerprint)>, ScanError> {
    let scope = context.scope(&(0..u64::MAX));
    let request = ScanRequest {
        projection: Projection::KEYS,
        deduplication: Deduplication::Off,
        ..ScanRequest::new(signal, &scope, &Predicate::True)
    };
    let mut minutes = HashMap::<Minute, Fingerprint>::default();
    // The producers of one minute reach the same 61 later ones, so their hashes are summed first.
    let mut producers = HashMap::<Minute, u64>::default();
    let mut memory = context.budget.reservation();
    source.scan(&request, context.budget, &mut |batch| {
        let durations = if signal == Signal::Traces { batch.durations()? } else { Vec::new() };
        let kinds = if signal == Signal::Traces { batch.kinds()? } else { Vec::new() };
        let identities = identities(signal, &batch)?;
        for (row, &time) in batch.times()?.iter().enumerate() {
            let duration = durations.get(row).copied();
            let own = Minute::of(time);
            let hash =
                xxh3_64([time, duration.unwrap_or(0), identities[row]].map(u64::to_le_bytes).as_flattened());
            if kinds.get(row) == Some(&KIND_PRODUCER) {
                let sum = producers.entry(own).or_default();
                *sum = sum.wrapping_add(hash);
            }
            let affected = duration.map_or(time..time.saturating_add(1), |nanos| reach(time, nanos));
            // A consumer that has waited beyond its reach receives a message at its end.
            let end = time.saturating_add(duration.unwrap_or(0));
            let last = (end >= affected.end).then(|| reach(end.saturating_sub(Minute::NANOS), Minute::NANOS));
            let ranges = [Some(affected), last].into_iter().flatten();
            for minute in ranges.flat_map(|of| Minute::of(of.start).0..=Minute::of(of.end - 1).0).map(Minute)
            {
                let (has_rows, own_hash) = if minute == own { (true, hash) } else { (false, 0) };
                minutes.entry(minute).or_default().merge(Fingerprint { hash, has_rows, own_hash });
            }
        }
        memory.resize((minutes.len() + producers.len()) * MINUTE_BYTES).map(|()| Flow::Continue)
    })?;
    for (sent, hash) in producers {
        let last = Minute::of(queue_reach(sent.end_unix_nano() - 1).end - 1);
        for minute in (sent.0 + 1..=last.0).map(Minute) {
            minutes.entry(minute).or_default().merge(Fingerprint { hash, ..Fingerprint::default() });
        }
        memory.resize(minutes.len() * MINUTE_BYTES)?;
    }
    Ok(minutes.into_iter().collect())
}

/// Returns a hash of the ids of each span or log record.
fn identities(signal: Signal, batch: &ColumnBatch<'_>) -> Result<Vec<u64>, ScanError> {
    if signal == Signal::Traces {
        let ids = batch.trace_ids()?.into_iter().zip(batch.span_ids()?);
        return Ok(ids.map(|(trace, span)| xxh3_64_with_seed(&trace, u64::from_le_bytes(span))).collect());
    }
    let keys = batch.record_keys()?;
    Ok(keys
        .map(|(request, ordinal)| xxh3_64_with_seed(&request.0.to_le_bytes(), u64::from(ordinal)))
        .collect())
}
