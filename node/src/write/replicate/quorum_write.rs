//! A quorum write: sends one batch, with retries, until each shard in it is acknowledged by a majority of its
//! replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use oteld_cluster::shard_map::{Member, ShardConfig, Tally};
use oteld_columnar::batch::{Batch, PartRows, WriteRows};
use oteld_columnar::model::{Shard, Signal};
use oteld_env::Backoff;
use oteld_rpc::node::part_reply::Outcome;
use oteld_rpc::node::refusal::Reason;
use oteld_rpc::node::{AppendReply, Envelope, PartReply};
use oteld_types::{Epoch, ReplicaId};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use crate::peers::compression::OutgoingBatch;
use crate::peers::envelope::{envelope, epoch_with_config};
use crate::write::replicate::batch_queue::QueuedWrite;
use crate::write::replicate::replica_client::ReplicaError;
use crate::write::replicate::{ReplicaClients, ReplicaSetWrite};
use crate::write::request::{WriteError, WriteOutcome};

/// Larger batches are encoded on the blocking pool. On an async worker, they would delay all other requests.
const INLINE_ROWS_MAX: usize = 512;

/// Backoff before retrying replicas that did not acknowledge.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

/// Timeout for one round of appends, after which unresponsive replicas are retried.
const ROUND_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a batch is retried while a majority of replicas is unreachable or read-only; long enough for a restart, or for a
/// flush that frees space. The client then gets a retryable error, which is more informative than a timeout.
const OUTAGE_MAX: Duration = Duration::from_secs(2);

/// A batch that is being written, and the requests in it.
pub(super) struct QuorumWrite<'a> {
    replicas: &'a ReplicaClients,
    begun: Instant,
    deadline: Instant,
    outgoing: OutgoingBatch,
    /// Acknowledgement state of each request part (a request's rows for one shard), in batch order.
    parts: Vec<OpenPart>,
    requests: Vec<OpenRequest>,
}

struct OpenPart {
    /// Index in `QuorumWrite::requests` of the request that this part belongs to.
    request: usize,
    tally: Tally,
    /// The number of rows, or 0 once a replica has stored them for the first time. A single report of a duplicate proves
    /// nothing, because that replica may have pulled the rows from another.
    duplicate_rows: u64,
}

struct OpenRequest {
    /// Number of shards written by this request that have not reached a quorum yet.
    open: usize,
    written: WriteOutcome,
    /// Channel for the request's result; `None` once the result was sent.
    done: Option<oneshot::Sender<Result<WriteOutcome, WriteError>>>,
}

/// The reason why a batch is not acknowledged yet.
#[derive(Clone, Debug, Default)]
pub(super) struct QuorumFailure {
    /// One error message per failed replica.
    failures: Vec<String>,
}

impl QuorumFailure {
    pub(super) fn into_error(self, shards: usize) -> WriteError {
        let failures = if self.failures.is_empty() {
            "no response from the replicas yet".to_owned()
        } else {
            self.failures.join("; ")
        };
        let reason = format!(
            "no majority acknowledged {shards} shard(s) in time, and the outcome is unknown: send the same request \
             again ({failures})"
        );
        WriteError::Unavailable { reason }
    }
}

/// Outcome of one round of sending a batch to its replicas.
#[derive(Default)]
struct Round {
    /// The error message of each replica that did not acknowledge.
    failures: BTreeMap<ReplicaId, String>,
    /// Replicas that could not be connected to.
    unreachable: BTreeSet<ReplicaId>,
    /// Replicas that refused the batch, and have been read-only for [`OUTAGE_MAX`].
    read_only: BTreeSet<ReplicaId>,
    /// Whether the round timed out before all replicas responded.
    timed_out: bool,
    /// Whether a replica lacks shard configurations, which the next round must then include.
    need_entries: bool,
}

