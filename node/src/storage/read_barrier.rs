//! The read barrier that a storage node passes before scanning (PROTOCOL, R1 to R4). It ensures that the
//! pinned snapshot contains every write acknowledged before the query, and that every row in it is durable on
//! a quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use oteld_cluster::shard_map::ShardConfig;
use oteld_columnar::model::Shard;
use oteld_rpc::node::refusal::Reason;
use oteld_rpc::node::{CheckRequest, Envelope, Refusal, ShardEpoch, WriteBackRequest};
use oteld_store::{Pin, Store};
use oteld_types::LogPrefix;
use tokio::time::{Instant, timeout_at};

use crate::cluster_view::ClusterView;
use crate::peers::READ_BARRIER_TIMEOUT;
use crate::peers::connections::Peers;
use crate::peers::envelope::{envelope, epoch_only, epoch_with_config, needed_configs, shard_epochs};
use crate::peers::positions::{from_wire, to_wire};
use crate::peers::selector::{ReplicaSelector, Suspicion};
use crate::storage::fence::Fence;
use crate::storage::read_quorum::{QuorumChoice, QuorumPeer, choose_quorum, is_quorum};
use crate::storage::replication::fetchers::{CatchUpError, Fetchers};

/// Minimum wait for the chosen peers before contacting the others.
pub(super) const HEDGE_DELAY_MIN: Duration = Duration::from_millis(20);

/// Interval at which a barrier checks whether the store has received the tombstones that a peer has.
const TOMBSTONE_POLL: Duration = Duration::from_millis(5);

/// Synchronizes a replica with a read quorum before a query, so that the query sees all acknowledged writes.
#[derive(Clone)]
pub struct ReadBarrier {
    pub store: Store,
    pub fence: Arc<Fence>,
    pub fetchers: Arc<Fetchers>,
    pub view: ClusterView,
    pub connections: Peers,
    pub selector: Arc<ReplicaSelector>,
}

/// One round of a read barrier: a pinned snapshot, and the progress of replicating its rows to a quorum
/// (PROTOCOL, R3).
struct Round {
    pin: Pin,
    /// The peers that this store had caught up with before pinning.
    checked: BTreeSet<QuorumPeer>,
    /// The number of peers that were asked to hold the pinned snapshot's rows.
    asked: usize,
    /// Peers known to hold every row of the pinned snapshot.
    agreed: BTreeSet<QuorumPeer>,
    has_failed: bool,
}

/// Result of one read barrier step: catching up with a peer (`Checked`), or having the peer catch up with
/// this store (`WrittenBack`).
enum Step {
    Checked(QuorumPeer, Result<Option<LogPrefix>, StepError>),
    WrittenBack(usize, QuorumPeer, Result<(), StepError>),
}

/// The shards of a query, with their configurations at its start.
type Configs<'a> = &'a [(&'a Shard, &'a ShardConfig)];

impl ReadBarrier {
    /// Returns a snapshot of `shards` that contains all acknowledged writes and is durable on a quorum.
    ///
    /// Catches up with a minimal quorum of peers, pins a snapshot, then has those peers replicate it (write-back).
    /// If that fails or is slow, contacts the other peers, and pins again with those that have responded. The
    /// read quorum is thus chosen dynamically (PROTOCOL, R1). The quorum that holds the snapshot may be another one, so a
    /// replica with a full disk can read from a peer that is behind it, and rely on one that is ahead (PROTOCOL, R3).
    ///
    /// # Errors
    /// - Newer shard configurations exist: the front node must restart the query.
    /// - `INCOMPLETE`, listing the shards without a quorum: the front node tries other replicas
    ///   (PROTOCOL, R4).
    pub async fn complete(&self, shards: &[Shard], deadline: Instant) -> Result<Pin, Refusal> {
        let configs = self.fence.shard_configs();
        let mut entries = Vec::with_capacity(shards.len());
        entries.extend(shards.iter().filter_map(|shard| configs.get_key_value(shard)));
        let configs = entries.iter().map(|(_, entry)| *entry);
        let QuorumChoice { chosen, spare } =
            choose_quorum(self.fence.me(), configs, |node| self.selector.rank(node));
        let mut attempt = Attempt {
            barrier: self,
            entries: &entries,
            deadline: deadline.min(Instant::now() + READ_BARRIER_TIMEOUT),
            hedge_at: Instant::now() + self.selector.hedge_delay(),
            steps: FuturesUnordered::new(),
            awaited: BTreeSet::new(),
            overdue: BTreeSet::new(),
            spare,
            checked: BTreeSet::new(),
            ahead: BTreeSet::new(),
            confirmed: BTreeMap::new(),
            rounds: Vec::new(),
            failures: Vec::new(),
        };
        chosen.into_iter().for_each(|peer| attempt.check(peer));
        attempt.run().await
    }

