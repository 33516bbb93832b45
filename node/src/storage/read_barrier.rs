//! The read barrier that a storage node passes before scanning (PROTOCOL, R1 to R4). It ensures that the
//! pinned snapshot contains every write acknowledged before the query, and that every row in it is durable on
//! a quorum.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use oteld_cluster::shard_map::{Member, ShardConfig};
use oteld_rpc::node::refusal::Reason;
use oteld_rpc::node::{CheckRequest, Envelope, Refusal, ShardEpoch, WriteBackRequest};
use oteld_store::model::Shard;
use oteld_store::{Pin, Store};
use oteld_types::{LogPrefix, ReplicaId};
use tokio::time::{Instant, timeout_at};

use crate::cluster_view::ClusterView;
use crate::peers::READ_BARRIER_TIMEOUT;
use crate::peers::connections::Peers;
use crate::peers::envelope::{envelope, epoch_only, epoch_with_config, needed_configs, shard_epochs};
use crate::peers::positions::{from_wire, to_wire};
use crate::storage::fence::Fence;
use crate::storage::replication::fetchers::Fetchers;

/// Hedging delay. If a read barrier attempt has no quorum after this long, a new attempt starts that includes
/// the replicas that responded in the meantime.
const HEDGE: Duration = Duration::from_millis(250);

/// Synchronizes a replica with a read quorum before a query, so that the query sees all acknowledged writes.
#[derive(Clone)]
pub struct ReadBarrier {
    pub store: Store,
    pub fence: Arc<Fence>,
    pub fetchers: Arc<Fetchers>,
    pub view: ClusterView,
    pub connections: Peers,
}

/// One attempt at the read barrier: a pinned snapshot, and the progress of replicating its rows to a quorum
/// (PROTOCOL, R3).
struct Round {
    pin: Pin,
    /// Peers that were asked to replicate the pinned snapshot's rows. These are the peers that this store had
    /// caught up with before pinning.
    asked: BTreeSet<Member>,
    /// Replicas known to hold every row of the pinned snapshot, including this store.
    agreed: BTreeSet<ReplicaId>,
    has_failed: bool,
}

/// Result of one read barrier step: catching up with a peer (`Checked`), or having the peer catch up with
/// this store (`WrittenBack`).
enum Step {
    Checked(Member, Result<(), StepError>),
    WrittenBack(usize, Member, Result<(), StepError>),
}

/// The shards of a query, with their configurations at its start.
type Configs<'a> = &'a [(&'a Shard, &'a ShardConfig)];

/// The read barrier's in-flight operations on peer replicas.
type Steps<'a> = FuturesUnordered<BoxFuture<'a, Step>>;

