//! Expands the [linked columns](oteld_columnar::column::linked) of a segment, and caches the literals that they copy.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use oteld_columnar::ByteCache;
use oteld_columnar::column::linked::{ColumnAddress, LinkedColumn};
use oteld_columnar::column::{Column, FormatError};
use oteld_env::{DiskFile, cancellation_point};

use super::{PageInfo, SegmentError, SegmentFile, StoredColumn};

/// The literals of a segment that its columns may copy from, in bytes. Reading one column decompresses that much at worst.
pub(super) const HISTORY_BYTES_MAX: usize = 32 << 20;

/// The decompressed literals of recently used sources, for all segments of a store.
#[derive(Debug)]
pub(crate) struct LiteralCache {
    /// By the key of the segment's [`LinkedColumns`].
    literals: ByteCache<(u64, ColumnAddress), Vec<u8>>,
    next_key: AtomicU64,
}

impl LiteralCache {
    /// Scans are fastest if `bytes_max` is well above [`HISTORY_BYTES_MAX`]: they read about one segment at a time.
    pub(super) fn new(bytes_max: usize) -> Self {
        LiteralCache { literals: ByteCache::new(bytes_max as u64), next_key: AtomicU64::new(0) }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.literals.bytes()
    }
}

/// The reader of one segment's linked columns. Dropping it removes its entries from the cache.
#[derive(Debug)]
pub(super) struct LinkedColumns {
    segment: Arc<SegmentFile>,
    cache: Arc<LiteralCache>,
    key: u64,
}

enum Literals<'a> {
    Own(&'a [u8]),
    Cached(Arc<Vec<u8>>),
}

impl AsRef<[u8]> for Literals<'_> {
    fn as_ref(&self) -> &[u8] {
        match self {
            Literals::Own(bytes) => bytes,
            Literals::Cached(bytes) => bytes,
        }
    }
}

/// Why a column cannot be expanded.
enum ExpansionError {
    Format(FormatError),
    Source(SegmentError),
}

impl From<FormatError> for ExpansionError {
    fn from(error: FormatError) -> Self {
        ExpansionError::Format(error)
    }
}

impl LinkedColumns {
    pub(super) fn new(segment: Arc<SegmentFile>, cache: Arc<LiteralCache>) -> Self {
        let key = cache.next_key.fetch_add(1, Ordering::Relaxed);
        LinkedColumns { segment, cache, key }
    }

    /// Rebuilds the `len` bytes of the column at `address` from its decompressed stored form. `file` must be the segment's.
    /// Blocks on I/O.
    pub(super) fn expand(
        &self,
        file: &dyn DiskFile,
        address: ColumnAddress,
        linked: &[u8],
        len: u64,
    ) -> Result<Vec<u8>, SegmentError> {
        let expand = || {
            let linked = LinkedColumn::parse(linked)?;
            if self.segment.location.is_tiered() {
                let others = linked.sources().filter(|source| *source != address);
                self.segment.location.prefetch(&self.uncached_ranges(address, others)?);
            }
            linked.expand(len, |source| {
                if source == address {
                    Ok(Literals::Own(linked.literals()))
                } else {
                    self.literals(file, address, source).map(Literals::Cached)
                }
            })
        };
        expand().map_err(|error| match error {
            ExpansionError::Format(error) => SegmentError::corrupt(self.segment.path())(error),
            ExpansionError::Source(error) => error,
        })
    }

    fn uncached_ranges(
        &self,
        target: ColumnAddress,
        sources: impl Iterator<Item = ColumnAddress>,
    ) -> Result<Vec<Range<u64>>, FormatError> {
        let uncached = sources.filter(|source| self.cache.literals.get(&(self.key, *source)).is_none());
        uncached.map(|source| Ok(self.locate(target, source)?.range())).collect()
    }

    fn literals(
        &self,
        file: &dyn DiskFile,
        target: ColumnAddress,
        source: ColumnAddress,
    ) -> Result<Arc<Vec<u8>>, ExpansionError> {
        let column = self.locate(target, source)?;
        if let Some(cached) = self.cache.literals.get(&(self.key, source)) {
            return Ok(cached);
        }
        cancellation_point();
        let stored = column.read_stored(self.segment.path(), file).map_err(ExpansionError::Source)?;
        let literals = Arc::new(LinkedColumn::parse(&stored)?.literals().to_vec());
        self.cache.literals.insert((self.key, source), literals.clone(), literals.len());
        Ok(literals)
    }

    /// Finds a source of the column at `target`. It must be a linked column of the same tenant.
    fn locate(&self, target: ColumnAddress, source: ColumnAddress) -> Result<StoredColumn, FormatError> {
        let pages = self.segment.pages();
        let tenant_of = |page: &PageInfo| &self.segment.groups()[page.group].tenant;
        let tenant = tenant_of(&pages[target.page as usize]);
        let page = pages.get(source.page as usize).filter(|page| tenant_of(page) == tenant);
        let column = page.and_then(|page| page.column(Column::first(source.column)));
        column
            .filter(StoredColumn::is_linked)
            .ok_or(FormatError::Invalid { what: "source of a linked column" })
    }
}

impl Drop for LinkedColumns {
    fn drop(&mut self) {
        for (page, info) in (0..).zip(self.segment.pages()).filter(|(_, info)| info.has_linked_columns()) {
            for column in info.columns.iter() {
                self.cache.literals.remove(&(self.key, ColumnAddress { page, column: column.id }));
            }
        }
    }
}