    /// Waits until the store has the tombstones of `revision` (PROTOCOL, D6).
    ///
    /// # Errors
    /// `INCOMPLETE` for all `shards` at the deadline.
    pub async fn await_tombstones(
        &self,
        revision: u64,
        shards: &[Shard],
        deadline: Instant,
    ) -> Result<(), Refusal> {
        if self.has_tombstones(revision, deadline).await {
            return Ok(());
        }
        let configs = self.fence.shard_configs();
        Err(Refusal {
            reason: Reason::Incomplete.into(),
            message: "the query needs a deletion that this replica has not received".into(),
            shards: shards.iter().filter_map(|shard| Some(epoch_only(*shard, configs.get(shard)?))).collect(),
        })
    }

    /// Returns whether the store has the tombstones of `revision` by the deadline. They are on their way from the meta group,
    /// unless this node is cut off from it.
    async fn has_tombstones(&self, revision: u64, deadline: Instant) -> bool {
        while self.store.tombstone_revision() < revision {
            if Instant::now() >= deadline {
                return false;
            }
            tokio::time::sleep(TOMBSTONE_POLL).await;
        }
        true
    }

    /// Fails if a shard's epoch changed since the query began. The snapshot could then hold rows that a shard
    /// move does not copy to the new replicas, and a later query could miss them.
    fn check_epochs_unchanged(&self, entries: Configs<'_>) -> Result<(), Refusal> {
        let changed = self.fence.changed_since(entries);
        let shards: Vec<ShardEpoch> =
            changed.iter().map(|(shard, own)| epoch_with_config(*shard, own)).collect();
        if shards.is_empty() {
            return Ok(());
        }
        Err(Refusal {
            reason: Reason::Stale.into(),
            message: "shard epochs changed during the query".into(),
            shards,
        })
    }

    /// Requests `peer`'s position, and waits until this store has pulled up to it (PROTOCOL, R2). Returns the
    /// prefix of this store's WAL that `peer` already holds, if it holds all that was published.
    async fn check_and_pull(
        &self,
        peer: QuorumPeer,
        entries: Configs<'_>,
        deadline: Instant,
    ) -> Result<Option<LogPrefix>, StepError> {
        let _in_flight = self.selector.begin(peer.node);
        let address = self.view.address(peer.node).ok_or(StepError::Text("has no known address"))?;
        let published = self.store.published();
        let mut carried = BTreeSet::new();
        let reply = loop {
            let envelope = Some(self.envelope(peer, entries, &carried));
            let request = CheckRequest { envelope, position: Some(to_wire(published)) };
            let reply = self.connections.client(&address).check(request).await?.into_inner();
            match reply.refusal {
                // The peer lacks shard configurations: include them in the next request.
                Some(refusal) if !needed_configs(&refusal).is_subset(&carried) => {
                    carried = needed_configs(&refusal)
                }
                Some(refusal) => return Err(StepError::Refused(refusal)),
                None => break reply,
            }
        };
        if !self.has_tombstones(reply.tombstone_revision, deadline).await {
            return Err(StepError::Text("knows of a deletion that this replica has not received"));
        }
        let confirmed = reply.caught_up.then_some(published);
        if oteld_env::mutant("pull-skipped") {
            return Ok(confirmed);
        }

        // The background fetchers do the pulling; the barrier only waits for their cursors.
        let position = reply.position.map(from_wire).unwrap_or_default();
        let shared = entries.iter().filter(|(_, entry)| peer.covers(entry)).map(|(shard, _)| **shard);
        let shared = shared.collect();
        match self.fetchers.await_caught_up(peer.replica, &shared, &position, deadline).await {
            Ok(()) => Ok(confirmed),
            Err(CatchUpError::ReadOnly(reason)) => Err(StepError::ReadOnly(reason)),
            Err(CatchUpError::Timeout) => Err(StepError::Text(
                "responded, but this replica did not catch up with its WAL position in time",
            )),
        }
    }

    async fn write_back(
        &self,
        peer: QuorumPeer,
        entries: Configs<'_>,
        position: LogPrefix,
        deadline: Instant,
    ) -> Result<(), StepError> {
        let result = async {
            let address = self.view.address(peer.node).ok_or(StepError::Text("has no known address"))?;
            let request = WriteBackRequest {
                envelope: Some(self.envelope(peer, entries, &BTreeSet::new())),
                position: Some(to_wire(position)),
            };
            let mut client = self.connections.client(&address);
            let reply = timeout_at(deadline, client.write_back(request)).await;
            let reply = reply.map_err(|_| StepError::Text("did not respond in time"))??.into_inner();
            reply.refusal.map_or(Ok(()), |refusal| Err(StepError::Refused(refusal)))
        };
        result.await
    }

