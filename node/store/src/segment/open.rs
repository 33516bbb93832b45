//! The open segments of a store. An obsolete segment's file is deleted once no read snapshot uses it.

use std::collections::BTreeSet;
use std::io;
use std::ops::{Deref, Range};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use oteld_columnar::index::text::TextDictionary;
use oteld_columnar::model::{RequestId, Rows, Shard, Signal, Tenant, Window};
use oteld_columnar::page::{OpenPage, PageColumns};
use oteld_env::{Disk, DiskFile, Object, Objects};
use oteld_types::tombstone::{Tombstone, TombstoneVersion, Tombstones, intersection};
use parking_lot::Mutex;
use tokio::sync::watch;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::segment::cache::SegmentCache;
use crate::segment::columns::FileColumns;
use crate::segment::deleted::{DeletionVector, Evaluation};
use crate::segment::directory::Section;
use crate::segment::faults::{ObjectFault, ObjectFaults};
use crate::segment::file::read_section;
use crate::segment::footprint::Footprint;
use crate::segment::group_bytes::GroupBytes;
use crate::segment::linked_columns::LiteralCache;
use crate::segment::location::{Lineage, SegmentLocation};
use crate::segment::request_filter::RequestFilter;
use crate::segment::staging::StagingArea;
use crate::segment::trash::Trash;
use crate::segment::{AppliedId, Segment, SegmentError, SegmentFile, SegmentMeta, SegmentSummary};

/// Watch channel that reports the store's first detected loss of fsynced data (PROTOCOL, LOSS).
pub(crate) type Loss = Arc<watch::Sender<Option<String>>>;

/// Records a data loss unless one is already recorded. Returns true if this is the first.
pub(crate) fn record_loss(loss: &Loss, what: impl FnOnce() -> String) -> bool {
    loss.send_if_modified(|lost| lost.is_none() && lost.replace(what()).is_none())
}

/// State shared by all segments of a store: storage backends, metadata cache and deletion queues.
#[derive(Clone, Debug)]
pub(crate) struct SegmentContext {
    pub disk: Arc<dyn Disk>,
    pub cache: Arc<SegmentCache>,
    pub literals: Arc<LiteralCache>,
    pub trash: Trash,
    pub loss: Loss,
    /// The object store for tiered segments; `None` if not configured.
    pub objects: Option<Arc<dyn Objects>>,
    /// Names of unreferenced objects, to be deleted by the next maintenance pass.
    pub object_trash: Arc<Mutex<BTreeSet<String>>>,
    pub staging: Arc<StagingArea>,
    pub faults: Arc<ObjectFaults>,
}

impl SegmentContext {
    /// Creates the shared segment state, with a metadata cache of `cache_bytes_max` bytes, and a quarter of that for
    /// the literals of linked columns.
    pub(crate) fn new(
        disk: Arc<dyn Disk>,
        cache_bytes_max: usize,
        objects: Option<Arc<dyn Objects>>,
    ) -> Self {
        let (trash, loss, object_trash, staging, faults) = Default::default();
        let cache = Arc::new(SegmentCache::new(cache_bytes_max));
        let literals = Arc::new(LiteralCache::new(cache_bytes_max / 4));
        SegmentContext { disk, cache, literals, trash, loss, objects, object_trash, staging, faults }
    }

    /// Returns the storage location of the segment whose local file is `path`.
    ///
    /// # Panics
    /// If the segment is tiered but no object store is configured, which [`crate::Store::open`] rejects.
    pub(crate) fn location(&self, meta: &SegmentMeta, path: &Path) -> SegmentLocation {
        let disk = self.disk.clone();
        match &meta.tiered {
            None => SegmentLocation::file(disk, path),
            Some(tiered) => {
                let objects = self.objects.clone().expect("a store does not open without its object store");
                SegmentLocation::object(disk, path, objects, tiered.clone())
            }
        }
    }
}