impl<'a> QuorumWrite<'a> {
    pub(super) async fn new(replicas: &'a ReplicaClients, signal: Signal, waiting: Vec<QueuedWrite>) -> Self {
        let begun = Instant::now();
        let deadline = waiting.iter().map(|waiting| waiting.deadline).max().unwrap_or(begun);
        let mut parts: Vec<(PartRows<WriteRows>, ShardConfig, usize)> = Vec::new();
        let mut requests = Vec::with_capacity(waiting.len());
        for (request, waiting) in waiting.into_iter().enumerate() {
            let ReplicaSetWrite { parts: set_write, entries, .. } = waiting.set_write;
            requests.push(OpenRequest {
                open: set_write.len(),
                written: WriteOutcome::default(),
                done: Some(waiting.done),
            });
            parts.extend(set_write.into_iter().zip(entries).map(|(part, entry)| (part, entry, request)));
        }
        // Match the order of parts in the encoded batch.
        parts.sort_by_key(|(part, ..)| (part.shard, part.request));
        let mut rows = Vec::with_capacity(parts.len());
        let mut open = Vec::with_capacity(parts.len());
        for (mut part, entry, request) in parts {
            part.epoch = entry.epoch.0;
            open.push(OpenPart { request, tally: Tally::new(entry), duplicate_rows: part.rows.len() as u64 });
            rows.push(part);
        }
        let is_small = rows.iter().map(|part| part.rows.len()).sum::<usize>() <= INLINE_ROWS_MAX;
        let has_remote = open.first().is_some_and(|part| replicas.has_remote(part.tally.entry()));
        let encode = move || {
            let outgoing = OutgoingBatch::new(Batch::encode_cached(signal, rows));
            if has_remote {
                outgoing.compressed_body();
            }
            outgoing
        };
        let outgoing = if is_small { encode() } else { replicas.env.tasks.blocking(encode).await };
        QuorumWrite { replicas, begun, deadline, outgoing, parts: open, requests }
    }

    /// Sends the batch, with retries, until every request has a result. Calls `report` with the failure of
    /// each round, and with `None` on completion.
    pub(super) async fn run(&mut self, report: &(dyn Fn(Option<QuorumFailure>) + Sync)) {
        let bytes = self.outgoing.batch().len_for(&|_| false);
        if bytes > self.replicas.batch_bytes_max {
            // Only small requests share a batch, so an oversized batch holds a single request.
            return self.refuse_as_too_large(bytes);
        }

        let mut backoff = RETRY_BACKOFF;
        let mut with_entries = false;
        loop {
            // Acknowledgements accumulate across rounds, and completed parts are not sent again.
            let round = self.round(with_entries).await;
            self.drop_completed();
            if self.parts.is_empty() {
                return report(None);
            }

            let problem = self.problem(&round);
            report(Some(problem.clone()));
            with_entries = round.need_entries;
            let newer = self.adopt_newer();

            // Fail before the deadline if a quorum stays out of reach, so that the client can try another
            // front, and a rule can send its alerts.
            if self.is_hopeless(&round) || Instant::now() + backoff.peek() >= self.deadline {
                return self.give_up(&problem);
            }

            // A configuration mismatch needs no backoff, because the next round corrects it.
            if !newer && !with_entries {
                tokio::time::sleep(backoff.next_delay(&self.replicas.env.random)).await;
            }
        }
    }

    fn refuse_as_too_large(&mut self, bytes: usize) {
        let reason = format!(
            "the encoded request is {bytes} bytes, over the replication limit of {} bytes: send it in several \
             requests",
            self.replicas.batch_bytes_max
        );
        for request in 0..self.requests.len() {
            self.respond(request, Err(WriteError::TooLarge { reason: reason.clone() }));
        }
    }

    /// Sends the batch to the replicas of all shards that still lack a quorum, and counts the
    /// acknowledgements. Returns early once every request has a result.
    async fn round(&mut self, with_entries: bool) -> Round {
        // A request that is still awaited afterwards held its pin meanwhile, so it has applied this revision (PROTOCOL, D8).
        let tombstone_revision = Some(self.replicas.view.oldest_tombstone_revision());
        self.drop_completed();

        // The blockers get the batch first, and the other replicas only once it can reach a quorum (PROTOCOL, F5).
        let mut blockers = self.blockers();
        let mut sends = FuturesUnordered::new();
        let mut withheld = Vec::new();
        let mut awaited = BTreeSet::new();
        for (replica, member) in self.members() {
            let envelope = Envelope { tombstone_revision, ..self.envelope(member, with_entries) };
            let batch = self.outgoing.clone();
            let client = self.replicas.to(member);
            let send = async move {
                let reply = match client {
                    Some(client) => client.append(envelope, batch).await,
                    None => Err(ReplicaError::Unreachable("the replica's address is unknown".to_owned())),
                };
                (replica, reply)
            };
            if blockers.is_empty() || blockers.contains(&replica) {
                awaited.insert(replica);
                sends.push(send);
            } else {
                withheld.push(send);
            }
        }

        // Do not wait for the slowest replica. If it misses the batch, it pulls the parts from its peers.
        let round_end = self.deadline.min(Instant::now() + ROUND_TIMEOUT);
        let mut round = Round::default();
        while self.requests.iter().any(|request| request.done.is_some()) {
            let Ok(next) = timeout_at(round_end, sends.next()).await else {
                round.timed_out = true;
                awaited.iter().for_each(|replica| self.replicas.failing.lock().record_failure(*replica));
                break;
            };
            let Some((replica, reply)) = next else { break };
            awaited.remove(&replica);
            let Some(parts) = self.accepted_parts(replica, reply, &mut round) else { continue };
            self.count(replica, &parts, &mut round);
            if blockers.remove(&replica) && self.is_possible_without(&blockers) {
                sends.extend(std::mem::take(&mut withheld));
            }
        }
        round
    }

