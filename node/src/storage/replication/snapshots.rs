//! Serves snapshots of this store to peers. A snapshot stays pinned under a lease that expires when unused
//! (PROTOCOL, T2).

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use oteld_columnar::model::{Shard, Signal, Tenant, Window};
use oteld_env::{Env, Priority, bound};
use oteld_rpc::node::refusal::Reason;
use oteld_rpc::node::{
    HeldLog as WireHeldLog, Refusal, SnapshotCutReply, SnapshotFileReply, SnapshotIdsReply, SnapshotReply,
    SnapshotSegment,
};
use oteld_store::segment::{AppliedId, SegmentInfo};
use oteld_store::{HeldLog, SegmentOffer, Snapshot, Store, StoreError};
use oteld_types::ReplicaId;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_stream::wrappers::ReceiverStream;
use xxhash_rust::xxh3::xxh3_64;

use crate::peers::envelope::{refuse, replica_of};
use crate::peers::ids::id_to_wire;
use crate::peers::positions::{from_wire, to_wire};

/// How long a snapshot stays pinned after its last use.
pub(super) const LEASE: Duration = Duration::from_secs(180);

/// Interval between empty keepalive chunks. The receiver's idle timeout is a few times longer.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// Maximum bytes of segment metadata per message. A single segment with many tenants may exceed it.
const SEGMENTS_BYTES_MAX: usize = 1 << 20;
/// Maximum request ids per message.
const IDS_MAX: usize = 16 << 10;

/// Size of a file chunk in bytes, and the maximum number of chunks queued for sending.
const CHUNK_BYTES: u64 = 512 << 10;
const CHUNKS_WAITING_MAX: usize = 4;

/// The smallest chunk in a simulation, where each one waits for a slow disk. With less, a replica is not copied in time.
const CHUNK_BYTES_MIN: usize = 2 << 10;

/// The snapshots of this store that are leased to peers, at most two per peer: one for the shards that it is
/// joining, and one for its others.
#[derive(Clone)]
pub struct Snapshots {
    env: Env,
    store: Store,
    leases: Arc<Mutex<BTreeMap<u128, Lease>>>,
}

/// The consumer of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotPurpose {
    /// A replica that has replicated nothing yet.
    NewPeer,
    /// A replica that catches up.
    Peer,
    /// A backup, whose files must contain no duplicate or expired rows.
    Backup,
}

struct Lease {
    snapshot: Arc<Snapshot>,
    holder: ReplicaId,
    is_joining: bool,
    until: Instant,
}

impl Snapshots {
    pub fn new(env: Env, store: Store) -> Self {
        Snapshots { env, store, leases: Arc::default() }
    }

