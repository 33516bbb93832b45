//! A fetcher tails one peer's WAL: it lists the entries, fetches the missing ones, appends them locally and
//! advances the replication cursor (PROTOCOL, T1).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use oteld_columnar::batch::Batch;
use oteld_columnar::model::{RequestId, Shard, Signal, Window};
use oteld_columnar::scan::ScanMetadata;
use oteld_env::{Tasks, bound};
use oteld_rpc::node::node_client::NodeClient;
use oteld_rpc::node::refusal::Reason;
use oteld_rpc::node::{
    Compressed, Envelope, FetchReply, FetchRequest, LogPosition as WirePosition, Refusal, ShardSince,
    TailEntries, TailEntry as WireEntry, TailInstall as WireInstall, TailReply, TailRequest,
};
use oteld_store::{InstallOrigin, Source, Store, StoreError, TailEntry, TailInstall, TailPage, UploadId};
use oteld_types::tombstone::Tombstones;
use oteld_types::{LogPosition, LogPrefix, ReplicaId};
use prost::Message;
use thiserror::Error;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;
use tracing::debug;

use crate::cluster_view::ClusterView;
use crate::peers::compression::{compress, decompress};
use crate::peers::envelope::{envelope, needed_configs, replica_bytes, replica_of, shard_epochs};
use crate::peers::ids::{upload_id_from_wire, upload_id_to_wire};
use crate::peers::positions::{from_wire, position_from_wire, to_wire};
use crate::storage::fence::Fence;
use crate::storage::replication::deleted::{requests_covering, without_deleted};
use crate::storage::replication::pacing::Pacer;

/// Maximum WAL entries listed per `Tail` request.
const ENTRIES_MAX: u32 = 4096;

/// Maximum WAL entries per `Fetch` request.
const FETCH_MAX: usize = 256;

/// Maximum fetched batches being appended to the WAL concurrently.
const APPENDS_MAX: usize = 64;

/// Long-poll timeout: how long a peer may hold a `Tail` request while waiting for new entries.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(5);

/// How long to wait for rows that the peer installed, and so cannot serve from its WAL, to arrive from their origin.
/// After this, a snapshot catch-up starts.
const ORIGIN_WAIT: Duration = Duration::from_secs(1);

/// Interval between checks whether an expected upload has begun.
const UPLOAD_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Result of one replication round with a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// This store has caught up with the peer's WAL.
    CaughtUp,
    /// The peer has more entries, but this store had all that were listed so far.
    MoreToList,
    /// This store lacked rows, and the peer has more entries.
    More,
}

/// Errors of a replication round. All are retried.
#[derive(Debug, Error)]
pub enum FetchError {
    #[error("request to the peer failed: {0}")]
    Rpc(#[from] tonic::Status),
    #[error("the peer rejected the request: {}", .0.message)]
    Refused(Refusal),
    #[error("cannot replicate data from the peer: {0}")]
    Append(String),
    #[error("malformed response from the peer: {0}")]
    Malformed(String),
    #[error("the configuration of shard {shard} is not persisted on this node yet")]
    NoConfig { shard: u32 },
    #[error("the peer is not a replica of shard {shard} according to the local shard map")]
    NotHeld { shard: u32 },
    #[error("the peer did not return {parts} of the requested WAL entries")]
    MissingParts { parts: usize },
    #[error("cannot catch up from the peer's WAL: it omits rows that the peer installed as segments")]
    Installed,
}

/// Replicates from one peer the shards that this store has in common with it.
pub struct Fetcher<'a> {
    pub tasks: &'a Tasks,
    pub store: &'a Store,
    pub fence: &'a Fence,
    pub view: &'a ClusterView,
    pub peer: ReplicaId,
    /// The shards to replicate, each with the epoch at which this store became its replica.
    pub shards: BTreeMap<Shard, u64>,
    pub client: NodeClient<Channel>,
    /// Incremented whenever a replication cursor advances, to wake waiting queries.
    pub changes: &'a watch::Sender<u64>,
    /// Shards whose configuration the peer lacks. Later requests include the configuration, not just the
    /// epoch.
    pub carried: BTreeSet<Shard>,
    pub pacer: &'a Pacer,
    /// Whether this store is in sync with the peer. If so, the peer may hold a request until it has new entries, and
    /// missing parts get time to arrive from their fronts. A lagging store waits for neither.
    pub is_in_sync: bool,
}

