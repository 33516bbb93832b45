//! Query fan-out: sends one subquery (leaf request) per storage node, and retries failed shards on other
//! replicas until every shard has responded or has no replica left.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use oteld_cluster::shard_map::{Member, ShardMap};
use oteld_env::{Priority, Stage, Stages};
use oteld_query::promql::rollup::{RollupPolicy, RollupTier};
use oteld_query::{LeafReply, LeafRequest, Limits, QueryError, QueryErrorKind};
use oteld_rpc::node::refusal::Reason;
use oteld_rpc::node::{LeafRequest as WireRequest, Refusal, ShardEpoch};
use oteld_store::model::{Resolution, Shard, Signal, Tenant};
use oteld_store::scan::{QueryMemory, ScanBudget};
use oteld_types::{NodeId, ReplicaId};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::cluster_view::ClusterView;
use crate::peers::READ_BARRIER_TIMEOUT;
use crate::peers::connections::Peers;
use crate::peers::envelope::{envelope, epoch_only, epoch_with_config, needed_configs};
use crate::read::leaf_client::{LeafClient, LeafOptions, LeafResponses, QueryDeadline};
use crate::read::profile::{LeafTimer, record_warnings, time_stage};
use crate::storage::service::{StorageParts, leaf_replies};

/// How long a fallback replica may sync with its peers before a read, after the first replica failed to. An
/// up-to-date replica needs little time, and a full timeout on another lagging one would double the query's
/// delay.
const RETRY_BARRIER_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a query waits for the new shard map after discovering that the shard count changed.
const LAYOUT_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a storage node is deprioritized after a query to it fails.
const SUSPECT_DURATION: Duration = Duration::from_secs(5);

/// Distributes a query to the storage nodes and collects their results.
#[derive(Clone)]
pub struct FanOut {
    stages: Arc<Stages>,
    view: ClusterView,
    connections: Peers,
    /// This node's own storage, once it has joined the cluster.
    local: Arc<OnceLock<StorageParts>>,
    limits: Limits,
    memory: Arc<QueryMemory>,
    is_internal: bool,
    suspects: Arc<Mutex<BTreeMap<NodeId, (Suspicion, Instant)>>>,
}

/// Reason why a node is deprioritized for queries, least severe first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Suspicion {
    Refuses,
    CannotBeReached,
}

/// The shards to query on each replica, as they appear in the request's envelope.
type Leaves = BTreeMap<Member, Vec<ShardEpoch>>;

/// Retry state of a query: the outstanding shards and the replicas already tried.
#[derive(Default)]
struct RetryState {
    /// Sorted.
    shards: Vec<Shard>,
    tried: BTreeMap<Shard, BTreeSet<ReplicaId>>,
    /// Shards whose full configuration must be attached to requests, because a replica lacked it.
    carried: BTreeSet<Shard>,
    /// For each shard, a replica that can return a partial result if no replica returns a complete one.
    incomplete: BTreeMap<Shard, Member>,
    failures: Failures,
    /// How long a storage node may spend syncing with its peers before scanning, in the next round of
    /// requests.
    complete_wait: Duration,
}

impl RetryState {
    /// Removes shards, which must be sorted, from the outstanding ones.
    fn remove(&mut self, shards: impl IntoIterator<Item = Shard>) {
        let mut shards = shards.into_iter().peekable();
        self.shards.retain(|shard| shards.next_if_eq(shard).is_none());
    }
}

/// Errors from the storage nodes during one query: each distinct message, with the names of the nodes that
/// failed with it.
#[derive(Default)]
struct Failures(BTreeMap<String, BTreeSet<String>>);

impl Failures {
    fn add(&mut self, node: &str, message: &str) {
        self.0.entry(message.to_owned()).or_default().insert(node.to_owned());
    }

    /// Formats each message once, as in `s1, s2: message; s3: other message`.
    fn summary(&self) -> String {
        let parts = self.0.iter().map(|(message, nodes)| {
            let nodes: Vec<&str> = nodes.iter().map(String::as_str).collect();
            format!("{}: {message}", nodes.join(", "))
        });
        parts.collect::<Vec<_>>().join("; ")
    }
}

impl FanOut {
    pub fn new(
        stages: Arc<Stages>,
        view: ClusterView,
        connections: Peers,
        local: Arc<OnceLock<StorageParts>>,
        limits: Limits,
    ) -> Self {
        let memory = Arc::new(QueryMemory::new("query.memory_bytes_max", limits.memory_bytes_max));
        FanOut {
            stages,
            view,
            connections,
            local,
            limits,
            memory,
            is_internal: false,
            suspects: Arc::default(),
        }
    }