    /// Pins a snapshot for `holder`, replacing its previous one of that kind. `shards` maps each requested shard to
    /// the epoch at which this store became its replica. A backup also gets each segment's request id digest.
    ///
    /// # Errors
    /// Returns a refusal if the store cannot create the snapshot.
    pub async fn take(
        &self,
        holder: ReplicaId,
        is_joining: bool,
        shards: &BTreeMap<Shard, u64>,
        purpose: SnapshotPurpose,
    ) -> Result<Vec<SnapshotReply>, Refusal> {
        let snapshot = match purpose {
            SnapshotPurpose::NewPeer => self.store.initial_snapshot().await,
            SnapshotPurpose::Peer | SnapshotPurpose::Backup => self.store.snapshot().await,
        };
        let snapshot = Arc::new(snapshot.map_err(refusal_of)?);
        let offered = snapshot.clone();
        let requested = shards.keys().copied().collect();
        let describe = move || {
            let mut offers: Vec<SnapshotSegment> = offered.offers()?.iter().map(offer_to_wire).collect();
            if purpose == SnapshotPurpose::Backup {
                let digests = offered.id_digests(&requested)?;
                offers.iter_mut().zip(digests).for_each(|(offer, digest)| offer.id_digest = Some(digest));
            }
            Ok(offers)
        };
        let offers = self.env.tasks.blocking(describe).await.map_err(refusal_of)?;
        let id = self.env.random.next_u128();
        let first = SnapshotReply {
            snapshot: Bytes::copy_from_slice(&id.to_be_bytes()),
            covered: Some(to_wire(snapshot.covered())),
            published: Some(to_wire(snapshot.published())),
            held_logs: snapshot.held_logs(shards).iter().map(held_log_to_wire).collect(),
            object_store: self.store.object_store_url().unwrap_or_default().to_owned(),
            ..SnapshotReply::default()
        };

        // Replacing the lease bounds the number of snapshots that keep obsolete segments on disk.
        {
            let mut leases = self.leases.lock();
            leases.retain(|_, lease| (lease.holder, lease.is_joining) != (holder, is_joining));
            let until = Instant::now() + LEASE;
            leases.insert(id, Lease { snapshot, holder, is_joining, until });
        }

        // Release the pin if the holder disappears. Renewals move the deadline, so reread it after each
        // sleep.
        let leases = self.leases.clone();
        self.env.tasks.spawn(async move {
            loop {
                let Some(until) = leases.lock().get(&id).map(|lease| lease.until) else { return };
                if until <= Instant::now() {
                    leases.lock().remove(&id);
                    return;
                }
                sleep_until(until).await;
            }
        });

        let rest = split_into_messages(offers, bound("offers", SEGMENTS_BYTES_MAX));
        let rest = rest.into_iter().map(|segments| SnapshotReply { segments, ..SnapshotReply::default() });
        Ok(std::iter::once(first).chain(rest).collect())
    }

    /// Unpins a snapshot, so that its obsolete files and deleted rows can be removed. An unknown id is ignored.
    pub fn release(&self, snapshot: &Bytes) {
        let id = snapshot[..].try_into().map(u128::from_be_bytes);
        // The snapshot is dropped after the lock.
        let _lease = id.ok().and_then(|id| self.leases.lock().remove(&id));
    }

    /// The number of pinned snapshots.
    pub fn pinned(&self) -> usize {
        self.leases.lock().len()
    }

    /// Lists the request ids that a snapshot segment contains for `shards`.
    ///
    /// # Errors
    /// Returns a refusal if the lease expired or the segment cannot be read.
    pub async fn ids(
        &self,
        snapshot: &Bytes,
        holder: ReplicaId,
        segment: u64,
        shards: BTreeSet<Shard>,
    ) -> Result<Vec<SnapshotIdsReply>, Refusal> {
        let (_, snapshot) = self.leased_snapshot(snapshot, holder)?;
        let ids =
            self.env.tasks.blocking(move || snapshot.ids(segment, &shards)).await.map_err(refusal_of)?;
        let reply = |ids: &[AppliedId]| SnapshotIdsReply {
            ids: ids.iter().map(id_to_wire).collect(),
            ..SnapshotIdsReply::default()
        };
        Ok(ids.chunks(bound("snapshot ids", IDS_MAX)).map(reply).collect())
    }

    /// Exports the rows of `shards` from `segments`, and streams the list of files to download.
    ///
    /// # Errors
    /// Returns a refusal if the lease expired.
    pub fn export(
        &self,
        snapshot: &Bytes,
        holder: ReplicaId,
        segments: BTreeSet<u64>,
        shards: BTreeSet<Shard>,
        purpose: SnapshotPurpose,
        priority: Priority,
    ) -> Result<impl Stream<Item = Result<SnapshotCutReply, tonic::Status>> + Send + use<>, Refusal> {
        let (id, snapshot) = self.leased_snapshot(snapshot, holder)?;
        let (pieces, outbound) = mpsc::channel(CHUNKS_WAITING_MAX);
        let this = self.clone();
        self.env.tasks.spawn(async move {
            let cut = pin!(priority.scope(async {
                match purpose {
                    SnapshotPurpose::NewPeer | SnapshotPurpose::Peer => {
                        this.store.export_shards(snapshot, segments, shards).await
                    }
                    SnapshotPurpose::Backup => this.store.export_for_backup(snapshot, segments, shards).await,
                }
            }));
            let Some(cut) = this.with_keepalive(id, &pieces, cut, SnapshotCutReply::default).await else {
                return;
            };
            let replies = match cut {
                Err(error) => {
                    vec![SnapshotCutReply { refusal: Some(refusal_of(error)), segments: Vec::new() }]
                }
                Ok(offers) => split_into_messages(
                    offers.iter().map(offer_to_wire).collect(),
                    bound("offers", SEGMENTS_BYTES_MAX),
                )
                .into_iter()
                .map(|segments| SnapshotCutReply { refusal: None, segments })
                .collect(),
            };
            this.renew(id);
            for reply in replies {
                if pieces.send(Ok(reply)).await.is_err() {
                    return;
                }
            }
        });
        Ok(ReceiverStream::new(outbound))
    }