/// Returns the position in `peer`'s WAL up to which all of `shards` are replicated.
pub fn cursor(store: &Store, peer: ReplicaId, shards: &BTreeMap<Shard, u64>) -> LogPrefix {
    let cursors = shards.iter().map(|(shard, since)| store.cursor(peer, *shard, *since));
    cursors.min_by_key(LogPrefix::position).unwrap_or_default()
}

impl Fetcher<'_> {
    pub fn cursor(&self) -> LogPrefix {
        cursor(self.store, self.peer, &self.shards)
    }

    /// Runs one replication round: lists the peer's next WAL entries and durably stores those missing
    /// locally.
    pub async fn step(&mut self) -> Result<Progress, FetchError> {
        // List ids before fetching bodies: most parts have already arrived directly from a front.
        let after = self.cursor();
        let reply = self.page(after).await?;
        let listed = reply.entries.as_ref().map_or(Ok(Vec::new()), entries_from_wire)?;
        let lacking = self.missing_parts(listed, after).await?;
        if !lacking.is_empty() {
            debug!(peer = %self.peer, parts = lacking.len(), "fetching missing parts");
        }

        let covered = reply.covered.map(from_wire).unwrap_or(after);
        if !lacking.is_empty() && oteld_env::mutant("cursor-before-pull") {
            self.advance(covered).await?;
        }
        let mut came = BTreeSet::new();
        for entries in lacking.chunks(bound("fetched parts", FETCH_MAX)) {
            self.fetch(entries, &mut came).await?;
        }

        // Check against the received parts, not the store: parts below the retention floor are not stored,
        // yet not missing.
        let parts = lacking
            .iter()
            .filter(|entry| !came.contains(&(entry.request, entry.digest, entry.shard)))
            .count();
        if parts > 0 {
            return Err(FetchError::MissingParts { parts });
        }

        // Rows that the peer installed as segments have no WAL entries. The cursor may pass an install
        // only once this replica has those rows too.
        let installs = reply.installs.iter().map(install_from_wire).collect::<Option<Vec<_>>>();
        let installs = installs
            .ok_or_else(|| FetchError::Malformed("invalid snapshot record in the tail response".into()))?;
        for install in &installs {
            self.wait_for_install(install).await?;
        }

        // All data up to `covered` is now durable locally (PROTOCOL, T1).
        if !after.covers(&covered) {
            self.advance(covered).await?;
        }
        Ok(match (reply.has_more, lacking.is_empty()) {
            (false, _) => Progress::CaughtUp,
            (true, true) => Progress::MoreToList,
            (true, false) => Progress::More,
        })
    }

    /// Returns those of the entries listed after `cursor` that must be fetched. Unless someone waits for them, it first
    /// waits for as long as parts keep arriving from their fronts.
    async fn missing_parts(
        &self,
        listed: Vec<TailEntry>,
        cursor: LogPrefix,
    ) -> Result<Vec<TailEntry>, FetchError> {
        let failed = |error: StoreError| FetchError::Append(error.to_string());
        let mut lacking = self.store.missing_parts(&listed).await.map_err(failed)?;
        let mut may_wait = self.is_in_sync;
        while may_wait && !lacking.is_empty() {
            let has_waited = self.pacer.pause(self.peer, cursor.position(), self.pacer.interval / 4).await;
            let still_lacking = self.store.missing_parts(&lacking).await.map_err(failed)?;
            may_wait = has_waited && still_lacking.len() <= lacking.len() / 2;
            lacking = still_lacking;
        }
        Ok(lacking)
    }

    /// Waits until this store has the rows that the peer installed. All earlier entries must be durable here.
    async fn wait_for_install(&self, install: &TailInstall) -> Result<(), FetchError> {
        // Read barriers and other installs may need only the entries before this one.
        if !self.cursor().covers(&install.before) {
            self.advance(install.before).await?;
        }
        let is_held = match &install.origin {
            InstallOrigin::Snapshot(source) => self.wait_for_source(source).await,
            InstallOrigin::Upload(id) => {
                self.wait_for_upload(id).await.map_err(|error| FetchError::Append(error.to_string()))?
            }
        };
        if is_held { Ok(()) } else { Err(FetchError::Installed) }
    }

    /// Returns whether this store has, or soon gets, everything that a third replica had when the peer copied it.
    async fn wait_for_source(&self, Source { replica, held, shards }: &Source) -> bool {
        let mut own = self.shards.clone();
        own.retain(|shard, _| shards.contains_key(shard));
        // A replica that left a shard and rejoined no longer holds the same rows.
        let is_held = || {
            self.store.holds_log(*replica, held, &own) && self.fence.are_latest_memberships(*replica, shards)
        };
        let is_tailed = || self.fence.memberships(*replica, &shards.keys().copied().collect()) == *shards;

        self.pacer.want(*replica, held.position());
        let mut changes = self.changes.subscribe();
        let _ = timeout(ORIGIN_WAIT, changes.wait_for(|_| is_held() || !is_tailed())).await;
        is_held()
    }

    /// Returns whether this store has, or soon gets, an upload. The wait lasts for as long as the upload is in flight.
    async fn wait_for_upload(&self, id: &UploadId) -> Result<bool, StoreError> {
        let deadline = Instant::now() + ORIGIN_WAIT;
        while !self.store.has_upload(id).await? {
            if Instant::now() >= deadline {
                return Ok(false);
            }
            sleep(UPLOAD_POLL_INTERVAL).await;
        }
        Ok(true)
    }

    /// Lists the peer's WAL entries following `after`. Retries with shard configurations attached if the peer
    /// lacks them.
    async fn page(&mut self, after: LogPrefix) -> Result<TailReply, FetchError> {
        loop {
            let request = TailRequest {
                envelope: Some(self.envelope()?),
                after: Some(to_wire(after)),
                entries_max: bound("tail entries", ENTRIES_MAX as usize) as u32,
                wait_ms_max: if self.is_in_sync { LONG_POLL_TIMEOUT.as_millis() as u32 } else { 0 },
            };
            let reply = self.client.tail(request).await?.into_inner();
            match reply.refusal {
                Some(refusal) => self.learn(FetchError::Refused(refusal)).await?,
                None => return Ok(reply),
            }
        }
    }

    /// Resolves an epoch mismatch so that the request can be retried: adopts the peer's newer shard
    /// configurations, or notes which ones to send it. Epochs only increase, so retries terminate.
    ///
    /// # Errors
    /// Returns `error` unchanged if a retry would not help.
    pub(super) async fn learn(&mut self, error: FetchError) -> Result<(), FetchError> {
        let FetchError::Refused(refusal) = &error else { return Err(error) };
        let needed = needed_configs(refusal);
        if !needed.is_subset(&self.carried) {
            self.carried.extend(needed);
            return Ok(());
        }
        let entries = self.view.learn_from(refusal);
        let epoch = |shard: &Shard| self.fence.shard_config(*shard).map(|entry| entry.epoch);
        // The fence may have learned the configurations while the request was in flight.
        let was_stale = refusal.reason() == Reason::Stale && !entries.is_empty();
        if !was_stale && !entries.iter().any(|(shard, entry)| epoch(shard) < Some(entry.epoch)) {
            return Err(error);
        }
        self.fence.learn(&entries).await.map_err(|error| FetchError::Append(error.to_string()))
    }

    /// Advances the cursor, recording that the peer's WAL is durably replicated up to `to` for the fetcher's
    /// shards.
    pub(super) async fn advance(&self, to: LogPrefix) -> Result<(), FetchError> {
        let advanced = self.store.advance_cursor(self.peer, &self.shards, to).await;
        advanced.map_err(|error| FetchError::Append(error.to_string()))?;
        self.changes.send_modify(|count| *count += 1);
        Ok(())
    }

    /// Fetches and appends the rows of the peer's WAL `entries`. Adds to `came` the key of each entry that is
    /// now durable or was dropped as expired or deleted.
    async fn fetch(
        &mut self,
        entries: &[TailEntry],
        came: &mut BTreeSet<(RequestId, u64, Shard)>,
    ) -> Result<(), FetchError> {
        let positions = entries.iter().map(|entry| position_to_wire(entry.position)).collect();
        let request = FetchRequest { envelope: Some(self.envelope()?), positions };
        // Read after the listing and before the rows, so that a deletion which is lifted meanwhile still applies to them.
        let tombstones = self.store.pin().tombstones();
        let replies = self.client.fetch(request).await?.into_inner();
        // Append concurrently, so that many batches share one WAL fsync.
        let mut kept =
            replies.map(|reply| self.append_fetched(reply, &tombstones)).buffer_unordered(APPENDS_MAX);
        while let Some(parts) = kept.next().await {
            came.extend(parts?);
        }
        Ok(())
    }

    /// Appends the fetched WAL entries that belong to the fetcher's shards. Returns the request id, body
    /// digest and shard of each.
    async fn append_fetched(
        &self,
        reply: Result<FetchReply, tonic::Status>,
        tombstones: &Arc<Tombstones>,
    ) -> Result<Vec<(RequestId, u64, Shard)>, FetchError> {
        let FetchReply { refusal, batch } = reply?;
        if let Some(refusal) = refusal {
            return Err(FetchError::Refused(refusal));
        }
        let batch = decompress(&batch.unwrap_or_default()).map_err(malformed)?;
        let mut batch = Batch::parse(batch).map_err(malformed)?;
        let mut wanted: Vec<usize> = (0..batch.parts().len())
            .filter(|index| self.shards.contains_key(&batch.parts()[*index].shard))
            .collect();
        let parts = wanted.iter().map(|index| &batch.parts()[*index]);
        let came = parts.map(|part| (part.request, part.digest, part.shard)).collect();
        if wanted.iter().any(|part| !requests_covering(&batch, *part, tombstones).is_empty()) {
            let tombstones = tombstones.clone();
            let remove = move || without_deleted(&batch, &wanted, &tombstones);
            batch = self.tasks.blocking(remove).await.map_err(malformed)?;
            wanted = (0..batch.parts().len()).collect();
        }
        // The peer already accepted these parts, so no epoch check is needed. The store's rules
        // (PROTOCOL, A1 to A4) make duplicates harmless; a different body with the same id is stored
        // alongside.
        let appended = self.store.append_pulled(tombstones.version.revision, &batch, &wanted).await;
        appended.map_err(|error| FetchError::Append(error.to_string()))?;
        Ok(came)
    }

    /// Builds the RPC header, listing all of the fetcher's shards. The peer returns entries only for listed
    /// shards, so omitting one would advance its cursor past unfetched writes.
    pub(super) fn envelope(&self) -> Result<Envelope, FetchError> {
        let entry = |shard: &Shard| {
            Ok((*shard, self.fence.shard_config(*shard).ok_or(FetchError::NoConfig { shard: shard.0 })?))
        };
        let entries = self.shards.keys().map(entry).collect::<Result<BTreeMap<_, _>, FetchError>>()?;
        let shards = shard_epochs(&entries, &self.carried);
        Ok(envelope(self.fence.cluster(), Some(self.fence.me()), self.peer, shards))
    }
}

