//! Runs one leaf request on all of its shards. Shards whose call fails or stalls go to other replicas, until every
//! shard has a response or has no replica left.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use oteld_cluster::shard_map::{Member, ShardMap};
use oteld_query::{QueryError, QueryErrorKind};
use oteld_rpc::node::refusal::Reason;
use oteld_rpc::node::{LeafRequest as WireRequest, ShardEpoch};
use oteld_types::{ReplicaId, Shard};

use super::FanOut;
use super::assign::{Spread, assign};
use super::calls::{Call, Calls, Event};
use super::small_queries::ScanCost;
use super::transport::{LeafError, LeafPart};
use crate::peers::envelope::{epoch_only, epoch_with_config, needed_configs};
use crate::peers::selector::Suspicion;
use crate::read::leaf_client::{LeafResponses, QueryDeadline};

/// How long a fallback replica may sync with its peers before a read, after the first replica failed to. An
/// up-to-date replica needs little time, and a full timeout on another lagging one would double the query's
/// delay.
const RETRY_BARRIER_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a query waits for the new shard map after discovering that the shard count changed.
const LAYOUT_TIMEOUT: Duration = Duration::from_millis(500);

/// The state of a running leaf request.
pub(super) struct Execution<'a> {
    fan_out: &'a FanOut,
    request: WireRequest,
    spread: Spread,
    time: QueryDeadline,
    /// The shards that await a response, sorted. A shard leaves once, so its rows cannot be counted twice.
    pending: Vec<Shard>,
    /// The shards that no replica could serve completely.
    exhausted: Vec<Shard>,
    /// The replicas that failed, by shard.
    tried: BTreeMap<Shard, BTreeSet<ReplicaId>>,
    /// Shards whose full configuration must be attached to requests, because a replica lacked it.
    carried: BTreeSet<Shard>,
    /// For each shard, a replica that can return a partial result if no replica returns a complete one.
    incomplete: BTreeMap<Shard, Member>,
    failures: Failures,
    pub answer: LeafResponses,
    /// The maximum over all leaves.
    pub cost: ScanCost,
}

impl<'a> Execution<'a> {
    pub(super) fn new(
        fan_out: &'a FanOut,
        request: WireRequest,
        spread: Spread,
        time: QueryDeadline,
        answer: LeafResponses,
    ) -> Self {
        Execution {
            fan_out,
            request,
            spread,
            time,
            pending: Vec::new(),
            exhausted: Vec::new(),
            tried: BTreeMap::new(),
            carried: BTreeSet::new(),
            incomplete: BTreeMap::new(),
            failures: Failures::default(),
            answer,
            cost: ScanCost::default(),
        }
    }

    /// Collects the responses for the sorted `shards` in [`Self::answer`]. It lists them again after the responses.
    pub(super) async fn run(
        &mut self,
        shards: impl Fn() -> Vec<Shard>,
        may_hedge: bool,
    ) -> Result<(), QueryError> {
        let mut known = shards();
        if known.is_empty() {
            let reason = "the cluster has not placed its shards yet: not enough storage nodes have joined";
            return Err(QueryError::new(QueryErrorKind::Unavailable, reason));
        }
        self.pending.clone_from(&known);
        while !self.pending.is_empty() {
            self.query_pending(may_hedge).await?;

            // A response may have revealed a new shard layout (PROTOCOL, LAYOUTS). Query its shards too.
            self.fan_out.view.until_complete(LAYOUT_TIMEOUT).await;
            self.pending = shards();
            self.pending.retain(|shard| known.binary_search(shard).is_err());
            known.extend(&self.pending);
            known.sort_unstable();
        }
        if self.exhausted.is_empty() { Ok(()) } else { self.query_partial(known.len()).await }
    }