    /// Awaits `work` while sending keepalive messages and renewing the lease. Returns `None` if the receiver
    /// disconnects.
    async fn with_keepalive<T, P>(
        &self,
        id: u128,
        pieces: &mpsc::Sender<Result<P, tonic::Status>>,
        mut work: impl Future<Output = T> + Unpin,
        empty: impl Fn() -> P,
    ) -> Option<T> {
        loop {
            match timeout(KEEPALIVE_INTERVAL, &mut work).await {
                Ok(done) => return Some(done),
                Err(_) => {
                    pieces.send(Ok(empty())).await.ok()?;
                    self.renew(id);
                }
            }
        }
    }

    /// Streams a segment file in chunks, with backpressure. If `is_end` is set, sends only the index at the
    /// end of the file, which stays on local disk after tiering.
    ///
    /// # Errors
    /// Returns a refusal if the snapshot's lease expired.
    pub fn file(
        &self,
        snapshot: &Bytes,
        holder: ReplicaId,
        segment: u64,
        is_end: bool,
        priority: Priority,
    ) -> Result<impl Stream<Item = Result<SnapshotFileReply, tonic::Status>> + Send + use<>, Refusal> {
        let (id, snapshot) = self.leased_snapshot(snapshot, holder)?;
        let (pieces, outbound) = mpsc::channel(CHUNKS_WAITING_MAX);
        let this = self.clone();
        self.env.tasks.spawn(async move {
            let chunk_bytes = bound("segment chunk", CHUNK_BYTES as usize).max(CHUNK_BYTES_MIN) as u64;
            let mut offset = 0;
            loop {
                let snapshot = snapshot.clone();
                // This can be slow: reading the last chunk rereads the entire file.
                let read = move || {
                    if is_end {
                        snapshot.read_index(segment, offset, chunk_bytes)
                    } else {
                        snapshot.read(segment, offset, chunk_bytes)
                    }
                };
                let read = priority.scope(this.env.tasks.blocking(read));
                let empty = || file_chunk(offset, Bytes::new());
                let Some(read) = this.with_keepalive(id, &pieces, pin!(read), empty).await else { return };
                let reply = match read {
                    Ok(data) if data.is_empty() => return,
                    Ok(data) => {
                        let reply = file_chunk(offset, data.into());
                        offset += reply.data.len() as u64;
                        reply
                    }
                    Err(error) => {
                        SnapshotFileReply { refusal: Some(refusal_of(error)), ..SnapshotFileReply::default() }
                    }
                };
                let is_last = reply.refusal.is_some();
                if pieces.send(Ok(reply)).await.is_err() || is_last {
                    return;
                }
                this.renew(id);
            }
        });
        Ok(ReceiverStream::new(outbound))
    }

    fn leased_snapshot(&self, snapshot: &Bytes, holder: ReplicaId) -> Result<(u128, Arc<Snapshot>), Refusal> {
        let none = || refuse(Reason::NoSnapshot, "the snapshot is unknown or has expired".into());
        let id = u128::from_be_bytes(snapshot[..].try_into().map_err(|_| none())?);
        self.renew(id);
        let leases = self.leases.lock();
        let lease = leases.get(&id).filter(|lease| lease.holder == holder).ok_or_else(none)?;
        Ok((id, lease.snapshot.clone()))
    }