    /// Builds the RPC header for a message to `peer`, listing the shards that it covers.
    fn envelope(&self, peer: QuorumPeer, entries: Configs<'_>, carried: &BTreeSet<Shard>) -> Envelope {
        let shared = entries.iter().copied().filter(|(_, entry)| peer.covers(entry));
        let shards = shard_epochs(shared, carried);
        envelope(self.fence.cluster(), Some(self.fence.me()), peer.replica, shards)
    }
}

/// The state of one read barrier.
struct Attempt<'a> {
    barrier: &'a ReadBarrier,
    entries: Configs<'a>,
    deadline: Instant,
    /// When to stop relying on the peers contacted so far.
    hedge_at: Instant,
    /// The operations in flight on peers.
    steps: FuturesUnordered<BoxFuture<'a, Step>>,
    /// The peers with an operation in flight, until the spare peers are contacted.
    awaited: BTreeSet<QuorumPeer>,
    /// The peers that were awaited when the hedge delay passed.
    overdue: BTreeSet<QuorumPeer>,
    spare: Vec<QuorumPeer>,
    /// The peers whose positions this store has pulled.
    checked: BTreeSet<QuorumPeer>,
    /// The peers with rows that this read-only store cannot pull. They count only towards the quorum that holds the snapshot.
    ahead: BTreeSet<QuorumPeer>,
    /// The prefix of this store's WAL that a peer held when it was checked.
    confirmed: BTreeMap<QuorumPeer, LogPrefix>,
    rounds: Vec<Round>,
    failures: Vec<String>,
}

