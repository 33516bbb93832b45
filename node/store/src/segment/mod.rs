//! A segment is an immutable file with the rows of one signal and window, sorted by (shard, tenant, key), except
//! that the pages of spans can overlap. `docs/format/segment.md` specifies the format.
//!
//! [`SegmentWriter`] writes sorted rows. [`SegmentFile`] loads the footer and directory; [`Segment`] also
//! loads the series or stream dictionary and reads individual pages. Every section's checksum is verified
//! before use.

pub(crate) mod cache;
mod column_chunks;
mod column_list;
mod columns;
mod definitions;
pub(crate) mod deleted;
mod directory;
pub(crate) mod faults;
mod file;
pub(crate) mod footprint;
pub(crate) mod group_bytes;
mod ids;
mod key;
mod linked_columns;
pub(crate) mod open;
pub(crate) mod location;
mod output;
pub(crate) mod paths;
mod reader;
mod request_filter;
mod row_ends;
mod series_chunk;
mod series_index;
mod series_writer;
pub(crate) mod set;
pub(crate) mod skip_index;
mod interner;
pub(crate) mod staging;
pub(crate) mod trace_id_cache;
pub(crate) mod trash;
mod writer;

use std::collections::BTreeSet;
use std::io;
use std::ops::{Range, RangeInclusive};
use std::path::{Path, PathBuf};

use oteld_columnar::column::FormatError;
use oteld_columnar::column::canonical::RowRef;
use oteld_columnar::format::{IncompatibleFormat, SegmentVersion};
use oteld_columnar::index::{PageSummary, TraceFilter};
use oteld_columnar::model::{LogRow, MetricRow, RequestId, Rows, Shard, Signal, SpanRow, Tenant, Window};
use oteld_columnar::page::version_of_column;
use oteld_types::tombstone::TombstoneVersion;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use column_chunks::PageLayout;
use column_list::{ColumnList, PageColumn};
pub(crate) use columns::StoredColumn;
pub(crate) use directory::FOOTER_LEN;
pub use faults::ObjectFault;
pub use file::SegmentFile;
pub use key::RowKey;
use location::ObjectLost;
pub(crate) use location::TieredSegment;
pub use reader::Segment;
pub(crate) use reader::pages_of_rows;
pub(crate) use series_chunk::SeriesChunk;
pub(crate) use series_index::{BlockCache, SeriesReader};
pub use writer::SegmentWriter;
pub use writer::copy::CopyError;
pub(crate) use writer::copy::CopySource;

/// Maximum number of rows in a page.
pub const PAGE_ROWS_MAX: usize = 4096;
/// Limit on the estimated in-memory size of a page's rows, in bytes. Reaching it starts a new page.
const PAGE_BYTES_MAX: usize = 4 << 20;

/// A materialized row of any signal.
#[derive(Clone, Debug, PartialEq)]
pub enum SegmentRow {
    Metric(MetricRow),
    Log(LogRow),
    Span(SpanRow),
}

impl SegmentRow {
    /// Converts a list of rows of one signal.
    pub(crate) fn all(rows: Rows) -> Vec<Self> {
        match rows {
            Rows::Metrics(rows) => rows.into_iter().map(SegmentRow::Metric).collect(),
            Rows::Logs(rows) => rows.into_iter().map(SegmentRow::Log).collect(),
            Rows::Traces(rows) => rows.into_iter().map(SegmentRow::Span).collect(),
        }
    }
}

impl<'r> From<&'r SegmentRow> for RowRef<'r> {
    fn from(row: &'r SegmentRow) -> Self {
        match row {
            SegmentRow::Metric(row) => row.into(),
            SegmentRow::Log(row) => row.into(),
            SegmentRow::Span(row) => row.into(),
        }
    }
}

impl From<MetricRow> for SegmentRow {
    fn from(row: MetricRow) -> Self {
        SegmentRow::Metric(row)
    }
}

impl From<LogRow> for SegmentRow {
    fn from(row: LogRow) -> Self {
        SegmentRow::Log(row)
    }
}

impl From<SpanRow> for SegmentRow {
    fn from(row: SpanRow) -> Self {
        SegmentRow::Span(row)
    }
}

/// Record of an applied write request, used to deduplicate retries.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AppliedId {
    pub request: RequestId,
    /// xxh3 of the request's body.
    pub digest: u64,
    /// The shards that the request was applied to, sorted.
    pub shards: Vec<Shard>,
}

/// Basic segment metadata, stored in the manifest and available without opening the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentInfo {
    pub signal: Signal,
    pub window: Window,
    pub rows: u64,
    /// File size in bytes.
    pub bytes: u64,
    /// Earliest event time; 0 if there are no rows.
    pub min_time_unix_nano: u64,
    /// Latest event time; 0 if there are no rows.
    pub max_time_unix_nano: u64,
    /// The shards that have rows in the segment, sorted.
    pub shards: Vec<Shard>,
    /// xxh3 of the file up to its footer.
    pub checksum: u64,
}