    fn renew(&self, id: u128) {
        if let Some(lease) = self.leases.lock().get_mut(&id) {
            lease.until = Instant::now() + LEASE;
        }
    }
}

/// Splits a segment list into messages of at most `bytes_max`. An oversized entry gets its own message.
fn split_into_messages(segments: Vec<SnapshotSegment>, bytes_max: usize) -> Vec<Vec<SnapshotSegment>> {
    let mut pieces: Vec<Vec<SnapshotSegment>> = Vec::new();
    let mut bytes = 0;
    for segment in segments {
        let own = segment.encoded_len();
        match pieces.last_mut() {
            Some(piece) if bytes + own <= bytes_max => piece.push(segment),
            _ => {
                pieces.push(vec![segment]);
                bytes = 0;
            }
        }
        bytes += own;
    }
    pieces
}

fn file_chunk(offset: u64, data: Bytes) -> SnapshotFileReply {
    SnapshotFileReply { refusal: None, offset, checksum: xxh3_64(&data), data }
}

pub(crate) fn refusal_of(error: StoreError) -> Refusal {
    let reason = match &error {
        StoreError::NoSuchSegment(_) => Reason::NoSnapshot,
        StoreError::ReadOnly { .. } => Reason::ReadOnly,
        _ => Reason::Internal,
    };
    refuse(reason, error.to_string())
}

fn held_log_to_wire(held: &HeldLog) -> WireHeldLog {
    let replica = Bytes::copy_from_slice(&held.replica.0.to_be_bytes());
    WireHeldLog { replica, shard: held.shard.0, held: Some(to_wire(held.held)) }
}

/// Converts a replication cursor from protobuf; `None` if it is malformed.
pub fn held_log_from_wire(held: &WireHeldLog) -> Option<HeldLog> {
    let replica = replica_of(&held.replica)?;
    Some(HeldLog { replica, shard: Shard(held.shard), held: from_wire(held.held?) })
}

fn offer_to_wire(offer: &SegmentOffer) -> SnapshotSegment {
    let SegmentInfo { signal, window, rows, bytes, checksum, .. } = offer.info;
    SnapshotSegment {
        id: offer.id,
        level: offer.level,
        signal: signal.code().into(),
        window: window.0,
        rows,
        bytes,
        min_time_unix_nano: offer.info.min_time_unix_nano,
        max_time_unix_nano: offer.info.max_time_unix_nano,
        shards: offer.info.shards.iter().map(|shard| shard.0).collect(),
        tenants: offer.tenants.iter().map(|tenant| tenant.0.to_string()).collect(),
        checksum,
        dropped: offer.dropped.iter().map(|shard| shard.0).collect(),
        object: offer.object.clone().unwrap_or_default(),
        lost: offer.is_lost,
        may_have_duplicates: offer.may_have_duplicates,
        may_have_deleted_rows: offer.may_have_deleted_rows,
        deduplicated_unix_nano: offer.deduplicated_unix_nano,
        id_digest: None,
    }
}

/// Converts a snapshot segment's metadata from protobuf; `None` if it is malformed.
pub fn offer_from_wire(offer: &SnapshotSegment) -> Option<SegmentOffer> {
    Some(SegmentOffer {
        id: offer.id,
        level: offer.level,
        info: SegmentInfo {
            signal: Signal::from_code(offer.signal.try_into().ok()?)?,
            window: Window(offer.window),
            rows: offer.rows,
            bytes: offer.bytes,
            min_time_unix_nano: offer.min_time_unix_nano,
            max_time_unix_nano: offer.max_time_unix_nano,
            shards: offer.shards.iter().copied().map(Shard).collect(),
            checksum: offer.checksum,
        },
        tenants: offer.tenants.iter().map(|tenant| Tenant::new(tenant)).collect(),
        dropped: offer.dropped.iter().copied().map(Shard).collect(),
        object: Some(offer.object.clone()).filter(|name| !name.is_empty()),
        is_lost: offer.lost,
        may_have_duplicates: offer.may_have_duplicates,
        may_have_deleted_rows: offer.may_have_deleted_rows,
        deduplicated_unix_nano: offer.deduplicated_unix_nano,
    })
}