impl Attempt<'_> {
    async fn run(mut self) -> Result<Pin, Refusal> {
        let started = Instant::now();
        let selector = &self.barrier.selector;
        loop {
            // If a chosen peer fails or is slow, check all others, so that the fastest ones form the quorum.
            let is_late = self.hedge_at <= Instant::now();
            if !self.spare.is_empty() && (is_late || !self.failures.is_empty()) {
                self.overdue.extend(self.awaited.iter().filter(|_| is_late));
                std::mem::take(&mut self.spare).into_iter().for_each(|peer| self.check(peer));
            }
            if self.is_round_due(is_late) {
                self.start_round()?;
            }

            // Earlier rounds keep running: any pin that is durable on a quorum is valid (PROTOCOL, R3).
            let done = self
                .rounds
                .iter()
                .position(|round| self.is_quorum(&round.agreed) && self.is_quorum(&round.checked));
            if let Some(done) = done {
                let Round { pin, agreed, .. } = self.rounds.swap_remove(done);
                let slow =
                    self.overdue.iter().filter(|peer| agreed.iter().all(|other| other.node != peer.node));
                slow.for_each(|peer| selector.suspect(peer.node, Suspicion::Slow));
                selector.record_latency(started.elapsed());
                return Ok(pin);
            }

            // The hedge timer matters only if more peers can be included.
            let can_hedge = self.has_unasked_peers() || !self.spare.is_empty();
            let wake = if can_hedge { self.hedge_at.min(self.deadline) } else { self.deadline };
            match timeout_at(wake, self.steps.next()).await {
                Ok(Some(step)) => self.record(step)?,
                Ok(None) if self.has_unasked_peers() => {}
                Ok(None) => break,
                Err(_) if Instant::now() < self.deadline => {}
                Err(_) => {
                    self.failures.push("other replicas did not respond in time".into());
                    break;
                }
            }
        }
        Err(self.incomplete())
    }

    fn check(&mut self, peer: QuorumPeer) {
        let check = self.barrier.check_and_pull(peer, self.entries, self.deadline);
        self.steps.push(check.map(move |result| Step::Checked(peer, result)).boxed());
        self.awaited.insert(peer);
    }

    /// Returns whether a peer was checked, or found to be ahead, since the last round began.
    fn has_unasked_peers(&self) -> bool {
        self.rounds.last().map_or(0, |round| round.asked) < self.checked.len() + self.ahead.len()
    }

    /// A round starts as soon as a quorum is checked. If progress stalls, another starts with the peers checked so
    /// far. One without a quorum of all shards narrows down the shards that a refusal lists.
    fn is_round_due(&self, is_late: bool) -> bool {
        let last = self.rounds.last();
        let is_stuck = is_late || self.steps.is_empty() || last.is_some_and(|round| round.has_failed);
        is_stuck && self.has_unasked_peers()
            || !last.is_some_and(|round| self.is_quorum(&round.checked)) && self.is_quorum(&self.checked)
    }

    fn is_quorum(&self, peers: &BTreeSet<QuorumPeer>) -> bool {
        self.without_quorum(peers).next().is_none()
    }

    /// Yields the shards for which this store and `peers` do not form a quorum.
    fn without_quorum(&self, peers: &BTreeSet<QuorumPeer>) -> impl Iterator<Item = Shard> {
        let me = self.barrier.fence.me();
        self.entries.iter().filter(move |(_, entry)| !is_quorum(entry, me, peers)).map(|(shard, _)| **shard)
    }

    /// Pins a snapshot and asks every peer that has responded to replicate up to its position, unless the peer already has.
    fn start_round(&mut self) -> Result<(), Refusal> {
        let barrier = self.barrier;
        let pin = barrier.store.pin();
        barrier.check_epochs_unchanged(self.entries)?;
        let position = barrier.store.published_up_to(pin.position());
        let number = self.rounds.len();
        let mut agreed = BTreeSet::new();
        for &peer in self.checked.iter().chain(&self.ahead) {
            if self.confirmed.get(&peer).is_some_and(|prefix| prefix.covers(&position))
                || oteld_env::mutant("hold-skipped")
            {
                agreed.insert(peer);
                continue;
            }
            let written = barrier.write_back(peer, self.entries, position, self.deadline);
            self.steps.push(written.map(move |result| Step::WrittenBack(number, peer, result)).boxed());
            self.awaited.insert(peer);
        }
        let asked = self.checked.len() + self.ahead.len();
        self.rounds.push(Round { pin, checked: self.checked.clone(), asked, agreed, has_failed: false });
        self.hedge_at = Instant::now() + barrier.selector.hedge_delay();
        Ok(())
    }

    fn record(&mut self, step: Step) -> Result<(), Refusal> {
        let (Step::Checked(peer, _) | Step::WrittenBack(_, peer, _)) = step;
        self.awaited.remove(&peer);
        let error = match step {
            Step::Checked(_, Ok(confirmed)) => {
                self.checked.insert(peer);
                self.confirmed.extend(confirmed.map(|prefix| (peer, prefix)));
                return Ok(());
            }
            Step::WrittenBack(round, _, Ok(())) => {
                self.rounds[round].agreed.insert(peer);
                return Ok(());
            }
            Step::Checked(_, Err(error)) => error,
            Step::WrittenBack(round, _, Err(error)) => {
                self.rounds[round].has_failed = true;
                error
            }
        };

        // A refusal that names shards is an epoch mismatch and ends the barrier. After any other failure, the
        // remaining peers may still form a quorum.
        let ReadBarrier { selector, view, .. } = self.barrier;
        match error {
            StepError::Refused(refusal) if !refusal.shards.is_empty() => return Err(refusal),
            StepError::ReadOnly(_) => _ = self.ahead.insert(peer),
            StepError::Rpc(_) => selector.suspect(peer.node, Suspicion::Unreachable),
            StepError::Refused(_) | StepError::Text(_) => selector.suspect(peer.node, Suspicion::Refuses),
        }
        self.overdue.remove(&peer);
        self.failures.push(format!("{} {}", view.name_of(peer.replica), error.text()));
        Ok(())
    }

    /// Builds the `INCOMPLETE` refusal, listing the shards without a read quorum and the causes.
    fn incomplete(mut self) -> Refusal {
        let mut failures = std::mem::take(&mut self.failures);
        let entries = self.entries;
        let missing = |round: &Round| {
            BTreeSet::from_iter(self.without_quorum(&round.checked).chain(self.without_quorum(&round.agreed)))
        };
        let all = || entries.iter().map(|(shard, _)| **shard).collect();
        let shards = self.rounds.iter().map(missing).min_by_key(BTreeSet::len).unwrap_or_else(all);
        failures.sort();
        failures.dedup();
        let message = format!(
            "{} of {} shards could not reach a read quorum: {}",
            shards.len(),
            entries.len(),
            failures.join("; ")
        );
        let without_quorum = entries.iter().filter(|(shard, _)| shards.contains(*shard));
        let shards = without_quorum.map(|(shard, entry)| epoch_only(**shard, entry)).collect();
        Refusal { reason: Reason::Incomplete.into(), message, shards }
    }
}

enum StepError {
    Text(&'static str),
    Rpc(tonic::Status),
    Refused(Refusal),
    /// The local store is read-only, for the given reason.
    ReadOnly(String),
}

impl StepError {
    fn text(&self) -> String {
        match self {
            StepError::Text(text) => (*text).to_owned(),
            StepError::Rpc(status) => format!("cannot be reached ({})", status.message()),
            StepError::Refused(refusal) => format!("refused ({})", refusal.message),
            StepError::ReadOnly(reason) => {
                format!("has rows that this read-only replica cannot store ({reason})")
            }
        }
    }
}

impl From<tonic::Status> for StepError {
    fn from(status: tonic::Status) -> Self {
        StepError::Rpc(status)
    }
}
