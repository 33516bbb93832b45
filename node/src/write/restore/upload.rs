//! Extracts a segment for each replica set from a restored file, and uploads it to the replicas (PROTOCOL, U).

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{Stream, StreamExt, stream};
use oteld_api::admin::backup::RestoreProgress;
use oteld_cluster::shard_map::{Member, ShardConfig};
use oteld_columnar::model::{RequestId, Shard};
use oteld_rpc::node::UploadRequest;
use oteld_store::UploadId;
use oteld_store::segment::{AppliedId, SegmentInfo};
use oteld_types::ReplicaId;
use tokio::time::{Instant, sleep, timeout_at};

use super::error::RestoreError;
use super::selection::Selection;
use super::spool::{SpooledSegment, TemporaryFile};
use super::{RETRY_BACKOFF, RETRY_TIMEOUT, Restore};
use crate::peers::call::CallError;
use crate::peers::envelope::{envelope, epoch_with_config};
use crate::peers::ids::upload_id_to_wire;

const CHUNK_BYTES: u64 = 512 << 10;

/// How long one upload may take to reach a quorum.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(600);

/// The other replicas get this multiple of the time that the quorum took, and at least [`STRAGGLER_WAIT_MIN`]. One that
/// misses an upload needs a snapshot.
const STRAGGLER_WAIT_FACTOR: u32 = 5;
const STRAGGLER_WAIT_MIN: Duration = Duration::from_secs(1);

/// After a replica has missed an upload, the following ones do not wait for it for this long.
const STRAGGLER_MEMORY: Duration = Duration::from_secs(20);

/// The configurations of some shards that have the same replicas.
type ReplicaSet = BTreeMap<Shard, ShardConfig>;

/// The segment of one replica set.
struct ExtractedSegment {
    file: TemporaryFile,
    bytes: u64,
    id: UploadId,
}

impl Restore {
    /// Makes `groups` of a file durable on a quorum of their shards, and returns their row count.
    pub(super) async fn adopt(
        &self,
        file: &Arc<SpooledSegment>,
        mut groups: Vec<(Shard, usize)>,
        selection: &Selection,
    ) -> Result<RestoreProgress, RestoreError> {
        let adopted = || groups.iter().map(|(_, index)| &file.segment.groups()[*index]);
        let rows = adopted().map(|group| group.rows).sum();
        let pages: Vec<usize> = adopted().flat_map(|group| group.pages.clone()).collect();
        let request = selection.request(&file.segment, &pages);

        while !groups.is_empty() {
            let set = self.adopt_first_set(file, &groups, request).await?;
            groups.retain(|(shard, _)| !set.contains_key(shard));
        }
        Ok(RestoreProgress { rows, ..RestoreProgress::default() })
    }

    /// Adopts the groups that have the same replicas as the first, and returns their shards. Only failures of the
    /// cluster are retried, not those of the front's disk.
    async fn adopt_first_set(
        &self,
        file: &Arc<SpooledSegment>,
        groups: &[(Shard, usize)],
        request: (RequestId, u64),
    ) -> Result<ReplicaSet, RestoreError> {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        let mut extracted: Option<Arc<ExtractedSegment>> = None;
        loop {
            // Shards may be moving, so the set can differ between attempts.
            let outcome = match self.first_replica_set(groups) {
                Ok(set) => {
                    let reusable =
                        extracted.take().filter(|segment| set.keys().eq(&segment.id.applied.shards));
                    let segment = match reusable {
                        Some(segment) => segment,
                        None => self.extract(file.clone(), groups, &set, request).await?,
                    };
                    self.upload_to_quorum(extracted.insert(segment), &set).await.map(|()| set)
                }
                Err(error) => Err(error),
            };
            if outcome.is_ok() || Instant::now() >= deadline {
                return outcome;
            }
            sleep(RETRY_BACKOFF).await;
        }
    }

    /// Returns the shards of `groups` that have the same replicas as the first.
    fn first_replica_set(&self, groups: &[(Shard, usize)]) -> Result<ReplicaSet, RestoreError> {
        let state = self.view.state();
        let mut set = ReplicaSet::new();
        for &(shard, _) in groups {
            let config = self.view.shard_config(shard).filter(|_| state.is_open(shard));
            let config = config.ok_or(RestoreError::NotWritable(shard))?;
            if set.values().next().is_none_or(|first| first.replicas() == config.replicas()) {
                set.insert(shard, config);
            }
        }
        Ok(set)
    }