    /// Returns a client for oteld's own queries. A tenant's limits do not apply, and a partial result is an error: data
    /// derived from it would be stored as complete, and missing rows could fire or resolve an alert.
    #[must_use]
    pub fn internal(&self) -> Self {
        FanOut { is_internal: true, ..self.clone() }
    }

    fn memory_limit(&self, tenant: &Tenant) -> Option<u64> {
        self.view.state().policies.quota(&tenant.0).query_memory_bytes.filter(|_| !self.is_internal)
    }

    /// Returns the memory pool for query results on this front node.
    pub fn memory(&self) -> &Arc<QueryMemory> {
        &self.memory
    }

    /// Assigns each pending shard to an untried replica, preferring nodes without recent failures. Also
    /// returns the shards that have no replica left.
    fn assign(&self, map: &ShardMap, pending: &RetryState) -> (Leaves, Vec<Shard>) {
        let now = Instant::now();
        let mut suspects = self.suspects.lock();
        suspects.retain(|_, (_, until)| *until > now);
        let mut leaves = Leaves::new();
        let mut exhausted = Vec::new();
        for shard in &pending.shards {
            let Some(entry) = map.entry(*shard) else {
                exhausted.push(*shard);
                continue;
            };
            let tried = pending.tried.get(shard);
            let candidates = entry.old.iter().filter(|m| !tried.is_some_and(|t| t.contains(&m.replica)));
            let doubt = |member: &&Member| suspects.get(&member.node).map(|(doubt, _)| *doubt);
            match candidates.min_by_key(doubt).copied() {
                Some(member) => {
                    let encode = if pending.carried.contains(shard) { epoch_with_config } else { epoch_only };
                    let of_member =
                        leaves.entry(member).or_insert_with(|| Vec::with_capacity(pending.shards.len()));
                    of_member.push(encode(*shard, entry));
                }
                None => exhausted.push(*shard),
            }
        }
        (leaves, exhausted)
    }

    /// Returns the sorted shards that a request must read. A lookup by trace id needs only those that may hold the
    /// traces.
    fn shards_of(&self, tenant: &Tenant, request: &LeafRequest) -> Vec<Shard> {
        if let LeafRequest::Traces(request) = request
            && let Some(splits) = self.view.splits()
        {
            // The traces' timestamps are unknown, so check every layout.
            let shards = |id| splits.all().map(move |split| split.shard_of_trace(tenant, id));
            return BTreeSet::from_iter(request.trace_ids.iter().flat_map(shards)).into_iter().collect();
        }
        self.view.with_shard_map(|map| map.iter().map(|(shard, _)| shard).collect())
    }

    /// Builds the fields of the RPC request that are the same for all storage nodes and rounds.
    fn encode(
        &self,
        tenant: &Tenant,
        request: &LeafRequest,
        options: LeafOptions,
    ) -> Result<WireRequest, QueryError> {
        let internal = |error| {
            QueryError::new(
                QueryErrorKind::Internal,
                format!("cannot serialize the storage node query: {error}"),
            )
        };
        let tenant_memory_bytes_max = self.memory_limit(tenant);
        let is_low_priority = Priority::current() == Priority::Low;
        let limits = Limits { tenant_memory_bytes_max, is_low_priority, ..self.limits.clone() };
        Ok(WireRequest {
            envelope: None,
            tenant: tenant.0.to_string(),
            eventual: options.eventual,
            timeout_ms: 0,
            request: Bytes::from(request.encode().map_err(internal)?),
            limits: Bytes::from(rmp_serde::to_vec_named(&limits).map_err(internal)?),
            complete_ms_max: 0,
            may_lack: false,
        })
    }

    /// Queries one storage node and records the call in the request's profile.
    async fn query_leaf(
        &self,
        member: Member,
        shards: Vec<ShardEpoch>,
        request: &WireRequest,
        deadline: Instant,
        budget: &ScanBudget,
    ) -> Result<LeafPart, LeafError> {
        let mut timer = LeafTimer::start(self.view.name_of(member.replica), shards.len());
        let cluster = self.view.cluster_id().unwrap_or_default();
        let envelope = envelope(cluster, None, member.replica, shards);
        let timeout_ms = deadline.saturating_duration_since(Instant::now()).as_millis() as u64;
        let request = WireRequest { envelope: Some(envelope), timeout_ms, ..request.clone() };
        let part = self.call_leaf(member, request, budget, &mut timer).await;
        timer.finish(part.as_ref().err().map(LeafError::message));
        part
    }

