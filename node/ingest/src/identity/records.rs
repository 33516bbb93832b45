//! The identities of log records.

use std::cell::LazyCell;

use foldhash::{HashMap, HashMapExt};
use oteld_columnar::model::RequestId;
use oteld_columnar::page::{LogKey, Records};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Attempt, Declaration, Identity, MILLISECOND_NANOS, Readings};

/// The memory of a [`Fingerprint`], and of the lists that [`identify`] derives from it.
pub(crate) const FINGERPRINT_BYTES: usize = 96;

/// The unit of Windows' clocks, which can stand still for milliseconds.
const WINDOWS_TICK_NANOS: u64 = 100;

/// The distance between the times that a double can hold. Python's loggers convert their clocks through one.
const DOUBLE_STEP_NANOS: u64 = 256;

/// The indexes of [`Fingerprint::times_unix_nano`].
const EVENT: usize = 0;
const OBSERVED: usize = 1;

/// A log record as its sender sent it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Fingerprint {
    /// Equal for the records of one block.
    pub(crate) block: u64,
    /// A hash of the stream and of all fields.
    pub(crate) hash: u64,
    /// The event time and the observed time; 0 if missing.
    pub(crate) times_unix_nano: [u64; 2],
    /// Whether the sender has declared that equal records are copies. The decoder has then set the key.
    pub(crate) has_uid: bool,
    /// Whether `hash` covers text that redaction has changed, and is not concealed yet.
    pub(crate) has_secret: bool,
}

impl Fingerprint {
    pub(crate) fn effective_time_unix_nano(&self) -> u64 {
        let [event, observed] = self.times_unix_nano;
        if event != 0 { event } else { observed }
    }
}

/// The part of a request that identifies a record.
#[derive(Clone, Copy)]
enum UniquePart {
    /// The record, which has a time of its own. Only records with the same times can collide, so 32 bits of its hash
    /// suffice.
    Record,
    /// The part with this hash.
    Hashed(u64),
}

/// The part of a block on which the ids of its records depend.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Extent {
    /// All of it. The records then share one id, which takes less space.
    Whole,
    /// The records up to the one that is identified, so that the sender can append others.
    Prefix,
}

pub(super) fn identify_records(rows: &mut Records, records: &[Fingerprint], attempt: Attempt) -> Identity {
    let identifies_content =
        attempt.identifies_content && !oteld_env::mutant("records-identified-by-request");
    identify(rows, records, Extent::Whole, Attempt { identifies_content, ..attempt })
}

pub(super) fn identify_entries(rows: &mut Records, entries: &[Fingerprint], attempt: Attempt) -> Identity {
    // Version 0.2.0 identifies most entries by content, so there is no earlier identity to keep.
    match identify(rows, entries, Extent::Prefix, Attempt { identifies_content: true, ..attempt }) {
        Identity::Request => Identity::Content,
        other => other,
    }
}

fn identify(rows: &mut Records, records: &[Fingerprint], extent: Extent, attempt: Attempt) -> Identity {
    assert_eq!(rows.len(), records.len(), "each row has a fingerprint");
    let clocks =
        [EVENT, OBSERVED].map(|of| Readings::of(records.iter().map(|record| record.times_unix_nano[of])));
    let parts = match attempt.declaration {
        Declaration::IdempotencyKey => return Identity::Request,
        Declaration::CompleteTimestamps => {
            records.iter().map(|record| Some(UniquePart::Hashed(record.hash))).collect()
        }
        Declaration::Nothing => unique_parts(records, clocks, extent),
    };

    let is_unique = clocks.iter().any(|clock| clock.has_advanced())
        || parts.iter().any(Option::is_some)
        || records.iter().any(|record| record.has_uid);
    if !is_unique && !oteld_env::mutant("equal-requests-taken-for-retries") {
        let salt = u128::from(attempt.nonce) << 64;
        for (index, key) in Vec::from_iter(rows.log_keys()).into_iter().enumerate() {
            rows.set_log_key(index, LogKey { request: RequestId(key.request.0 ^ salt), ..key });
        }
        return Identity::Attempt { nonce: attempt.nonce };
    }
    if !attempt.identifies_content {
        return Identity::Request;
    }

    // The records of one request are never retries of each other, so those with one hash are numbered.
    let mut counts = HashMap::<u64, u32>::with_capacity(records.len());
    for (index, (record, part)) in records.iter().zip(parts).enumerate() {
        let time = record.effective_time_unix_nano();
        // A record without a time keeps the id of its request, under which replicas remember its arrival time.
        let Some(part) = part.filter(|_| time != 0 && !record.has_uid) else { continue };
        let (hash, request, first_ordinal) = match part {
            UniquePart::Record => (record.hash, RequestId::of_times(time), record.hash as u32),
            UniquePart::Hashed(hash) => (hash, RequestId::of_content(hash, time), 0),
        };
        let count = counts.entry(hash).or_default();
        rows.set_log_key(index, LogKey { request, ordinal: first_ordinal.wrapping_add(*count) });
        *count += 1;
    }
    if counts.is_empty() { Identity::Request } else { Identity::Content }
}

