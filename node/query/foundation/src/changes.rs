//! Finds the event times at which a tenant's rows may differ from those of an earlier read
//! (`docs/design/query-execution.md`).

use std::collections::BTreeMap;
use std::ops::Range;

use oteld_columnar::model::Signal;
use oteld_columnar::model::tombstone::intersection;
use oteld_columnar::scan::{ScanScope, Watermark};
use oteld_env::objects::coalesce;
use serde::{Deserialize, Serialize};

use crate::leaf::Merge;
use crate::{LeafContext, QueryError};

/// A request for the times of the rows that were written since an earlier [`DataVersion`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ChangesRequest {
    pub signal: Signal,
    pub time_unix_nano: Range<u64>,
    /// Empty if there was no earlier read, in which case all times count as changed.
    pub since: Vec<Watermark>,
}

/// The reply to a [`ChangesRequest`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Changes {
    /// Event times in Unix nanoseconds, in any order.
    written: Vec<Range<u64>>,
    pub version: DataVersion,
}

/// The state of a tenant's rows of one signal. A later read sees at least these rows, and, if it demands the
/// `tombstone_revision`, none that are deleted in this state.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DataVersion {
    pub watermarks: Vec<Watermark>,
    /// The number of shards that hide each range. Storage nodes learn of deletions and floors at different times.
    hidden: BTreeMap<HiddenRange, usize>,
    pub tombstone_revision: u64,
}

/// The event times of a tombstone, or those before a retention floor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct HiddenRange {
    /// `None` for a floor.
    tombstone: Option<u64>,
    start_unix_nano: u64,
    end_unix_nano: u64,
}

impl DataVersion {
    /// Estimates the size of the allocations in bytes.
    pub fn heap_bytes(&self) -> usize {
        let shards: usize = self.watermarks.iter().map(|watermark| 64 + 8 * watermark.shards.len()).sum();
        size_of_val(&self.watermarks[..]) + shards + 4 * size_of::<HiddenRange>() * (self.hidden.len() + 4)
    }
}

impl Changes {
    /// Returns the changes of data that is still at `version`.
    pub fn none_since(version: DataVersion) -> Self {
        Changes { written: Vec::new(), version }
    }

    /// Yields the event times, in Unix nanoseconds, at which the rows may differ from those of `earlier`. That must be the
    /// version whose watermarks the request had.
    pub fn since<'a>(&'a self, earlier: &'a DataVersion) -> impl Iterator<Item = Range<u64>> + 'a {
        let now = &self.version.hidden;
        let differing = now
            .keys()
            .chain(earlier.hidden.keys())
            .filter(|range| now.get(range) != earlier.hidden.get(range));
        self.written.iter().cloned().chain(differing.map(|range| range.start_unix_nano..range.end_unix_nano))
    }
}

impl Merge for Changes {
    fn merge(&mut self, other: Self) {
        let DataVersion { watermarks, hidden, tombstone_revision } = other.version;
        self.written.extend(other.written);
        self.version.watermarks.extend(watermarks);
        hidden
            .into_iter()
            .for_each(|(range, shards)| *self.version.hidden.entry(range).or_default() += shards);
        self.version.tombstone_revision = self.version.tombstone_revision.max(tombstone_revision);
    }
}

/// Reads no rows.
pub fn leaf(context: &LeafContext<'_>, request: &ChangesRequest) -> Result<Changes, QueryError> {
    let LeafContext { scan, tenant, shards, .. } = context;
    let ChangesRequest { signal, ref time_unix_nano, ref since } = *request;
    let tombstones = scan.tombstones();
    let mut changes = Changes::default();
    changes.version.watermarks = scan.watermarks(shards);
    changes.version.tombstone_revision = tombstones.version.revision;
    let mut hide = |tombstone, Range { start, end }| {
        let range = HiddenRange { tombstone, start_unix_nano: start, end_unix_nano: end };
        *changes.version.hidden.entry(range).or_default() += shards.len();
    };
    for tombstone in tombstones.of_tenant(&tenant.0, signal) {
        hide(Some(tombstone.id), tombstone.deletion.range_at(tombstones.version.time_unix_nano));
    }

    // Queries of spans also read those that tail sampling has retained.
    for tenant in [tenant.clone()].into_iter().chain((signal == Signal::Traces).then(|| tenant.sampled())) {
        hide(None, 0..scan.retention_floor(signal, &tenant));
        let written =
            scan.written_since(signal, &ScanScope { tenant, ..context.scope(time_unix_nano) }, since);
        changes.written.extend(written.iter().map(|range| intersection(range, time_unix_nano)));
    }
    changes.written = coalesce(changes.written, 0);
    Ok(changes)
}