/// Handle to a segment in the manifest or in a pinned snapshot. The page directory and the series or stream
/// dictionary are loaded on demand and cached.
#[derive(Debug)]
pub(crate) struct OpenSegment {
    pub meta: SegmentMeta,
    /// Unique key in the metadata cache. The segment id is unsuitable: local and tiered copies share it.
    cache_key: u64,
    location: SegmentLocation,
    context: SegmentContext,
    obsolete: AtomicBool,
    /// Membership filter of the segment's request ids. Loaded on demand, and again after eviction.
    pub(super) filter: Mutex<Option<Arc<RequestFilter>>>,
    /// True if the request id membership filter has been used since the last filter eviction pass.
    pub(super) is_filter_used: AtomicBool,
    /// Lets readers share loaded metadata even after cache eviction. The lock serializes loading.
    in_use: Mutex<Weak<Segment>>,
    /// A tenant that still had unexpired rows in this segment at the last retention check.
    retained_for: Mutex<Option<Tenant>>,
    /// True once all rows of the segment have expired on every replica.
    has_expired: AtomicBool,
    /// The result of [`OpenSegment::id_digests`].
    id_digests: OnceLock<Box<[u64]>>,
    /// The result of [`OpenSegment::group_bytes`].
    group_bytes: OnceLock<Box<[GroupBytes]>>,
    /// Set by [`OpenSegment::measure`].
    footprint: OnceLock<Footprint>,
    pub evaluation: Mutex<Evaluation>,
    /// Held while tombstones are evaluated, so that concurrent readers share the work.
    pub evaluating: Mutex<()>,
}

/// A segment with its metadata loaded, ready for reading rows. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct LoadedSegment<'a> {
    pub open: &'a OpenSegment,
    segment: Arc<Segment>,
    /// The rows that a merge omits.
    pub deleted: Option<Arc<DeletionVector>>,
}

impl Deref for LoadedSegment<'_> {
    type Target = Segment;

    fn deref(&self) -> &Segment {
        &self.segment
    }
}

impl LoadedSegment<'_> {
    /// Returns the underlying [`Segment`].
    pub(crate) fn segment(&self) -> &Arc<Segment> {
        &self.segment
    }

    /// Decodes all rows of a page, like [`Segment::page`], and records any data loss.
    pub(crate) fn page(&self, index: usize) -> Result<Rows, SegmentError> {
        self.open.check_loss(self.segment.page(index))
    }

    /// Opens a page whose columns are read on demand. `file` must come from [`OpenSegment::file`].
    ///
    /// # Panics
    /// If `index` is out of range.
    pub(crate) fn open_page(
        &self,
        file: &Arc<dyn DiskFile>,
        index: usize,
    ) -> Result<OpenPage<'_>, SegmentError> {
        let columns = FileColumns::new(self.open, &self.segment, file.clone(), index);
        self.segment.page_of(PageColumns::Lazy(Box::new(columns)), index)
    }
}

impl OpenSegment {
    pub(crate) fn new(meta: SegmentMeta, path: PathBuf, context: SegmentContext) -> Self {
        let (obsolete, filter, is_filter_used, in_use, retained_for, has_expired) = Default::default();
        let cache_key = context.cache.new_key();
        let location = context.location(&meta, &path);
        OpenSegment {
            evaluation: Mutex::new(Evaluation::new(meta.purged)),
            evaluating: Mutex::default(),
            meta,
            cache_key,
            location,
            context,
            obsolete,
            filter,
            is_filter_used,
            in_use,
            retained_for,
            has_expired,
            id_digests: OnceLock::new(),
            group_bytes: OnceLock::new(),
            footprint: OnceLock::new(),
        }
    }

    /// Returns another handle of the segment that uses all of its shards, including those of other replicas.
    pub(crate) fn with_all_shards(&self) -> Self {
        let mut meta = self.meta.clone();
        meta.tiered.iter_mut().for_each(|tiered| tiered.shared_for = None);
        let whole = OpenSegment::new(meta, self.path().to_owned(), self.context.clone());
        *whole.evaluation.lock() = self.evaluation.lock().clone();
        whole
    }