    /// Returns the failing replicas that prevent a quorum of a shard in the batch, if one of them is read-only.
    fn blockers(&self) -> BTreeSet<ReplicaId> {
        let failing = self.replicas.failing.lock();
        self.parts.iter().filter_map(|part| failing.blockers(part.tally.entry())).flatten().collect()
    }

    /// The replicas of all shards in the batch that have not reached a quorum yet.
    fn members(&self) -> BTreeMap<ReplicaId, Member> {
        let open = self.parts.iter().filter(|part| !part.tally.is_complete());
        open.flat_map(|part| part.tally.entry().members()).map(|member| (member.replica, member)).collect()
    }

    fn envelope(&self, member: Member, with_entries: bool) -> Envelope {
        let shards = if with_entries {
            let parts = self.outgoing.batch().parts().iter().zip(&self.parts);
            let entries: BTreeMap<Shard, &ShardConfig> =
                parts.map(|(header, part)| (header.shard, part.tally.entry())).collect();
            entries.into_iter().map(|(shard, entry)| epoch_with_config(shard, entry)).collect()
        } else {
            Vec::new()
        };
        let cluster = self.replicas.view.cluster_id().unwrap_or_default();
        envelope(cluster, None, member.replica, shards)
    }

    /// Records the state of the replica that a reply shows. Returns the outcomes of the parts, unless the whole append failed.
    fn accepted_parts(
        &self,
        replica: ReplicaId,
        reply: Result<AppendReply, ReplicaError>,
        round: &mut Round,
    ) -> Option<Vec<PartReply>> {
        let mut failing = self.replicas.failing.lock();
        let message = match reply {
            Ok(AppendReply { refusal: None, parts, .. }) => {
                if parts.iter().any(|part| part.outcome() == Outcome::Acknowledged && !part.was_there) {
                    failing.record_success(replica);
                }
                return Some(parts);
            }
            Ok(AppendReply { refusal: Some(refusal), .. }) => {
                if refusal.reason() == Reason::ReadOnly
                    && failing.record_read_only(replica, Instant::now()) >= OUTAGE_MAX
                {
                    round.read_only.insert(replica);
                }
                refusal.message
            }
            Err(error) => {
                if matches!(error, ReplicaError::Unreachable(_)) {
                    round.unreachable.insert(replica);
                }
                error.to_string()
            }
        };
        failing.record_failure(replica);
        round.failures.insert(replica, message);
        None
    }

    fn count(&mut self, replica: ReplicaId, parts: &[PartReply], round: &mut Round) {
        // Replies are positional: they follow the order of the parts in the batch.
        let mut problem = None;
        for (index, part) in parts.iter().enumerate().take(self.parts.len()) {
            match part.outcome() {
                Outcome::Acknowledged => self.acknowledge(index, part, replica),
                Outcome::Conflict => {
                    let reason =
                        "the idempotency key was already used for a request with a different body".into();
                    self.respond(self.parts[index].request, Err(WriteError::Conflict { reason }));
                }
                Outcome::Stale => {
                    problem = Some("the replica has a newer shard map");
                    // Only the view changes here. `adopt_newer` restarts the count after the round.
                    if let Ok(entry) = ShardConfig::decode(&part.entry) {
                        self.replicas.view.adopt(self.outgoing.batch().parts()[index].shard, &entry);
                    }
                }
                Outcome::NeedEntry => {
                    problem = Some("the replica has not received its shard configuration yet");
                    round.need_entries = true;
                }
                Outcome::NotMember => problem = Some("the node is no longer a replica of the shard"),
                Outcome::Unspecified => problem = Some("the replica returned an unknown append outcome"),
            }
        }
        if let Some(problem) = problem {
            round.failures.insert(replica, problem.into());
        }
    }

