//! Request deduplication: tracks in-flight request parts and caches request id lookups in segments
//! (PROTOCOL, A1 to A3).
//!
//! A part's id belongs to the signal and window of its first row. It is persisted in the WAL, and later in
//! the indexes of that window's segments. Memtables track their ids exactly. Each segment has a probabilistic
//! filter and is read only on a hit, typically when a request is retried after its flush. Stored data would
//! be correct without this module, since identical rows are deduplicated.

use std::collections::{HashMap, HashSet};

use oteld_columnar::model::{AppliedBodies, RequestId, Shard, Signal, Window};
use tokio::sync::watch;

use crate::memtable::PartId;

/// Maximum number of cached request id lookups in segments.
const CACHED_LOOKUPS_MAX: usize = 64 << 10;

/// Whether an append came from a client or from another replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// A client write, sent by a front node. A different body under a known request id is a conflict
    /// (PROTOCOL, A2).
    Client,
    /// A write pulled from another replica, which has already accepted it. It never conflicts: a different
    /// body under a known request id is stored too, and rows are deduplicated by key (PROTOCOL, failure 14).
    Peer,
}

/// The result of checking whether a request part is a duplicate.
#[derive(Debug)]
pub(crate) enum Check {
    /// The request part is not a duplicate. The caller must mark it as in flight before releasing the state
    /// lock.
    New,
    /// The request part is already durable and visible to readers.
    Applied,
    /// A client reused a known request id with a different body.
    Conflict,
    /// An append with the same request id is in flight. Check again once it succeeds or fails.
    Wait(watch::Receiver<bool>),
    /// Segments may contain the request and must be read before checking again.
    Unread(RequestKey),
}

/// The key for looking up a request id in the segments of one signal and time window.
pub(crate) type RequestKey = (Signal, Window, RequestId);

/// Requests known to be absent from all segments. Valid only while the state lock is held.
pub(crate) type AbsentRequests = HashSet<RequestKey>;

/// The ids of in-flight request parts, and a cache of request id lookups in segments.
#[derive(Debug, Default)]
pub(crate) struct RequestIds {
    reserved: HashMap<(Signal, RequestId), Vec<InFlightPart>>,
    /// Cached lookup results, keyed by segment id and request id.
    looked_up: HashMap<(u64, RequestId), AppliedBodies>,
}

/// An in-flight request part. `outcome` becomes true when the part is committed.
#[derive(Debug)]
struct InFlightPart {
    digest: u64,
    shard: Shard,
    outcome: watch::Receiver<bool>,
}

impl RequestIds {
    /// Finds an in-flight append that `part` must wait for and returns a receiver for its outcome. That is an
    /// append of the same request part or, for client writes, of a different body under the same request id.
    pub(crate) fn blocking_append(&self, part: &PartId, origin: Origin) -> Option<watch::Receiver<bool>> {
        let reserved = self.reserved.get(&(part.signal, part.request)).map_or(&[][..], Vec::as_slice);
        let in_the_way = reserved.iter().find(|other| {
            if other.digest == part.digest { other.shard == part.shard } else { origin == Origin::Client }
        });
        in_the_way.map(|other| other.outcome.clone())
    }

    /// Marks a request part as in flight. Call after [`Check::New`].
    pub(crate) fn reserve(&mut self, part: &PartId, outcome: watch::Receiver<bool>) {
        let reserved = self.reserved.entry((part.signal, part.request)).or_default();
        assert!(!reserved.iter().any(|other| other.is(part)), "a part is reserved only once");
        reserved.push(InFlightPart { digest: part.digest, shard: part.shard, outcome });
    }

    /// Releases a request part's reservation, whether or not the part was committed.
    pub(crate) fn release(&mut self, part: &PartId) {
        let key = (part.signal, part.request);
        if let Some(reserved) = self.reserved.get_mut(&key) {
            reserved.retain(|other| !other.is(part));
            if reserved.is_empty() {
                self.reserved.remove(&key);
            }
        }
    }

    /// Returns the cached result of looking up `request` in `segment`, or `None` on a cache miss.
    pub(crate) fn looked_up(&self, segment: u64, request: RequestId) -> Option<&AppliedBodies> {
        self.looked_up.get(&(segment, request))
    }

    /// Caches lookup results, first clearing the cache if it would overflow.
    pub(crate) fn cache_lookups(&mut self, read: HashMap<(u64, RequestId), AppliedBodies>) {
        if self.looked_up.len() + read.len() > CACHED_LOOKUPS_MAX {
            self.looked_up.clear();
        }
        self.looked_up.extend(read);
    }

    /// Clears the lookup cache. Required after dropping shards, which deletes their request ids.
    pub(crate) fn invalidate_lookups(&mut self) {
        self.looked_up.clear();
    }
}

impl InFlightPart {
    fn is(&self, part: &PartId) -> bool {
        (self.digest, self.shard) == (part.digest, part.shard)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(request: u128, digest: u64, shard: u32) -> PartId {
        PartId {
            signal: Signal::Logs,
            window: Window(3),
            request: RequestId(request),
            digest,
            shard: Shard(shard),
        }
    }

    #[test]
    fn only_client_appends_wait_for_conflicting_bodies() {
        let mut ids = RequestIds::default();
        let (_sender, outcome) = watch::channel(false);
        let waits = |ids: &RequestIds, part: PartId, origin| ids.blocking_append(&part, origin).is_some();
        ids.reserve(&part(1, 7, 0), outcome.clone());
        assert!(waits(&ids, part(1, 7, 0), Origin::Peer));
        assert!(!waits(&ids, part(1, 8, 0), Origin::Peer));
        assert!(waits(&ids, part(1, 8, 5), Origin::Client), "another body waits for the outcome");
        assert!(!waits(&ids, part(1, 7, 1), Origin::Client), "another shard of the same body");
        ids.reserve(&part(1, 8, 0), outcome);
        ids.release(&part(1, 7, 0));
        assert!(waits(&ids, part(1, 7, 0), Origin::Client));
        ids.release(&part(1, 8, 0));
        assert!(!waits(&ids, part(1, 7, 0), Origin::Client));
    }
}