#[cfg(test)]
mod tests {
    use std::iter;

    use futures_util::StreamExt;
    use oteld_columnar::batch::{Batch, PartRows};
    use oteld_columnar::model::RequestId;
    use oteld_columnar::model::sample::Sample;
    use oteld_env::{Clock, Net, ObjectStores, Random, SimDisk, Tasks, WorkQueue};
    use oteld_store::StoreOptions;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_read_sends_keepalives_and_renews_the_lease() {
        let random = Random::from_seed(1);
        let queue = WorkQueue::default();
        let env = Env {
            clock: Clock::real(),
            random: random.clone(),
            disk: Arc::new(SimDisk::new(Random::from_seed(2), 1 << 30)),
            net: Net::Tcp,
            peer_tls: None,
            tasks: Tasks::queued(random.clone(), queue.clone()),
            stages: Arc::default(),
            objects: ObjectStores::default(),
        };
        let options = StoreOptions { dir: "/data".into(), background: false, ..StoreOptions::default() };
        let store = Store::open(env.clone(), options).await.unwrap();
        let tenant = Tenant::new("default");
        let request = RequestId(1);
        let hour = Window::NANOS..2 * Window::NANOS;
        let sample = Sample { tenant: tenant.clone(), time_unix_nano: hour, request };
        let rows = sample.rows(&random, Signal::Logs, 9);
        let part = PartRows { request, digest: 1, tenant, shard: Shard(0), epoch: 1, rows };
        store.append(&Batch::encode(Signal::Logs, vec![part]), &[0]).await.unwrap();
        store.flush().await.unwrap();
        let snapshots = Snapshots::new(env, store);
        let holder = ReplicaId(7);
        let taken = snapshots.take(holder, false, &BTreeMap::new(), SnapshotPurpose::Peer).await.unwrap();
        let snapshot = &taken[0].snapshot;
        let segment = &taken[1].segments[0];
        // Each read takes longer than the lease.
        queue.slow_by(LEASE * 2);
        let pieces = snapshots.file(snapshot, holder, segment.id, false, Priority::Normal).unwrap();
        let pieces: Vec<SnapshotFileReply> = pieces.map(Result::unwrap).collect().await;
        let bytes: u64 = pieces.iter().map(|piece| piece.data.len() as u64).sum();
        assert_eq!(bytes, segment.bytes);
        assert!(pieces.iter().all(|piece| xxh3_64(&piece.data) == piece.checksum));
        assert!(pieces.iter().filter(|piece| piece.data.is_empty()).count() > 30);
        assert_eq!(snapshots.pinned(), 1);
    }

    #[test]
    fn segments_of_many_tenants_come_in_several_messages() {
        let segment = |id: u64, tenants: usize| SnapshotSegment {
            id,
            tenants: iter::repeat_n("a-tenant".to_owned(), tenants).collect(),
            ..SnapshotSegment::default()
        };
        let of = |tenants: &[usize]| {
            let all = tenants.iter().zip(1..).map(|(tenants, id)| segment(id, *tenants));
            let pieces = split_into_messages(all.collect(), 1000);
            pieces
                .iter()
                .map(|piece| piece.iter().map(|segment| segment.id).collect())
                .collect::<Vec<Vec<_>>>()
        };
        assert_eq!(of(&[]), Vec::<Vec<u64>>::new());
        assert_eq!(of(&[40, 40, 40]), [vec![1, 2], vec![3]]);
        assert_eq!(of(&[1, 5000, 1, 1]), [vec![1], vec![2], vec![3, 4]], "a large one goes alone");
    }
}