impl ReadBarrier {
    /// Returns a snapshot of `shards` that contains all acknowledged writes and is durable on a quorum.
    ///
    /// Catches up with the peers, pins a snapshot, then has those peers replicate it (write-back). If that
    /// fails or is slow, pins again and includes peers that have responded since. The read quorum is thus
    /// chosen dynamically (PROTOCOL, R1).
    ///
    /// # Errors
    /// - Newer shard configurations exist: the front node must restart the query.
    /// - `INCOMPLETE`, listing the shards without a quorum: the front node tries other replicas
    ///   (PROTOCOL, R4).
    pub async fn complete(&self, shards: &[Shard], deadline: Instant) -> Result<Pin, Refusal> {
        let deadline = deadline.min(Instant::now() + READ_BARRIER_TIMEOUT);
        let configs = self.fence.shard_configs();
        let mut entries = Vec::with_capacity(shards.len());
        entries.extend(shards.iter().filter_map(|shard| configs.get_key_value(shard)));
        let entries = &entries[..];
        let mut members = BTreeSet::new();
        for same in entries.chunk_by(|(_, a), (_, b)| (&a.old, &a.new) == (&b.old, &b.new)) {
            members
                .extend(same[0].1.members().into_iter().filter(|member| member.replica != self.fence.me()));
        }

        // Check all peers at once, so that the fastest ones form the quorum. A peer counts as checked once
        // this replica has pulled up to its position (PROTOCOL, R2).
        let mut steps = Steps::new();
        for member in members {
            let check = self.check_and_pull(member, entries, deadline);
            steps.push(check.map(move |result| Step::Checked(member, result)).boxed());
        }

        let mut checked = BTreeSet::new();
        let mut rounds: Vec<Round> = Vec::new();
        let mut failures = Vec::new();
        let mut patience = Instant::now() + HEDGE;
        loop {
            // Pin as soon as a quorum is checked. If progress stalls, hedge with the peers checked so far,
            // unless the last round already included them all.
            let last = rounds.last();
            let is_stuck =
                steps.is_empty() || patience <= Instant::now() || last.is_some_and(|r| r.has_failed);
            let is_due = match last {
                None => self.is_quorum(entries, &checked) || is_stuck && !checked.is_empty(),
                Some(round) => is_stuck && round.asked != checked,
            };
            if is_due {
                patience = Instant::now() + HEDGE;
                self.start_round(entries, &checked, &mut rounds, &mut steps, deadline)?;
            }

            // Earlier rounds keep running: any pin that is durable on a quorum is valid (PROTOCOL, R3).
            let done = rounds.iter().position(|round| missing(entries, &round.agreed).is_empty());
            if let Some(done) = done {
                return Ok(rounds.swap_remove(done).pin);
            }

            // The hedge timer matters only if a new round would include more peers.
            let has_more = rounds.last().map_or(!checked.is_empty(), |round| round.asked != checked);
            let wake = if has_more { patience.min(deadline) } else { deadline };
            match timeout_at(wake, steps.next()).await {
                Ok(Some(step)) => self.record_step(step, &mut checked, &mut rounds, &mut failures)?,
                Ok(None) if has_more => {}
                Ok(None) => break,
                Err(_) if Instant::now() < deadline => {}
                Err(_) => {
                    failures.push("other replicas did not respond in time".into());
                    break;
                }
            }
        }
        Err(self.incomplete(entries, &rounds, failures))
    }

    fn is_quorum(&self, entries: Configs<'_>, checked: &BTreeSet<Member>) -> bool {
        let replicas = checked.iter().map(|member| member.replica).chain([self.fence.me()]).collect();
        missing(entries, &replicas).is_empty()
    }