    /// Opens a segment that is not in the manifest yet. Errors do not count as data loss. Blocks on I/O.
    pub(crate) fn adopt(
        mut meta: SegmentMeta,
        path: &Path,
        home: SegmentContext,
    ) -> Result<Self, SegmentError> {
        if meta.tiered.is_some() {
            // Only the index is local. Fetch nothing else until a query needs it.
            meta.summary = SegmentSummary::of(&SegmentFile::open_at(&home.location(&meta, path))?);
            return Ok(OpenSegment::new(meta, path.to_owned(), home));
        }
        let file = Arc::new(SegmentFile::open(home.disk.clone(), path)?);
        let segment = Arc::new(Segment::of(file, home.literals.clone())?);
        meta.summary = SegmentSummary::of(&segment);
        let adopted = OpenSegment::new(meta, path.to_owned(), home);
        // The next append will need the request filter.
        *adopted.filter.lock() = Some(Arc::new(RequestFilter::new(&segment.requests()?)));
        adopted.context.cache.insert_segment(adopted.cache_key, &segment);
        Ok(adopted)
    }

    /// Returns the segment's page directory. Blocks on I/O if it is not cached.
    pub(crate) fn directory(&self) -> Result<Arc<SegmentFile>, SegmentError> {
        if let Some(file) = self.context.cache.file(self.cache_key) {
            return Ok(file);
        }
        let file = Arc::new(self.check_loss(SegmentFile::open_at(&self.location))?);
        self.context.cache.insert_file(self.cache_key, &file);
        Ok(file)
    }