    async fn call_leaf(
        &self,
        member: Member,
        request: WireRequest,
        budget: &ScanBudget,
        timer: &mut LeafTimer,
    ) -> Result<LeafPart, LeafError> {
        let mut replies = match self.local.get().filter(|local| local.fence.me() == member.replica) {
            // A call over the network would be a large part of a small query's latency.
            Some(local) => leaf_replies(Ok(local.leaf.clone()), request).map(Ok).boxed(),
            None => {
                let unknown = || LeafError::text("cannot query the storage node: its address is unknown");
                let address = self.view.address(member.node).ok_or_else(unknown)?;
                self.connections.query_client(&address).leaf(request).await?.into_inner().boxed()
            }
        };
        let mut part = LeafPart::default();
        let mut packed: Vec<BytesMut> = Vec::new();
        let mut receiving = budget.reservation();
        while let Some(chunk) = replies.next().await.transpose()? {
            timer.report(&chunk.profile);
            if let Some(refusal) = chunk.refusal {
                return Err(LeafError::Refused(refusal));
            }
            // Account for both the serialized and the deserialized copy until the decoded size is known.
            receiving.add(2 * chunk.reply.len()).map_err(|error| LeafError::Query(error.into()))?;
            // Chunks of different replies are never interleaved.
            if packed.len() <= chunk.part as usize && !chunk.reply.is_empty() {
                packed.push(BytesMut::new());
            }
            if let Some(packed) = packed.last_mut() {
                packed.extend_from_slice(&chunk.reply);
            }
            part.rows_scanned += chunk.rows_scanned;
            part.bytes_scanned += chunk.bytes_scanned;
        }
        let unpack = |packed: BytesMut| {
            let reply = LeafReply::decode(&packed).map_err(|error| {
                LeafError::text(format!("cannot deserialize the query response: {error}"))
            })?;
            receiving.release(2 * packed.len());
            let reserved = budget.reserve(reply.decoded_bytes(packed.len()));
            reserved.map(|()| reply).map_err(|error| LeafError::Query(error.into()))
        };
        part.replies = packed.into_iter().map(unpack).collect::<Result<_, _>>()?;
        if part.replies.is_empty() {
            return Err(LeafError::text("the storage node sent an empty query response"));
        }
        Ok(part)
    }

    fn mark_suspect(&self, member: Member, doubt: Suspicion) {
        self.suspects.lock().insert(member.node, (doubt, Instant::now() + SUSPECT_DURATION));
    }