    /// Pins a snapshot and asks every replica in `checked` to replicate up to its position.
    fn start_round<'a>(
        &'a self,
        entries: Configs<'a>,
        checked: &BTreeSet<Member>,
        rounds: &mut Vec<Round>,
        steps: &mut Steps<'a>,
        deadline: Instant,
    ) -> Result<(), Refusal> {
        let pin = self.store.pin();
        self.check_epochs_unchanged(entries)?;
        let position = self.store.published_up_to(pin.position());
        for member in checked {
            let member = *member;
            let number = rounds.len();
            let written = self.write_back(member, entries, position, deadline);
            steps.push(written.map(move |result| Step::WrittenBack(number, member, result)).boxed());
        }
        let mut agreed = BTreeSet::from([self.fence.me()]);
        if oteld_env::mutant("hold-skipped") {
            agreed.extend(checked.iter().map(|member| member.replica));
        }
        rounds.push(Round { pin, asked: checked.clone(), agreed, has_failed: false });
        Ok(())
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

    fn record_step(
        &self,
        step: Step,
        checked: &mut BTreeSet<Member>,
        rounds: &mut [Round],
        failures: &mut Vec<String>,
    ) -> Result<(), Refusal> {
        let (member, error) = match step {
            Step::Checked(member, Ok(())) => {
                checked.insert(member);
                return Ok(());
            }
            Step::WrittenBack(round, member, Ok(())) => {
                rounds[round].agreed.insert(member.replica);
                return Ok(());
            }
            Step::Checked(member, Err(error)) => (member, error),
            Step::WrittenBack(round, member, Err(error)) => {
                rounds[round].has_failed = true;
                (member, error)
            }
        };

        // A refusal that names shards is an epoch mismatch and ends the barrier. After any other failure, the
        // remaining peers may still form a quorum.
        match error {
            StepError::Refused(refusal) if !refusal.shards.is_empty() => Err(refusal),
            error => {
                failures.push(format!("{} {}", self.view.name_of(member.replica), error.text()));
                Ok(())
            }
        }
    }

    /// Builds the `INCOMPLETE` refusal, listing the shards without a read quorum and the causes.
    fn incomplete(&self, entries: Configs<'_>, rounds: &[Round], mut failures: Vec<String>) -> Refusal {
        let missing = |round: &Round| missing(entries, &round.agreed);
        let all = || entries.iter().map(|(shard, _)| **shard).collect();
        let shards: Vec<Shard> = rounds.iter().map(missing).min_by_key(Vec::len).unwrap_or_else(all);
        failures.sort();
        failures.dedup();
        let message = format!(
            "{} of {} shards could not reach a read quorum: {}",
            shards.len(),
            entries.len(),
            failures.join("; ")
        );
        let without_quorum = entries.iter().filter(|(shard, _)| shards.contains(shard));
        let shards = without_quorum.map(|(shard, entry)| epoch_only(**shard, entry)).collect();
        Refusal { reason: Reason::Incomplete.into(), message, shards }
    }

    async fn check_and_pull(
        &self,
        member: Member,
        entries: Configs<'_>,
        deadline: Instant,
    ) -> Result<(), StepError> {
        let result = async {
            let address = self.view.address(member.node).ok_or(StepError::Text("has no known address"))?;
            let mut carried = BTreeSet::new();
            let reply = loop {
                let request = CheckRequest { envelope: Some(self.envelope(member, entries, &carried)) };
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
            if oteld_env::mutant("pull-skipped") {
                return Ok(());
            }

            // The background fetchers do the pulling; the barrier only waits for their cursors.
            let position = reply.position.map(from_wire).unwrap_or_default();
            let shared =
                entries.iter().filter(|(_, entry)| entry.has(member.replica)).map(|(shard, _)| **shard);
            let shared = shared.collect();
            tokio::select! {
                            biased;
                            held = self.fetchers.await_caught_up(member.replica, &shared, &position, deadline) => if held {
            Ok(())
            } else {
            Err(StepError::Text("responded, but this replica did not catch up with its WAL position in time"))
            },
                            // A read-only store cannot catch up. Fail fast, so that the front tries another replica.
                            reason = self.store.until_read_only() => Err(StepError::ReadOnly(reason)),
                        }
        };
        result.await
    }

    async fn write_back(
        &self,
        member: Member,
        entries: Configs<'_>,
        position: LogPrefix,
        deadline: Instant,
    ) -> Result<(), StepError> {
        let result = async {
            let address = self.view.address(member.node).ok_or(StepError::Text("has no known address"))?;
            let request = WriteBackRequest {
                envelope: Some(self.envelope(member, entries, &BTreeSet::new())),
                position: Some(to_wire(position)),
            };
            let mut client = self.connections.client(&address);
            let reply = timeout_at(deadline, client.write_back(request)).await;
            let reply = reply.map_err(|_| StepError::Text("did not respond in time"))??.into_inner();
            reply.refusal.map_or(Ok(()), |refusal| Err(StepError::Refused(refusal)))
        };
        result.await
    }

    /// Builds the RPC header for a message to `member`, listing the shards that it has in common with this
    /// store.
    fn envelope(&self, member: Member, entries: Configs<'_>, carried: &BTreeSet<Shard>) -> Envelope {
        let shared = entries.iter().copied().filter(|(_, entry)| entry.has(member.replica));
        let shards = shard_epochs(shared, carried);
        envelope(self.fence.cluster(), Some(self.fence.me()), member.replica, shards)
    }
}

/// Returns the shards for which `replicas` do not form a quorum.
fn missing(entries: Configs<'_>, replicas: &BTreeSet<ReplicaId>) -> Vec<Shard> {
    let short = entries.iter().filter(|(_, entry)| !entry.quorum().is_reached(replicas));
    short.map(|(shard, _)| **shard).collect()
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