impl SegmentInfo {
    /// Returns whether the segment may have rows of `shard` within `times`.
    pub(crate) fn overlaps(&self, shard: Shard, times: &RangeInclusive<u64>) -> bool {
        self.min_time_unix_nano <= *times.end()
            && *times.start() <= self.max_time_unix_nano
            && self.shards.binary_search(&shard).is_ok()
    }
}

/// The manifest entry of a segment.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct SegmentMeta {
    /// Segment id, used as the file name. Never reused.
    pub id: u64,
    /// Compaction level: 0 after a flush, incremented by each compaction.
    pub level: u32,
    pub info: SegmentInfo,
    pub summary: SegmentSummary,
    /// When the newest rows of this segment were added to the store. Compaction preserves the value.
    pub added_unix_nano: u64,
    /// The `added_unix_nano` of the last flush or merge of metrics that produced fewer rows than it read; 0 if there was none.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub deduplicated_unix_nano: u64,
    /// Whether this segment or one of its compaction inputs was installed next to other rows of its shards, so that other
    /// segments may have the same rows.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_have_duplicates: bool,
    /// The segment has no row that this version of the tombstones deletes.
    #[serde(default, skip_serializing_if = "TombstoneVersion::is_initial")]
    pub purged: TombstoneVersion,
    /// Location in the object store; `None` if the segment has not been tiered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tiered: Option<TieredSegment>,
}

impl SegmentMeta {
    /// Creates the entry of a file that has not been opened. Its summary is provisional, and must be replaced by
    /// [`SegmentSummary::of`] before the entry is committed.
    pub(crate) fn new(id: u64, level: u32, info: SegmentInfo, added_unix_nano: u64) -> Self {
        let summary =
            SegmentSummary { last_end_unix_nano: info.max_time_unix_nano, ..SegmentSummary::default() };
        let purged = TombstoneVersion::default();
        SegmentMeta {
            id,
            level,
            info,
            summary,
            added_unix_nano,
            deduplicated_unix_nano: 0,
            may_have_duplicates: false,
            purged,
            tiered: None,
        }
    }

    /// Returns the segment's size on local disk in bytes.
    pub(crate) fn local_bytes(&self) -> u64 {
        self.tiered.as_ref().map_or(self.info.bytes, TieredSegment::local_bytes)
    }

    /// Returns whether all replicas share one copy of the segment in the object store.
    pub(crate) fn is_shared(&self) -> bool {
        self.shared_for().is_some()
    }

    /// Returns whether this replica should use the segment's rows for `shard`. A segment shared through the
    /// object store can also contain shards that only other replicas use.
    pub(crate) fn counts_for(&self, shard: Shard) -> bool {
        self.shared_for().is_none_or(|shards| shards.contains(&shard))
    }

    fn shared_for(&self) -> Option<&BTreeSet<Shard>> {
        self.tiered.as_ref()?.shared_for.as_ref()
    }
}

/// Summary statistics of a segment, available without opening its file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SegmentSummary {
    /// For traces, the latest span end time. For metrics and logs, the latest event time.
    pub last_end_unix_nano: u64,
    /// Stored size of each shard's pages in bytes, in the order of [`SegmentInfo::shards`].
    pub shard_bytes: Vec<u64>,
    /// Row count and size per tenant, sorted by tenant; `None` if there are too many tenants.
    pub tenants: Option<Vec<TenantShare>>,
    /// File size with all pages decompressed; 0 if not compressed.
    pub uncompressed_bytes: u64,
    /// The size of the linked columns when they are expanded.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub linked_bytes: u64,
    /// The file offset and the dimensions of the trace filter; `None` if the segment has no spans.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trace_filter: Option<(u64, TraceFilter)>,
}

pub(crate) fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// Row count and stored size of one tenant's data in a segment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TenantShare {
    pub tenant: Tenant,
    pub rows: u64,
    /// Stored size of the tenant's pages in bytes.
    pub bytes: u64,
}

/// Maximum number of tenants listed in a segment summary. Keeps the manifest small: it has one summary per
/// segment and is rewritten on every change.
const SUMMARY_TENANTS_MAX: usize = 16;

impl SegmentSummary {
    pub(crate) fn of(file: &SegmentFile) -> Self {
        SegmentSummary {
            last_end_unix_nano: file.last_end_unix_nano(),
            shard_bytes: file.shard_bytes(),
            tenants: Some(file.tenant_shares()).filter(|tenants| tenants.len() <= SUMMARY_TENANTS_MAX),
            uncompressed_bytes: file.uncompressed_bytes(),
            linked_bytes: linked_bytes(file.pages()),
            trace_filter: file.trace_filter(),
        }
    }
}