    /// Queries the assigned storage nodes concurrently and yields the results as they arrive.
    fn query_leaves<'a>(
        &'a self,
        leaves: Leaves,
        request: &'a WireRequest,
        deadline: Instant,
        budget: &'a ScanBudget,
    ) -> FuturesUnordered<BoxFuture<'a, LeafOutcome>> {
        let query = |(member, epochs): (Member, Vec<ShardEpoch>)| {
            let shards = epochs.iter().map(|epoch| Shard(epoch.shard)).collect();
            self.query_leaf(member, epochs, request, deadline, budget)
                .map(move |part| (member, shards, part))
                .boxed()
        };
        leaves.into_iter().map(query).collect()
    }

    /// Fetches partial results for shards that no replica could serve completely, and adds a warning to the
    /// response (PROTOCOL, R4).
    async fn query_partial(
        &self,
        exhausted: &[Shard],
        total: usize,
        request: &WireRequest,
        pending: &mut RetryState,
        answer: &mut LeafResponses,
        time: QueryDeadline,
    ) -> Result<(), QueryError> {
        let mut leaves = Leaves::new();
        let mut missing = Vec::new();
        for shard in exhausted {
            match (pending.incomplete.get(shard), self.view.shard_config(*shard)) {
                (Some(member), Some(entry)) => {
                    leaves.entry(*member).or_default().push(epoch_with_config(*shard, &entry))
                }
                _ => missing.push(*shard),
            }
        }
        let request = WireRequest { eventual: true, may_lack: true, ..request.clone() };
        let budget = answer.budget.clone();
        let mut requested = self.query_leaves(leaves, &request, time.deadline, &budget);
        let mut partial = 0;
        while let Some((member, shards, part)) = time.wait(requested.next()).await? {
            match part {
                Ok(part) => {
                    partial += shards.len();
                    part.add_to(answer);
                }
                Err(error) => {
                    self.record_failure(member, &shards, error, pending)?;
                    missing.extend(shards);
                }
            }
        }
        let failures = pending.failures.summary();
        if answer.value.is_empty() {
            let reason = format!("no storage node could serve the query: {failures}");
            return Err(QueryError::new(QueryErrorKind::Unavailable, reason));
        }
        if partial > 0 {
            answer.incomplete.push(format!("{partial} of {total} shards may lack rows: {failures}"));
        }
        if !missing.is_empty() {
            let count = missing.len();
            answer.incomplete.push(format!("{count} of {total} shards could not be reached: {failures}"));
        }
        if oteld_env::mutant("partial-flag-swallowed") {
            answer.incomplete.clear();
        }
        Ok(())
    }

    /// Updates the retry state after a query to a storage node fails. Returns an error if the query itself is
    /// at fault.
    fn record_failure(
        &self,
        member: Member,
        shards: &[Shard],
        error: LeafError,
        pending: &mut RetryState,
    ) -> Result<(), QueryError> {
        let name = self.view.name_of(member.replica);
        match error {
            LeafError::Query(error) => return Err(error),
            LeafError::Refused(refusal) => match refusal.reason() {
                Reason::Query => {
                    let unreadable = |_| QueryError::new(QueryErrorKind::Internal, refusal.message.clone());
                    return Err(serde_json::from_str(&refusal.message).unwrap_or_else(unreadable));
                }
                Reason::Stale => {
                    self.view.learn_from(&refusal);
                    pending.failures.add(&name, &refusal.message);
                    return Ok(());
                }
                Reason::NeedEntry if !needed_configs(&refusal).is_subset(&pending.carried) => {
                    pending.carried.extend(needed_configs(&refusal));
                    return Ok(());
                }
                Reason::Incomplete if !refusal.shards.is_empty() => {
                    self.mark_suspect(member, Suspicion::Refuses);
                    pending.complete_wait = RETRY_BARRIER_TIMEOUT;
                    pending.failures.add(&name, &refusal.message);
                    for shard in refusal.shards.iter().map(|shard| Shard(shard.shard)) {
                        pending.incomplete.entry(shard).or_insert(member);
                        pending.tried.entry(shard).or_default().insert(member.replica);
                    }
                    return Ok(());
                }
                reason => {
                    self.mark_suspect(member, Suspicion::Refuses);
                    pending.failures.add(&name, &refusal.message);
                    if reason == Reason::Internal {
                        // The replica may still return a partial result, for example during an object store
                        // outage.
                        for shard in shards {
                            pending.incomplete.entry(*shard).or_insert(member);
                        }
                    }
                }
            },
            LeafError::Failed(text) => {
                self.mark_suspect(member, Suspicion::CannotBeReached);
                pending.failures.add(&name, &text);
            }
        }
        for shard in shards {
            pending.tried.entry(*shard).or_default().insert(member.replica);
        }
        Ok(())
    }
}

#[async_trait]
impl LeafClient for FanOut {
    fn budget(&self, tenant: &Tenant) -> Arc<ScanBudget> {
        Arc::new(ScanBudget::with_memory(
            u64::MAX,
            u64::MAX,
            self.memory.share(tenant, self.memory_limit(tenant)),
        ))
    }

    fn layout_start_unix_nano(&self, time_unix_nano: u64) -> u64 {
        let later = self.view.splits().into_iter().flat_map(|splits| splits.later);
        later
            .map(|(from, _)| from.start_unix_nano())
            .filter(|from| *from <= time_unix_nano)
            .max()
            .unwrap_or(0)
    }

    fn rollup_policy(&self, Tenant(tenant): &Tenant) -> RollupPolicy {
        let state = self.view.state();
        let tier = |resolution: Resolution| {
            let retention_seconds = state.rollup_retention_seconds(tenant, resolution)?;
            let floor_unix_nano = state.floor(&resolution.tenant(tenant), Signal::Metrics);
            Some((resolution, RollupTier { retention_seconds, floor_unix_nano }))
        };
        let tiers = Resolution::ALL.into_iter().filter_map(tier).collect();
        RollupPolicy { tiers, floor_unix_nano: state.floor(tenant, Signal::Metrics) }
    }