impl FetchError {
    /// Whether the peer lost synced data and no longer serves requests (PROTOCOL, LOSS).
    pub fn is_lost(&self) -> bool {
        let lost = [Reason::BeyondEnd, Reason::Lost];
        matches!(self, FetchError::Refused(refusal) if lost.contains(&refusal.reason()))
    }

    /// Whether the peer has rows that are not available from its WAL, so a snapshot catch-up is needed
    /// (PROTOCOL, T2).
    pub fn needs_snapshot(&self) -> bool {
        match self {
            FetchError::Refused(refusal) => refusal.reason() == Reason::BelowStart,
            FetchError::Installed => true,
            _ => false,
        }
    }
}

/// Converts a page of WAL entries to its protobuf message.
pub fn page_to_wire(page: &TailPage) -> TailReply {
    TailReply {
        refusal: None,
        entries: (!page.entries.is_empty()).then(|| entries_to_wire(&page.entries)),
        covered: Some(to_wire(page.covered)),
        has_more: page.has_more,
        installs: page.installs.iter().map(install_to_wire).collect(),
    }
}

fn install_to_wire(install: &TailInstall) -> WireInstall {
    let mut wire = WireInstall { before: Some(to_wire(install.before)), ..WireInstall::default() };
    match &install.origin {
        InstallOrigin::Snapshot(Source { replica, held, shards }) => {
            wire.source_replica = replica_bytes(*replica);
            wire.held = Some(to_wire(*held));
            wire.shards =
                shards.iter().map(|(shard, epoch)| ShardSince { shard: shard.0, epoch: *epoch }).collect();
        }
        InstallOrigin::Upload(id) => wire.upload = Some(upload_id_to_wire(id)),
    }
    wire
}