/// Returns, for each record, the smallest part of its block that no sender produces twice. `clocks` have read the whole
/// request.
fn unique_parts(records: &[Fingerprint], clocks: [Readings; 2], extent: Extent) -> Vec<Option<UniquePart>> {
    let mut parts = vec![None; records.len()];
    let mut order = Vec::from_iter(0..records.len());
    order.sort_by_key(|index| records[*index].block);
    for indices in order.chunk_by(|a, b| records[*a].block == records[*b].block) {
        let block = indices.iter().map(|index| &records[*index]);
        let are_fine =
            [EVENT, OBSERVED].map(|of| is_fine(block.clone().map(|record| record.times_unix_nano[of])));
        let prefixes = LazyCell::new(|| prefix_hashes(block));
        for (position, index) in indices.iter().enumerate() {
            let record = &records[*index];
            parts[*index] = match (has_own_time(record, are_fine, clocks), extent) {
                (true, Extent::Whole) => Some(UniquePart::Record),
                // A migration must give a pushed entry the same id, without knowing its batch.
                (true, Extent::Prefix) => Some(UniquePart::Hashed(record.hash)),
                (false, _) => {
                    let last = if extent == Extent::Whole { indices.len() - 1 } else { position };
                    let (hashes, shortest_unique) = &*prefixes;
                    shortest_unique.map(|shortest| UniquePart::Hashed(hashes[last.max(shortest)]))
                }
            };
        }
    }
    parts
}

/// Returns whether a clock gives each record its own time: it has nanoseconds, and no record shares the previous one's.
fn is_fine(times_unix_nano: impl Iterator<Item = u64>) -> bool {
    let mut previous = 0;
    let mut has_nanoseconds = false;
    for time in times_unix_nano.filter(|time| *time != 0) {
        if time == previous {
            return false;
        }
        previous = time;
        has_nanoseconds |= !time.is_multiple_of(WINDOWS_TICK_NANOS) && !is_rounded_millisecond(time);
    }
    has_nanoseconds
}

/// Returns whether a time is a whole millisecond, but for the rounding errors of doubles.
fn is_rounded_millisecond(time_unix_nano: u64) -> bool {
    let fraction = time_unix_nano % MILLISECOND_NANOS;
    time_unix_nano.is_multiple_of(DOUBLE_STEP_NANOS)
        && fraction.min(MILLISECOND_NANOS - fraction) <= DOUBLE_STEP_NANOS
}

/// Returns whether a clock that `are_fine` in the record's block has stamped it.
fn has_own_time(record: &Fingerprint, are_fine: [bool; 2], clocks: [Readings; 2]) -> bool {
    let times = record.times_unix_nano;
    let is_stamped_by = |of: usize| are_fine[of] && !times[of].is_multiple_of(MILLISECOND_NANOS);
    // The digits of a single time do not show the resolution of an application's clock. A separate observed time comes
    // from an SDK or a Collector, which read the precise clock.
    is_stamped_by(EVENT) && clocks[EVENT].has_two_times
        || is_stamped_by(OBSERVED) && times[OBSERVED] != times[EVENT]
}

/// Returns the hash of each prefix of a block, and the index of the first prefix in which a clock has advanced.
fn prefix_hashes<'a>(block: impl Iterator<Item = &'a Fingerprint>) -> (Vec<u64>, Option<usize>) {
    let mut hashes = Vec::new();
    let mut clocks = [Readings::default(); 2];
    let mut shortest_unique = None;
    for record in block {
        clocks[EVENT].read(record.times_unix_nano[EVENT]);
        clocks[OBSERVED].read(record.times_unix_nano[OBSERVED]);
        if clocks.iter().any(|clock| clock.has_advanced()) {
            shortest_unique.get_or_insert(hashes.len());
        }
        hashes.push(xxh3_64_with_seed(&record.hash.to_le_bytes(), hashes.last().copied().unwrap_or(0)));
    }
    (hashes, shortest_unique)
}