    async fn query(
        &self,
        tenant: &Tenant,
        request: LeafRequest,
        options: LeafOptions,
    ) -> Result<LeafResponses, QueryError> {
        let _timer = time_stage(&self.stages, Stage::FanOut);
        let wire = self.encode(tenant, &request, options)?;
        let timeout_ms = options.timeout_ms.unwrap_or(self.limits.timeout_ms).min(self.limits.timeout_ms);
        let time = QueryDeadline::after(timeout_ms);

        // Every shard starts as pending. It leaves that state once, so its rows cannot be counted twice.
        let mut known = self.shards_of(tenant, &request);
        if known.is_empty() {
            let reason = "the cluster has not placed its shards yet: not enough storage nodes have joined";
            return Err(QueryError::new(QueryErrorKind::Unavailable, reason));
        }
        let mut pending = RetryState {
            shards: known.clone(),
            complete_wait: READ_BARRIER_TIMEOUT,
            ..RetryState::default()
        };
        let budget = self.budget(tenant);
        let mut answer = LeafResponses { budget: budget.clone(), ..LeafResponses::default() };
        let mut exhausted = Vec::new();
        while !pending.shards.is_empty() {
            // Assign each pending shard to an untried replica. Each round reads the shard map again, because a
            // refusal may have updated it.
            let (leaves, without) = self.view.with_shard_map(|map| self.assign(map, &pending));
            pending.remove(without.iter().copied());
            exhausted.extend(without);

            // Query those replicas concurrently. The shards of a failed call stay pending for the next round.
            let complete_ms_max = pending.complete_wait.as_millis() as u64;
            let round = WireRequest { complete_ms_max, ..wire.clone() };
            let mut requested = self.query_leaves(leaves, &round, time.deadline, &budget);
            while let Some((member, shards, part)) = time.wait(requested.next()).await? {
                match part {
                    Ok(part) => {
                        pending.remove(shards);
                        part.add_to(&mut answer);
                    }
                    Err(LeafError::Failed(_)) if oteld_env::mutant("failed-leaf-counted-as-empty") => {
                        pending.remove(shards);
                    }
                    Err(error) => self.record_failure(member, &shards, error, &mut pending)?,
                }
            }

            // A response may have revealed a new shard layout (PROTOCOL, LAYOUTS). Query its shards too.
            if pending.shards.is_empty() {
                self.view.until_complete(LAYOUT_TIMEOUT).await;
                pending.shards = self.shards_of(tenant, &request);
                pending.shards.retain(|shard| known.binary_search(shard).is_err());
                known.extend(&pending.shards);
                known.sort_unstable();
            }
        }

        // No replica has served the exhausted shards completely. Take the rows that are available, with a warning.
        if !exhausted.is_empty() {
            self.query_partial(&exhausted, known.len(), &wire, &mut pending, &mut answer, time).await?;
        }
        if self.view.lacks_shards() {
            answer.incomplete.push(
                "the newest rows may be missing: this node has not received the new shard layout yet"
                    .to_owned(),
            );
        }
        record_warnings(&answer.incomplete);
        if self.is_internal { answer.require_complete() } else { Ok(answer) }
    }
}

/// Outcome of querying one storage node: the replica, its assigned shards and the result.
type LeafOutcome = (Member, Vec<Shard>, Result<LeafPart, LeafError>);

#[derive(Default)]
struct LeafPart {
    replies: Vec<LeafReply>,
    rows_scanned: u64,
    bytes_scanned: u64,
}

impl LeafPart {
    fn add_to(self, answer: &mut LeafResponses) {
        answer.value.extend(self.replies);
        answer.rows_scanned += self.rows_scanned;
        answer.bytes_scanned += self.bytes_scanned;
    }
}

enum LeafError {
    /// An error that fails the whole query instead of being retried on another replica.
    Query(QueryError),
    Failed(String),
    Refused(Refusal),
}

impl LeafError {
    fn text(text: impl Into<String>) -> Self {
        LeafError::Failed(text.into())
    }

    fn message(&self) -> String {
        match self {
            LeafError::Query(error) => error.message.clone(),
            LeafError::Failed(text) => text.clone(),
            LeafError::Refused(refusal) => serde_json::from_str::<QueryError>(&refusal.message)
                .map_or_else(|_| refusal.message.clone(), |error| error.message),
        }
    }
}

impl From<tonic::Status> for LeafError {
    fn from(status: tonic::Status) -> Self {
        LeafError::Failed(format!("node is unreachable ({})", status.message()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_shared_by_several_replicas_is_reported_once() {
        let mut failures = Failures::default();
        for (node, message) in
            [("s2", "no bucket"), ("s3", "timeout"), ("s1", "no bucket"), ("s2", "no bucket")]
        {
            failures.add(node, message);
        }
        assert_eq!(failures.summary(), "s1, s2: no bucket; s3: timeout");
    }
}