fn install_from_wire(install: &WireInstall) -> Option<TailInstall> {
    let origin = match &install.upload {
        Some(id) => InstallOrigin::Upload(upload_id_from_wire(id)?),
        None => InstallOrigin::Snapshot(Source {
            replica: replica_of(&install.source_replica)?,
            held: from_wire(install.held?),
            shards: install.shards.iter().map(|since| (Shard(since.shard), since.epoch)).collect(),
        }),
    };
    Some(TailInstall { before: from_wire(install.before?), origin })
}

/// Compresses a listing, in which the parts of a request repeat its id and digest.
fn entries_to_wire(entries: &[TailEntry]) -> Compressed {
    compress(&TailEntries { entries: entries.iter().map(entry_to_wire).collect() }.encode_to_vec())
}

fn entries_from_wire(compressed: &Compressed) -> Result<Vec<TailEntry>, FetchError> {
    let TailEntries { entries } =
        TailEntries::decode(decompress(compressed).map_err(malformed)?).map_err(malformed)?;
    let entries: Option<_> = entries.iter().map(entry_from_wire).collect();
    entries.ok_or_else(|| malformed("invalid WAL entry in the tail response"))
}

fn malformed(cause: impl std::fmt::Display) -> FetchError {
    FetchError::Malformed(cause.to_string())
}

fn entry_to_wire(entry: &TailEntry) -> WireEntry {
    WireEntry {
        position: Some(position_to_wire(entry.position)),
        request: Bytes::copy_from_slice(&entry.request.0.to_be_bytes()),
        digest: entry.digest,
        shard: entry.shard.0,
        signal: entry.signal.code().into(),
        window: entry.window.0,
    }
}

fn entry_from_wire(entry: &WireEntry) -> Option<TailEntry> {
    Some(TailEntry {
        position: position_from_wire(entry.position?),
        signal: Signal::from_code(entry.signal.try_into().ok()?)?,
        window: Window(entry.window),
        request: RequestId(u128::from_be_bytes(entry.request[..].try_into().ok()?)),
        digest: entry.digest,
        shard: Shard(entry.shard),
    })
}

fn position_to_wire(position: LogPosition) -> WirePosition {
    WirePosition { boot: position.boot, sequence: position.sequence, nonce: 0 }
}