/// Rows of one shard and tenant in a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    pub shard: Shard,
    pub tenant: Tenant,
    pub rows: u64,
    /// The pages of this shard and tenant, as a range of indices into [`SegmentFile::pages`].
    pub pages: Range<usize>,
    /// Index range of the group's series or streams in the segment's dictionary.
    pub(crate) entries: Range<usize>,
}

/// The directory entry of a page: its location, checksum and zone map (id and time ranges).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PageInfo {
    /// Index of the page's (shard, tenant) group in [`SegmentFile::groups`].
    pub group: usize,
    /// Number of rows in the segment's earlier pages for the same shard and tenant.
    pub(crate) first_row: u64,
    pub rows: u64,
    /// Stored size of the page in bytes.
    pub bytes: u64,
    /// Minimum and maximum series id, stream id or trace id (big-endian) in the page.
    pub ids: RangeInclusive<u128>,
    /// Earliest and latest event time in the page.
    pub time_unix_nano: RangeInclusive<u64>,
    /// For traces, the latest span end time. For metrics and logs, the latest event time.
    pub last_end_unix_nano: u64,
    layout: PageLayout,
    /// Metadata for reading the page's columns individually.
    columns: ColumnList,
    pub(crate) summary: PageSummary,
}

impl PageInfo {
    /// Returns the first version of segments that can have this page.
    pub fn version(&self) -> SegmentVersion {
        let of_storage = if self.has_linked_columns() || self.is_chunked() {
            SegmentVersion::V2
        } else {
            SegmentVersion::V1
        };
        let of_columns = self.columns.iter().map(|column| version_of_column(column.id));
        of_columns.fold(self.summary.version().max(of_storage), Ord::max)
    }

    /// Returns whether the page's columns are stored apart, each with the same column of other pages.
    pub(crate) fn is_chunked(&self) -> bool {
        matches!(self.layout, PageLayout::Chunked { .. })
    }

    fn has_linked_columns(&self) -> bool {
        self.columns.linked_bytes() > 0
    }

    /// Returns the size of the page in bytes with all columns decompressed.
    pub(crate) fn uncompressed_bytes(&self) -> u64 {
        self.bytes.saturating_add(self.columns.expansion_bytes())
    }
}

/// Returns the size of the linked columns of `pages` when they are expanded.
fn linked_bytes(pages: &[PageInfo]) -> u64 {
    pages.iter().map(|page| page.columns.linked_bytes()).fold(0, u64::saturating_add)
}

/// An error in reading or writing a segment.
#[derive(Debug, Error)]
pub enum SegmentError {
    #[error("cannot {doing} segment {}: {source}", path.display())]
    Io { doing: &'static str, path: PathBuf, source: io::Error },
    #[error("segment {} is corrupt: {source}", path.display())]
    Corrupt { path: PathBuf, source: FormatError },
    #[error("cannot read segment {}: {source}", path.display())]
    Incompatible { path: PathBuf, source: IncompatibleFormat },
}

/// Returns whether `error` indicates a missing or truncated file.
pub(crate) fn is_missing_or_truncated(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::NotFound)
}

impl SegmentError {
    /// Returns whether the error means data loss: the file is missing, truncated or fails a checksum.
    ///
    /// Other I/O errors do not count, as they may be transient. Neither do decoding failures with a valid
    /// checksum, which indicate a software bug that would affect all replicas.
    pub(crate) fn is_loss(&self) -> bool {
        match self {
            SegmentError::Io { source, .. } => is_missing_or_truncated(source),
            SegmentError::Incompatible { .. } => false,
            SegmentError::Corrupt { source, .. } => matches!(
                source,
                FormatError::Checksum { .. }
                    | FormatError::Magic { .. }
                    | FormatError::Truncated { what: "segment" | "directory" }
            ),
        }
    }

    /// For a tiered segment, returns the fault of its object that caused the error. Errors in the local index and
    /// object store outages yield `None`.
    pub(crate) fn object_fault(&self) -> Option<ObjectFault> {
        let in_object = ["page", "column", "definitions", "skip index", "series index", "segment"];
        match self {
            SegmentError::Corrupt { source: FormatError::Checksum { what }, .. } => {
                in_object.contains(what).then_some(ObjectFault::Corrupt)
            }
            SegmentError::Corrupt { .. } | SegmentError::Incompatible { .. } => None,
            SegmentError::Io { source, .. } => Some(source.get_ref()?.downcast_ref::<ObjectLost>()?.0),
        }
    }

    fn io(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| SegmentError::Io { doing, path: path.to_owned(), source }
    }

    pub(crate) fn corrupt(path: &Path) -> impl FnOnce(FormatError) -> Self {
        move |source| SegmentError::Corrupt { path: path.to_owned(), source }
    }
}

#[cfg(test)]
mod tests;
