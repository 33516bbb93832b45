//! The loop of all periodic jobs: wait, determine this front's share, run a round, and record its outcome.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use oteld_cluster::state::Node;
use oteld_env::Priority;
use oteld_query::{QueryError, QueryErrorKind};
use oteld_rpc::jobs::jobs_server::{Jobs, JobsServer};
use oteld_rpc::jobs::{Availability, Job, ProbeReply, ProbeRequest};
use parking_lot::Mutex;
use tokio::time::sleep;
use tonic::{Request, Response, Status};
use tracing::{info, warn};

use super::ownership::{
    Candidate, Candidates, LocalFront, Ownership, PROBE_INTERVAL, Share, WORKERS_MIN, Work,
};
use crate::peers::connections::Peers;

/// Background work that is done in rounds. It must be safe for two fronts to do the same work at once.
#[async_trait]
pub(crate) trait PeriodicJob: Send + Sync {
    /// Identifies the job to other fronts.
    const JOB: Job;
    /// The data that the job updates, as a plural noun for logs.
    const SUBJECT: &'static str;
    /// Whether other fronts also attempt the share of a front that responds to them, but keeps failing.
    const FAILS_OVER_ON_ERRORS: bool;

    /// State that a front carries between rounds. A new owner starts without it.
    type Progress: Default + Send;

    /// Returns the time to wait before the next round.
    fn until_next_round(&self) -> Duration;

    /// Returns whether any tenant uses the job. If none does, the round is skipped without any traffic.
    fn is_in_use(&self) -> bool;

    /// Returns whether `progress` has work that a new owner would miss. If so, a front without a share runs the round.
    fn has_unfinished_work(_progress: &Self::Progress) -> bool {
        false
    }

    /// Returns the counter of failed rounds.
    fn failures(&self) -> &AtomicU64;

    /// Does the due work of `share`. A tenant that fails must not hold up the others.
    async fn round(&self, share: &Share, progress: &mut Self::Progress) -> Result<(), QueryError>;
}

/// Runs the periodic jobs of a front, and reports them to the other fronts.
pub(crate) struct JobRunner {
    local: LocalFront,
    peers: Peers,
    /// The running jobs. A job is unready while other fronts should attempt its share.
    running: Mutex<BTreeMap<Job, Availability>>,
}

impl JobRunner {
    pub(crate) fn new(local: LocalFront, peers: Peers) -> Arc<Self> {
        Arc::new(JobRunner { local, peers, running: Mutex::default() })
    }

    /// Returns the gRPC service for the other fronts.
    pub(crate) fn service(self: &Arc<Self>) -> JobsServer<Self> {
        JobsServer::from_arc(self.clone())
    }

    /// Runs a job until the future is dropped.
    pub(crate) async fn run<J: PeriodicJob>(self: Arc<Self>, job: J) {
        let work = Work { subject: J::SUBJECT, seed: J::JOB as u64, is_stateful: false };
        let ownership = Ownership::new(work, self.local.clone());
        let mut candidates = Candidates::new();
        let mut progress = J::Progress::default();
        let mut failures = FailureLog { subject: J::SUBJECT, total: job.failures(), consecutive: 0 };
        self.running.lock().insert(J::JOB, Availability::Ready);
        loop {
            sleep(job.until_next_round()).await;
            // Until the cluster has formed, there is no data, and every query would fail.
            if !job.is_in_use() || !self.local.view.has_shards() {
                continue;
            }
            let share = self.acquire_share(J::JOB, &ownership, &mut candidates).await;
            // A round queries every storage node to find its work, so only the workers run it.
            let outcome = if share.is_empty() && !J::has_unfinished_work(&progress) {
                progress = J::Progress::default();
                Ok(())
            } else {
                Priority::Background.scope(job.round(&share, &mut progress)).await
            };
            failures.record(&outcome);

            // Only the other fronts see this. The local front keeps its share, and so notices when it recovers.
            let fails_over = J::FAILS_OVER_ON_ERRORS
                && outcome.is_err_and(|error| needs_failover(error.kind, failures.consecutive));
            let availability = if fails_over { Availability::Unready } else { Availability::Ready };
            self.running.lock().insert(J::JOB, availability);
        }
    }

    /// Probes until each candidate has responded or is unreachable, so that a lost front's work moves within one round.
    async fn acquire_share(&self, job: Job, ownership: &Ownership, candidates: &mut Candidates) -> Share {
        loop {
            ownership.refresh(candidates, WORKERS_MIN, |node, front| self.send_probe(job, node, front)).await;
            if let Some(share) = ownership.share(candidates) {
                return share;
            }
            sleep(PROBE_INTERVAL).await;
        }
    }

    async fn send_probe(&self, job: Job, node: Node, mut front: Candidate) -> Candidate {
        let mut client = self.peers.jobs_client(&node.address);
        let request = ProbeRequest { cluster: self.local.cluster_bytes(), to: node.name, job: job.into() };
        if let Some(reply) = front.call(client.probe(request)).await {
            front.availability = reply.availability();
        }
        front
    }
}

#[async_trait]
impl Jobs for JobRunner {
    async fn probe(&self, request: Request<ProbeRequest>) -> Result<Response<ProbeReply>, Status> {
        let request = request.into_inner();
        self.local.check_recipient(&request.cluster, &request.to)?;
        let availability = match self.running.lock().get(&request.job()) {
            Some(Availability::Ready) => self.local.availability(),
            Some(_) => Availability::Unready,
            None => Availability::Disabled,
        };
        Ok(Response::new(ProbeReply { availability: availability.into() }))
    }
}

/// Returns whether other fronts should attempt a share after `consecutive` failed rounds, the last with `kind`.
fn needs_failover(kind: QueryErrorKind, consecutive: u64) -> bool {
    match kind {
        QueryErrorKind::Unavailable | QueryErrorKind::Timeout => consecutive >= 2,
        // Other fronts probably fail in the same way, unless their limits are higher.
        _ => consecutive >= 10,
    }
}

/// Logs and counts the failed rounds of a job.
struct FailureLog<'a> {
    subject: &'static str,
    total: &'a AtomicU64,
    consecutive: u64,
}

impl FailureLog<'_> {
    fn record(&mut self, outcome: &Result<(), QueryError>) {
        // A single failure is normal while nodes start or stop.
        match (outcome, self.consecutive) {
            (Err(error), 1) => warn!(%error, "cannot update the {}; retrying", self.subject),
            (Ok(()), 2..) => info!("the {} are being updated again", self.subject),
            _ => {}
        }
        self.consecutive = if outcome.is_ok() { 0 } else { self.consecutive + 1 };
        self.total.fetch_add(outcome.is_err().into(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use QueryErrorKind::{Internal, Limit, Timeout, Unavailable};

    use super::*;

    #[test]
    fn every_persistent_error_causes_a_failover() {
        for (kind, rounds) in [(Unavailable, 2), (Timeout, 2), (Limit, 10), (Internal, 10)] {
            assert_eq!((1..100).find(|failed| needs_failover(kind, *failed)), Some(rounds), "{kind:?}");
        }
    }
}