    /// Queries replicas until every pending shard has a response or is exhausted.
    async fn query_pending(&mut self, may_hedge: bool) -> Result<(), QueryError> {
        let budget = self.answer.budget.clone();
        let mut calls = Calls::new(self.fan_out, &budget, self.time.deadline, may_hedge);
        self.dispatch(&mut calls);
        // Until a call fails or stalls, each pending shard has exactly one call.
        let mut is_undisturbed = true;
        while let Some(event) = self.time.wait(calls.next()).await? {
            is_undisturbed &= matches!(event, Event::Finished(_, Ok(_)));
            match event {
                Event::Finished(call, Ok(part)) => {
                    remove_sorted(&mut self.pending, &call.shards);
                    self.add(part);
                }
                Event::Finished(call, Err(LeafError::Failed(_)))
                    if oteld_env::mutant("failed-leaf-counted-as-empty") =>
                {
                    remove_sorted(&mut self.pending, &call.shards);
                }
                Event::Finished(call, Err(error)) => self.record_failure(&call, error)?,
                Event::Stalled => {}
            }
            if !is_undisturbed {
                self.dispatch(&mut calls);
            }
        }
        Ok(())
    }

    /// Starts calls for the pending shards that have none, or only stalled ones. First attempts, retries and hedges
    /// all start here.
    fn dispatch(&mut self, calls: &mut Calls<'_>) {
        // Read the shard map each time, because a refusal may have updated it.
        let fan_out = self.fan_out;
        for (member, epochs) in fan_out.view.with_shard_map(|map| self.plan(map, calls)) {
            calls.start(member, epochs, &self.request);
        }
    }

    /// Returns the calls for [`Self::dispatch`] to start. Shards with neither a call nor a replica become exhausted.
    fn plan(&mut self, map: &ShardMap, calls: &Calls<'_>) -> Vec<(Member, Vec<ShardEpoch>)> {
        let mut running: BTreeMap<Shard, Vec<&Call>> = BTreeMap::new();
        for call in calls.running() {
            call.shards.iter().for_each(|shard| running.entry(*shard).or_default().push(call));
        }
        let mut candidates = Vec::with_capacity(self.pending.len());
        let mut exhausted = Vec::new();
        for shard in &self.pending {
            let running = running.get(shard).map_or(&[][..], Vec::as_slice);
            if running.iter().any(|call| !call.is_hedged) {
                continue;
            }
            let is_unused = |member: &Member| {
                !self.tried.get(shard).is_some_and(|tried| tried.contains(&member.replica))
                    && running.iter().all(|call| call.member.replica != member.replica)
            };
            let members = map.entry(*shard).into_iter().flat_map(|entry| &entry.old);
            let members: Vec<Member> = members.copied().filter(is_unused).collect();
            if members.is_empty() && running.is_empty() {
                exhausted.push(*shard);
            }
            candidates.push((*shard, members));
        }
        remove_sorted(&mut self.pending, &exhausted);
        self.exhausted.extend(exhausted);

        let epoch = |shard: Shard| {
            let encode = if self.carried.contains(&shard) { epoch_with_config } else { epoch_only };
            encode(shard, map.entry(shard).expect("a shard with a replica is in the map"))
        };
        let leaves = assign(
            candidates,
            self.spread,
            |node| self.fan_out.selector.rank(node),
            |shard| map.entry(shard)?.until,
        );
        leaves.into_iter().map(|(member, shards)| (member, shards.into_iter().map(epoch).collect())).collect()
    }

    fn add(&mut self, part: LeafPart) {
        self.answer.value.extend(part.replies);
        self.answer.rows_scanned += part.rows_scanned;
        self.answer.bytes_scanned += part.bytes_scanned;
        self.cost = self.cost.max(part.cost);
    }