    /// Copies those of `groups` that belong to `set` into a temporary segment.
    async fn extract(
        &self,
        source: Arc<SpooledSegment>,
        groups: &[(Shard, usize)],
        set: &ReplicaSet,
        (request, digest): (RequestId, u64),
    ) -> Result<Arc<ExtractedSegment>, RestoreError> {
        self.check_space(source.segment.info().bytes).await?;
        let file = self.temporary_file();
        let groups = Vec::from_iter(groups.iter().copied().filter(|(shard, _)| set.contains_key(shard)));
        let applied = AppliedId { request, digest, shards: set.keys().copied().collect() };
        let extract = move || {
            let info = source.segment.extract(&groups, applied.clone(), &*file.disk, &file.path);
            let SegmentInfo { signal, window, bytes, .. } = info?;
            Ok(Arc::new(ExtractedSegment { file, bytes, id: UploadId { signal, window, applied } }))
        };
        self.env.tasks.blocking(extract).await
    }

    /// Uploads a segment to all replicas at once. Succeeds if a quorum of every shard has it at the epoch in `set`.
    async fn upload_to_quorum(
        &self,
        segment: &Arc<ExtractedSegment>,
        set: &ReplicaSet,
    ) -> Result<(), RestoreError> {
        let members = set.values().next().map(ShardConfig::members).unwrap_or_default();
        let upload =
            |member: Member| async move { (member.replica, self.upload(segment, set, member).await) };
        let mut awaited: BTreeSet<ReplicaId> = members.iter().map(|member| member.replica).collect();
        self.stragglers.lock().retain(|_, missed| missed.elapsed() < STRAGGLER_MEMORY);
        awaited.retain(|replica| !self.stragglers.lock().contains_key(replica));
        let mut uploads: FuturesUnordered<_> = members.into_iter().map(upload).collect();
        let is_quorum =
            |replicas: &BTreeSet<ReplicaId>| set.values().all(|config| config.quorum().is_reached(replicas));

        let begun = Instant::now();
        let mut deadline = begun + UPLOAD_TIMEOUT;
        let mut acknowledged = BTreeSet::new();
        let mut failures = Vec::new();
        while let Ok(Some((replica, outcome))) = timeout_at(deadline, uploads.next()).await {
            awaited.remove(&replica);
            self.stragglers.lock().remove(&replica);
            match outcome {
                Ok(()) => drop(acknowledged.insert(replica)),
                Err(error) => failures.push(format!("{}: {error}", self.view.name_of(replica))),
            }
            if is_quorum(&acknowledged) {
                if awaited.is_empty() {
                    break;
                }
                let wait = STRAGGLER_WAIT_MIN.max(STRAGGLER_WAIT_FACTOR * begun.elapsed());
                deadline = deadline.min(Instant::now() + wait);
            }
        }
        self.stragglers.lock().extend(awaited.into_iter().map(|replica| (replica, Instant::now())));
        if is_quorum(&acknowledged) {
            return Ok(());
        }
        failures.extend((!uploads.is_empty()).then(|| "some replicas did not respond in time".to_owned()));
        Err(RestoreError::NoQuorum { failures })
    }

    async fn upload(
        &self,
        segment: &Arc<ExtractedSegment>,
        set: &ReplicaSet,
        member: Member,
    ) -> Result<(), CallError> {
        let address = self.view.address(member.node).ok_or(CallError::UnknownAddress)?;
        let shards = set.iter().map(|(shard, config)| epoch_with_config(*shard, config)).collect();
        let first = UploadRequest {
            envelope: Some(envelope(
                self.view.cluster_id().unwrap_or_default(),
                None,
                member.replica,
                shards,
            )),
            id: Some(upload_id_to_wire(&segment.id)),
            bytes: segment.bytes,
            ..UploadRequest::default()
        };
        let messages = stream::iter([first]).chain(self.chunks(segment.clone()));
        let reply = self.peers.segment_client(&address).upload(messages).await?.into_inner();
        let Some(refusal) = reply.refusal else { return Ok(()) };
        self.view.learn_from(&refusal);
        Err(refusal.into())
    }

    /// Streams a segment's file. After a read error the stream ends early, and the replica rejects the upload.
    fn chunks(&self, segment: Arc<ExtractedSegment>) -> impl Stream<Item = UploadRequest> + Send + use<> {
        stream::unfold((self.env.tasks.clone(), segment, 0), |(tasks, segment, offset)| async move {
            let len = Some(CHUNK_BYTES.min(segment.bytes - offset)).filter(|len| *len > 0)?;
            let source = segment.clone();
            let read = move || {
                let mut data = vec![0; len as usize];
                source.file.disk.open(&source.file.path, false)?.read_exact_at(offset, &mut data)?;
                io::Result::Ok(data)
            };
            let data = tasks.blocking(read).await;
            let data = data
                .inspect_err(|error| tracing::warn!(%error, "cannot read a temporary restore file"))
                .ok()?;
            Some((
                UploadRequest { data: data.into(), ..UploadRequest::default() },
                (tasks, segment, offset + len),
            ))
        })
    }
}
