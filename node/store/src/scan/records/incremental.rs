//! Incremental scans, with which a caller keeps data that it derives from rows up to date.

use std::any::Any;
use std::ops::RangeInclusive;
use std::sync::{Arc, Weak};

use oteld_columnar::scan::{BatchVisitor, ScanBudget, ScanCheckpoint, ScanError, ScanRequest, ScanScope};

use super::batches;
use crate::scan::Pin;
use crate::segment::open::OpenSegment;
use crate::segment::set::SegmentSet;

/// Implements [`Scan::scan_since`](oteld_columnar::scan::Scan::scan_since).
pub(crate) fn scan_since(
    pin: &Pin,
    checkpoint: &ScanCheckpoint,
    request: &ScanRequest<'_>,
    budget: &ScanBudget,
    visit: BatchVisitor<'_>,
) -> Result<ScanCheckpoint, ScanError> {
    let ScanRequest { signal, scope, .. } = *request;
    let overlaps = |times: RangeInclusive<u64>| {
        *times.start() < scope.time_unix_nano.end && *times.end() >= scope.time_unix_nano.start
    };

    // Segments are immutable, so each is read once. The new checkpoint omits those that no longer exist.
    let key = |segment: &OpenSegment| (segment.meta.id, segment.meta.info.checksum);
    let mut next = ScanCheckpoint::default();
    let mut new_segments = Vec::new();
    for segment in pin.segments.0.iter().filter(|segment| segment.meta.info.signal == signal) {
        let info = &segment.meta.info;
        let is_read = checkpoint.segments.contains(&key(segment));
        if is_read || overlaps(info.min_time_unix_nano..=info.max_time_unix_nano) {
            next.segments.insert(key(segment));
            new_segments.extend((!is_read).then(|| segment.clone()));
        }
    }

    // Memtable buckets are append-only, so a count marks the prefix already read. A weak reference identifies
    // the bucket without retaining its rows after a flush.
    let mut parts = Vec::new();
    for pinned in pin.buckets.iter().filter(|pinned| pinned.signal == signal) {
        let bucket = Arc::downgrade(&pinned.bucket) as Weak<dyn Any + Send + Sync>;
        let mut read =
            checkpoint.buckets.iter().find(|(other, _)| other.ptr_eq(&bucket)).map_or(0, |of| of.1);
        if read < pinned.len && pinned.bucket.times(&scope.tenant).is_some_and(overlaps) {
            let is_in_scope = |shard, _| scope.shards.contains(&shard);
            parts.extend(pinned.bucket.select(read..pinned.len, &scope.tenant, is_in_scope));
            read = pinned.len;
        }
        next.buckets.push((bucket, read));
    }

    // The checkpoint marks these sources as read, so scan them without time bounds. Otherwise a later call
    // with another range would miss rows.
    let mut unread = pin.clone();
    unread.segments = Arc::new(SegmentSet(new_segments));
    let scope = &ScanScope { time_unix_nano: 0..u64::MAX, ..scope.clone() };
    let mut sources = unread.sources_without_parts(signal, scope, budget);
    sources.buckets.clear();
    sources.parts = parts;
    batches::scan(&sources, &ScanRequest { scope, ..*request }, visit).map(|()| next)
}