    /// Returns the segment with its series or stream dictionary. Blocks on I/O if it is not cached. Concurrent loads
    /// are coalesced.
    pub(crate) fn read(&self) -> Result<LoadedSegment<'_>, SegmentError> {
        let known = || self.context.cache.segment(self.cache_key);
        if let Some(known) = known() {
            return Ok(self.loaded(known));
        }
        let mut in_use = self.in_use.lock();
        // Another reader may still hold the segment after its eviction from the cache.
        if let Some(known) = known().or_else(|| in_use.upgrade()) {
            return Ok(self.loaded(known));
        }
        let segment = Segment::of(self.directory()?, self.context.literals.clone());
        let segment = Arc::new(self.check_loss(segment)?);
        *in_use = Arc::downgrade(&segment);
        self.context.cache.insert_segment(self.cache_key, &segment);
        Ok(self.loaded(segment))
    }

    /// Pairs this handle with its already loaded metadata.
    pub(crate) fn loaded(&self, segment: Arc<Segment>) -> LoadedSegment<'_> {
        LoadedSegment { open: self, segment, deleted: None }
    }

    /// Returns the latest span end time; for metrics and logs, the latest time.
    pub(crate) fn last_end_unix_nano(&self) -> u64 {
        self.meta.summary.last_end_unix_nano
    }

    /// Returns the stored size of each shard's rows in bytes.
    pub(crate) fn shard_bytes(&self) -> impl Iterator<Item = (Shard, u64)> {
        let bytes = self.meta.summary.shard_bytes.iter().copied();
        self.meta.info.shards.iter().copied().zip(bytes)
    }

    /// Returns the size of each shard and tenant. If the segment has several tenants, the first call may block on I/O.
    pub(crate) fn group_bytes(&self) -> Result<&[GroupBytes], SegmentError> {
        if let Some(known) = self.group_bytes.get() {
            return Ok(known);
        }
        let groups = match self.meta.summary.tenants.as_deref() {
            Some([only]) => GroupBytes::of_only_tenant(&self.meta, &only.tenant),
            _ => GroupBytes::of(&*self.directory()?),
        };
        Ok(self.group_bytes.get_or_init(|| groups))
    }

    /// Determines the segment's [footprint](Footprint::of), unless it is known. Blocks on I/O.
    pub(crate) fn measure(&self, unit_bytes: u64) -> Result<(), SegmentError> {
        if self.footprint.get().is_none() {
            let footprint = self.check_loss(Footprint::of(self.read()?.segment(), unit_bytes))?;
            self.footprint.get_or_init(|| footprint);
        }
        Ok(())
    }

    /// Returns the result of [`OpenSegment::measure`]; `None` if that has not been called.
    pub(crate) fn footprint(&self) -> Option<&Footprint> {
        self.footprint.get()
    }

    /// Returns the segment's tenants, sorted. May block on I/O if the manifest does not list them.
    pub(crate) fn tenants(&self) -> Result<Vec<Tenant>, SegmentError> {
        let known = self.meta.summary.tenants.clone();
        let shares = known.map_or_else(|| Ok(self.directory()?.tenant_shares()), Ok)?;
        Ok(shares.into_iter().map(|share| share.tenant).collect())
    }

    /// Returns false if the manifest shows that the segment has no rows of `tenant`.
    pub(crate) fn may_have_tenant(&self, tenant: &Tenant) -> bool {
        let shares = self.meta.summary.tenants.as_ref();
        shares.is_none_or(|shares| shares.iter().any(|share| share.tenant == *tenant))
    }

    /// Yields the tombstones added since `earlier` that may delete rows of this segment, each with a tenant and the event times
    /// to search.
    pub(crate) fn tombstones_since<'a>(
        &'a self,
        tombstones: &'a Tombstones,
        earlier: TombstoneVersion,
    ) -> impl Iterator<Item = (&'a Tombstone, Tenant, Range<u64>)> {
        let info = &self.meta.info;
        let times = info.min_time_unix_nano..info.max_time_unix_nano.saturating_add(1);
        let added = tombstones.added_since(earlier, info.signal, times).flat_map(|(tombstone, within)| {
            let scopes = tombstones.scopes_of(tombstone).into_iter();
            scopes
                .map(move |(tenant, range)| (tombstone, Tenant::new(&tenant), intersection(&range, &within)))
        });
        added.filter(|(_, tenant, range)| !range.is_empty() && self.may_have_tenant(tenant))
    }

    /// Yields the tombstones whose rows this segment may still have, by ascending id and possibly repeated.
    pub(crate) fn pending_tombstones<'a>(
        &'a self,
        tombstones: &'a Tombstones,
    ) -> impl Iterator<Item = &'a Tombstone> {
        let purged = self.evaluation.lock().purged;
        self.tombstones_since(tombstones, purged).map(|(tombstone, ..)| tombstone)
    }

    /// Returns the least id of a deletion request that has or may have rows in this segment.
    pub(crate) fn first_request(&self, tombstones: &Tombstones) -> Option<u64> {
        let Evaluation { evaluated, rows, .. } = self.evaluation.lock().clone();
        let unchecked = self.tombstones_since(tombstones, evaluated).map(|(tombstone, ..)| tombstone);
        let unchecked = unchecked.filter(|tombstone| tombstone.deletion.is_request());
        unchecked.map(|tombstone| tombstone.id).chain(rows.first_request).min()
    }

    /// Returns whether the segment is known to have no deleted rows.
    pub(crate) fn is_purged(&self, tombstones: &Tombstones) -> bool {
        self.pending_tombstones(tombstones).next().is_none()
    }

    /// Returns whether the segment is a purged copy that [outlives its tenants](Lineage::outlives_tenants).
    pub(crate) fn outlives_tenants(&self) -> bool {
        self.object().is_some_and(|object| Lineage::of(&object.name).outlives_tenants)
    }

    /// Returns whether any tenant of the segment `is_live`. May block on I/O.
    pub(crate) fn has_live_tenant(&self, is_live: impl Fn(&Tenant) -> bool) -> Result<bool, SegmentError> {
        let mut kept_for = self.retained_for.lock();
        if !kept_for.as_ref().is_some_and(&is_live) {
            *kept_for = self.tenants()?.into_iter().find(is_live);
        }
        Ok(kept_for.is_some())
    }

    /// Opens the segment file, like [`SegmentFile::file`], and records any data loss.
    pub(crate) fn file(&self) -> Result<Arc<dyn DiskFile>, SegmentError> {
        self.check_loss(self.location.open().map_err(SegmentError::io("open", self.path()))).map(Arc::from)
    }

    /// Reads a section of the file and verifies its checksum.
    pub(super) fn read_section(
        &self,
        file: &dyn DiskFile,
        offset: u64,
        section: Section,
        what: &'static str,
    ) -> Result<Vec<u8>, SegmentError> {
        self.check_loss(read_section(file, self.path(), offset, section, what))
    }

    /// Reads the applied requests, like [`SegmentFile::ids`], and records any data loss.
    pub(crate) fn ids(&self) -> Result<Vec<AppliedId>, SegmentError> {
        self.check_loss(self.directory()?.ids())
    }

    /// Returns the wrapping sum of the hashes of each shard's request ids, in the order of `info.shards`. Sums over
    /// the segments of a window do not depend on flushes and compactions. Blocks on I/O at the first call.
    pub(crate) fn id_digests(&self) -> Result<&[u64], SegmentError> {
        if let Some(digests) = self.id_digests.get() {
            return Ok(digests);
        }
        let shards = &self.meta.info.shards;
        let mut digests = vec![0_u64; shards.len()];
        for id in self.ids()? {
            let hash = xxh3_64_with_seed(&id.request.0.to_le_bytes(), id.digest);
            for index in id.shards.iter().filter_map(|shard| shards.binary_search(shard).ok()) {
                let of_part = xxh3_64_with_seed(&hash.to_le_bytes(), shards[index].0.into());
                digests[index] = digests[index].wrapping_add(of_part);
            }
        }
        Ok(self.id_digests.get_or_init(|| digests.into()))
    }

    /// Returns the segment's deduplication records for `requests`. Blocks on I/O.
    pub(crate) fn ids_of(&self, requests: &BTreeSet<RequestId>) -> Result<Vec<AppliedId>, SegmentError> {
        self.check_loss(self.directory()?.ids_of(|request| requests.contains(&request)))
    }

    /// Returns whether the segment may contain `request`; `None` if [`OpenSegment::filter`] is not loaded.
    pub(crate) fn may_have(&self, request: RequestId) -> Option<bool> {
        self.is_filter_used.store(true, Ordering::Relaxed);
        self.filter.lock().as_ref().map(|filter| filter.may_have(request))
    }

    /// Returns the membership filter of the segment's request ids. Blocks on I/O if it is not loaded.
    pub(crate) fn filter(&self) -> Result<Arc<RequestFilter>, SegmentError> {
        if let Some(filter) = self.filter.lock().clone() {
            return Ok(filter);
        }
        let filter = Arc::new(RequestFilter::new(&self.check_loss(self.directory()?.requests())?));
        *self.filter.lock() = Some(filter.clone());
        Ok(filter)
    }

    /// Returns the first `limit` of these sorted [hashes](oteld_columnar::index::trace_id_hash) that the trace filter does not
    /// rule out. Blocks on local I/O.
    pub(crate) fn possible_traces(&self, hashes: &[u64], limit: usize) -> Result<Vec<u64>, SegmentError> {
        let Some((offset, filter)) = self.meta.summary.trace_filter else {
            return Ok(hashes.iter().copied().take(limit).collect());
        };
        let test = || {
            let file = self.location.open().map_err(SegmentError::io("open", self.path()))?;
            let mut possible = Vec::new();
            for hashes in hashes.chunk_by(|a, b| filter.block_of(*a) == filter.block_of(*b)) {
                let Range { start, end } = filter.block_of(hashes[0]);
                let mut block = vec![0; (end - start) as usize];
                file.read_exact_at(offset + start, &mut block)
                    .map_err(SegmentError::io("read", self.path()))?;
                let found = filter.possible(&block, hashes).map_err(SegmentError::corrupt(self.path()))?;
                possible.extend(found.take(limit - possible.len()));
                if possible.len() == limit {
                    break;
                }
            }
            Ok(possible)
        };
        self.check_loss(test())
    }

    /// Verifies the file checksum, like [`SegmentFile::verify`], and records any data loss.
    pub(crate) fn verify(&self) -> Result<(), SegmentError> {
        self.check_loss(self.directory()?.verify())
    }

    /// Writes the segment index to `path`; see [`SegmentFile::write_index`].
    pub(crate) fn write_index(&self, path: &Path) -> io::Result<u64> {
        self.directory().map_err(io::Error::other)?.write_index(&*self.context.disk, path)
    }

    /// Reads raw bytes, like [`SegmentFile::read_file`], and records any data loss.
    pub(crate) fn read_file(&self, offset: u64, len: u64) -> Result<Vec<u8>, SegmentError> {
        self.check_loss(self.directory()?.read_file(offset, len))
    }

    /// Reads up to `len` bytes of the segment's local file. Returns an empty vector at the end of the file.
    pub(crate) fn read_local(&self, offset: u64, len: u64) -> io::Result<Vec<u8>> {
        let file = self.context.disk.open(self.path(), false)?;
        let mut bytes = vec![0; file.len()?.saturating_sub(offset).min(len) as usize];
        file.read_exact_at(offset, &mut bytes)?;
        Ok(bytes)
    }

    /// Returns `read` unchanged, recording any data loss that it reveals. Corruption of a live local file
    /// takes the whole replica out of service. A missing or corrupt object in the object store marks only
    /// this segment as lost, which keeps the replica's other segments usable.
    pub(crate) fn check_loss<T>(&self, read: Result<T, SegmentError>) -> Result<T, SegmentError> {
        if let Err(error) = &read
            && !self.obsolete.load(Ordering::Acquire)
        {
            if let Some((object, fault)) = self.object().zip(error.object_fault()) {
                self.context.faults.set(&object.name, Some(fault));
            } else if error.is_loss() {
                record_loss(&self.context.loss, || error.to_string());
            }
        }
        read
    }

    /// Marks the segment as removed from the manifest. Its file is deleted after the last reference drops.
    pub(crate) fn retire(&self) {
        self.obsolete.store(true, Ordering::Release);
    }

    /// Marks the segment as expired on all replicas, which allows deleting its shared object store copy.
    pub(crate) fn expire(&self) {
        self.has_expired.store(true, Ordering::Release);
    }

    pub(crate) fn key(&self) -> (Signal, Window) {
        (self.meta.info.signal, self.meta.info.window)
    }

    /// Returns the path of the segment's local file.
    pub(crate) fn path(&self) -> &Path {
        self.location.path()
    }

    /// Starts fetching byte ranges if the segment is tiered.
    pub(crate) fn prefetch(&self, ranges: &[Range<u64>]) {
        self.location.prefetch(ranges);
    }

    /// Returns whether the series or stream dictionary is cached.
    pub(crate) fn has_dictionary(&self) -> bool {
        self.context.cache.segment(self.cache_key).is_some()
    }

    /// Returns the dictionary of the text index if it is cached.
    pub(super) fn cached_text_dictionary(&self) -> Option<Arc<TextDictionary>> {
        self.context.cache.text_dictionary(self.cache_key)
    }

    pub(super) fn cache_text_dictionary(&self, dictionary: &Arc<TextDictionary>) {
        self.context.cache.insert_text_dictionary(self.cache_key, dictionary);
    }

    /// Returns the object that holds the segment's rows; `None` if the segment is local.
    pub(crate) fn object(&self) -> Option<&Object> {
        self.meta.tiered.as_ref().map(|tiered| &tiered.object)
    }

    /// Returns the known fault of the segment's object.
    pub(crate) fn fault(&self) -> Option<ObjectFault> {
        self.context.faults.get(&self.object()?.name)
    }

    /// Names the object or the local file that holds the segment's rows, for error messages.
    pub(crate) fn source_name(&self) -> String {
        match self.object() {
            Some(object) => format!("object {}", object.name),
            None => format!("segment {}", self.path().display()),
        }
    }

    /// Returns whether the segment's rows are in the object store.
    pub(crate) fn is_tiered(&self) -> bool {
        self.meta.tiered.is_some()
    }
}

impl Drop for OpenSegment {
    fn drop(&mut self) {
        self.context.cache.invalidate(self.cache_key);
        if self.obsolete.load(Ordering::Acquire) {
            self.context.trash.lock().insert(self.path().to_owned());
            let is_needed = self.meta.is_shared() && !self.has_expired.load(Ordering::Acquire);
            let tiered = self.meta.tiered.take().filter(|_| !is_needed);
            tiered.map(|tiered| self.context.object_trash.lock().insert(tiered.object.name));
        }
    }
}