    /// Counts a replica's acknowledgement of a request's rows for one shard. The request succeeds once all
    /// its shards have a quorum (PROTOCOL, F1 and F3).
    fn acknowledge(&mut self, part: usize, reply: &PartReply, replica: ReplicaId) {
        let OpenPart { request: index, tally, duplicate_rows } = &mut self.parts[part];
        if tally.is_complete() {
            return;
        }
        tally.acknowledge(Epoch(reply.epoch), replica);
        let request = &mut self.requests[*index];
        let index = *index;
        if !reply.was_there {
            *duplicate_rows = 0;
        }
        if tally.is_complete() {
            request.written.duplicate_rows += *duplicate_rows;
            request.open -= 1;
            if request.open == 0 {
                let written = request.written;
                self.respond(index, Ok(written));
            }
        }
    }

    fn respond(&mut self, request: usize, outcome: Result<WriteOutcome, WriteError>) {
        if let Some(done) = self.requests[request].done.take() {
            // The caller may have stopped waiting.
            let _ = done.send(outcome);
        }
    }

    /// Removes the request parts that need no resend from the batch. A part is done once it has a quorum, or
    /// its request has a result or was cancelled.
    fn drop_completed(&mut self) {
        for request in &mut self.requests {
            request.done.take_if(|done| done.is_closed());
        }
        let is_open =
            |part: &OpenPart| !part.tally.is_complete() && self.requests[part.request].done.is_some();
        let open: Vec<usize> = (0..self.parts.len()).filter(|part| is_open(&self.parts[*part])).collect();
        if open.len() == self.parts.len() {
            return;
        }
        if !open.is_empty() {
            let batch = self.outgoing.batch().select(&open).expect("a locally encoded batch is valid");
            self.outgoing = OutgoingBatch::new(batch);
        }
        let mut index = 0;
        self.parts.retain(|_| {
            index += 1;
            open.binary_search(&(index - 1)).is_ok()
        });
    }

    /// Updates the batch to the latest known shard configurations. Returns whether any changed
    /// (PROTOCOL, F2).
    fn adopt_newer(&mut self) -> bool {
        let mut newer = false;
        for (header, part) in self.outgoing.batch().parts().iter().zip(&mut self.parts) {
            if let Some(entry) = self.replicas.view.shard_config(header.shard) {
                newer |= part.tally.adopt(&entry);
            }
        }
        if newer {
            let shards = self.outgoing.batch().parts().iter().map(|part| part.shard);
            let epochs: BTreeMap<Shard, u64> =
                shards.zip(&self.parts).map(|(shard, part)| (shard, part.tally.entry().epoch.0)).collect();
            self.outgoing = OutgoingBatch::new(self.outgoing.batch().with_epoch(&|shard| epochs[&shard]));
        }
        newer
    }

    /// Whether lasting failures make a quorum impossible for any shard in the batch.
    fn is_hopeless(&self, round: &Round) -> bool {
        let unreachable = round.unreachable.iter().filter(|_| self.begun.elapsed() >= OUTAGE_MAX);
        !self.is_possible_without(&round.read_only.iter().chain(unreachable).copied().collect())
    }

    fn is_possible_without(&self, replicas: &BTreeSet<ReplicaId>) -> bool {
        self.parts.iter().all(|part| part.tally.entry().quorum().is_possible_without(replicas))
    }

    fn problem(&self, round: &Round) -> QuorumFailure {
        let name = |replica: &ReplicaId| self.replicas.view.name_of(*replica);
        let failures = round.failures.iter().map(|(replica, why)| format!("{}: {why}", name(replica)));
        let silent = round.timed_out.then(|| "some replicas did not respond in time".to_owned());
        QuorumFailure { failures: failures.chain(silent).collect() }
    }

    fn give_up(&mut self, problem: &QuorumFailure) {
        for request in 0..self.requests.len() {
            let open = self.requests[request].open;
            self.respond(request, Err(problem.clone().into_error(open)));
        }
    }
}