    /// Updates the retry state after a query to a storage node fails. Returns an error if the query itself is
    /// at fault.
    fn record_failure(&mut self, call: &Call, error: LeafError) -> Result<(), QueryError> {
        let Call { member, ref shards, .. } = *call;
        let FanOut { view, selector, .. } = self.fan_out;
        let name = view.name_of(member.replica);
        match error {
            LeafError::Query(error) => return Err(error),
            LeafError::Refused(refusal) => match refusal.reason() {
                Reason::Query => {
                    let unreadable = |_| QueryError::new(QueryErrorKind::Internal, refusal.message.clone());
                    return Err(serde_json::from_str(&refusal.message).unwrap_or_else(unreadable));
                }
                Reason::Stale => {
                    view.learn_from(&refusal);
                    self.failures.add(&name, &refusal.message);
                    return Ok(());
                }
                Reason::NeedEntry if !needed_configs(&refusal).is_subset(&self.carried) => {
                    self.carried.extend(needed_configs(&refusal));
                    return Ok(());
                }
                Reason::Incomplete if !refusal.shards.is_empty() => {
                    selector.suspect(member.node, Suspicion::Refuses);
                    self.request.complete_ms_max = RETRY_BARRIER_TIMEOUT.as_millis() as u64;
                    self.failures.add(&name, &refusal.message);
                    for shard in refusal.shards.iter().map(|shard| Shard(shard.shard)) {
                        self.incomplete.entry(shard).or_insert(member);
                        self.tried.entry(shard).or_default().insert(member.replica);
                    }
                    return Ok(());
                }
                reason => {
                    selector.suspect(member.node, Suspicion::Refuses);
                    self.failures.add(&name, &refusal.message);
                    if reason == Reason::Internal {
                        // The replica may still return a partial result, for example during an object store
                        // outage.
                        for shard in shards {
                            self.incomplete.entry(*shard).or_insert(member);
                        }
                    }
                }
            },
            LeafError::Failed(text) => {
                selector.suspect(member.node, Suspicion::Unreachable);
                self.failures.add(&name, &text);
            }
        }
        for shard in shards {
            self.tried.entry(*shard).or_default().insert(member.replica);
        }
        Ok(())
    }

    /// Fetches partial results for the exhausted shards, and adds a warning to the response (PROTOCOL, R4).
    async fn query_partial(&mut self, total: usize) -> Result<(), QueryError> {
        let mut leaves: BTreeMap<Member, Vec<ShardEpoch>> = BTreeMap::new();
        self.exhausted.sort_unstable();
        for shard in &self.exhausted {
            if let (Some(member), Some(entry)) =
                (self.incomplete.get(shard), self.fan_out.view.shard_config(*shard))
            {
                leaves.entry(*member).or_default().push(epoch_with_config(*shard, &entry));
            }
        }
        let request = WireRequest { eventual: true, may_lack: true, ..self.request.clone() };
        let budget = self.answer.budget.clone();
        let mut calls = Calls::new(self.fan_out, &budget, self.time.deadline, false);
        leaves.into_iter().for_each(|(member, epochs)| calls.start(member, epochs, &request));
        let mut partial = 0;
        while let Some(Event::Finished(call, part)) = self.time.wait(calls.next()).await? {
            match part {
                Ok(part) => {
                    partial += call.shards.len();
                    self.add(part);
                }
                Err(error) => self.record_failure(&call, error)?,
            }
        }
        let failures = self.failures.summary();
        if self.answer.value.is_empty() {
            let reason = format!("no storage node could serve the query: {failures}");
            return Err(QueryError::new(QueryErrorKind::Unavailable, reason));
        }
        let warnings = &mut self.answer.incomplete;
        if partial > 0 {
            warnings.push(format!("{partial} of {total} shards may lack rows: {failures}"));
        }
        let missing = self.exhausted.len() - partial;
        if missing > 0 {
            warnings.push(format!("{missing} of {total} shards could not be reached: {failures}"));
        }
        if oteld_env::mutant("partial-flag-swallowed") {
            warnings.clear();
        }
        Ok(())
    }
}

/// Removes `removed` from `shards`. Both are sorted.
fn remove_sorted(shards: &mut Vec<Shard>, removed: &[Shard]) {
    shards.retain(|shard| removed.binary_search(shard).is_err());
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
