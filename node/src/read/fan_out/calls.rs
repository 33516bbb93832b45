//! The running leaf calls of one query: detects the calls that stall, and cancels those that lose to a hedge.
//!
//! Elapsed time cannot distinguish a slow node from a large scan, and hedging large scans would double the most
//! expensive work. A call therefore stalls only if its node does not report that it is scanning.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{AbortHandle, Abortable, BoxFuture, abortable};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use oteld_cluster::shard_map::Member;
use oteld_columnar::scan::ScanBudget;
use oteld_rpc::node::{LeafRequest as WireRequest, ShardEpoch};
use oteld_types::Shard;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use super::FanOut;
use super::transport::{LeafError, LeafPart, receive};
use crate::peers::envelope::envelope;
use crate::peers::selector::Suspicion;
use crate::read::profile::LeafTimer;
use crate::storage::leaf_progress::report_interval;

/// A request to one replica.
pub(super) struct Call {
    pub member: Member,
    /// Sorted.
    pub shards: Vec<Shard>,
    /// Whether the call has stalled, so that other replicas may be asked for its shards.
    pub is_hedged: bool,
    /// When the next message is due. The call stalls one hedge delay later.
    due: Arc<Mutex<Instant>>,
    abort: AbortHandle,
}

pub(super) enum Event {
    /// A call has ended. If it succeeded, all other calls for any of its shards were cancelled.
    Finished(Call, Result<LeafPart, LeafError>),
    /// [`Call::is_hedged`] became true for a call.
    Stalled,
}

type Response<'a> = Abortable<BoxFuture<'a, (u64, Result<LeafPart, LeafError>)>>;

/// Dropping the calls cancels them.
pub(super) struct Calls<'a> {
    fan_out: &'a FanOut,
    budget: &'a ScanBudget,
    deadline: Instant,
    may_hedge: bool,
    /// By sequence number.
    running: BTreeMap<u64, Call>,
    responses: FuturesUnordered<Response<'a>>,
    started: u64,
}

impl<'a> Calls<'a> {
    pub(super) fn new(
        fan_out: &'a FanOut,
        budget: &'a ScanBudget,
        deadline: Instant,
        may_hedge: bool,
    ) -> Self {
        let responses = FuturesUnordered::new();
        Calls { fan_out, budget, deadline, may_hedge, running: BTreeMap::new(), responses, started: 0 }
    }

    pub(super) fn running(&self) -> impl Iterator<Item = &Call> {
        self.running.values()
    }

    /// Sends `request` for the sorted shards of `epochs`, and records the call in the query's profile.
    pub(super) fn start(&mut self, member: Member, epochs: Vec<ShardEpoch>, request: &WireRequest) {
        let Calls { fan_out, budget, deadline, may_hedge, started: number, .. } = *self;
        let started = Instant::now();
        let shards: Vec<Shard> = epochs.iter().map(|epoch| Shard(epoch.shard)).collect();
        let cluster = fan_out.view.cluster_id().unwrap_or_default();
        let request = WireRequest {
            envelope: Some(envelope(cluster, None, member.replica, epochs)),
            timeout_ms: deadline.saturating_duration_since(started).as_millis() as u64,
            ..request.clone()
        };
        let due = Arc::new(Mutex::new(started));
        let next_due = due.clone();
        let last_due = due.clone();
        let mut is_first = true;
        let on_progress = move || {
            let now = Instant::now();
            *next_due.lock() = now + 2 * report_interval(now - started);
            if std::mem::take(&mut is_first) && may_hedge {
                fan_out.selector.record_latency(now - started);
            }
        };
        let mut timer = LeafTimer::start(fan_out.view.name_of(member.replica), shards.len());
        let in_flight = fan_out.selector.begin(member.node);
        let response = async move {
            let _in_flight = in_flight;
            let part = async {
                let messages = fan_out.transport.send(member, request).await?;
                let received = receive(messages, budget, &mut timer, on_progress).await?;
                // The node has done its part, so a hedge cannot be faster.
                *last_due.lock() = deadline;
                received.decode(&fan_out.tasks, budget).await
            };
            let part = part.await;
            timer.finish(part.as_ref().err().map(LeafError::message));
            (number, part)
        };
        let (response, abort) = abortable(response.boxed());
        self.responses.push(response);
        self.running.insert(number, Call { member, shards, is_hedged: false, due, abort });
        self.started += 1;
    }

    /// Waits for the next event. Returns `None` if no call is running.
    pub(super) async fn next(&mut self) -> Option<Event> {
        while !self.running.is_empty() {
            let delay = self.fan_out.selector.hedge_delay();
            let watched = self.running.values().filter(|call| self.may_hedge && !call.is_hedged);
            let response = match watched.map(|call| *call.due.lock()).min() {
                Some(due) => timeout_at(due + delay, self.responses.next()).await.ok(),
                None => Some(self.responses.next().await),
            };
            match response {
                Some(Some(Ok((number, part)))) => {
                    let call = self.running.remove(&number).expect("a cancelled call has no response");
                    if part.is_ok() {
                        self.cancel_overlapping(number, &call.shards);
                    }
                    return Some(Event::Finished(call, part));
                }
                Some(_) => {}
                None if self.hedge_stalled(delay) => return Some(Event::Stalled),
                None => {}
            }
        }
        None
    }

    /// Marks the stalled calls as hedged, as far as the budget allows. Returns whether it marked any.
    fn hedge_stalled(&mut self, delay: Duration) -> bool {
        let now = Instant::now();
        let mut has_hedged = false;
        for call in self.running.values_mut().filter(|call| !call.is_hedged) {
            let mut due = call.due.lock();
            if *due + delay <= now {
                call.is_hedged = self.fan_out.selector.try_hedge();
                has_hedged |= call.is_hedged;
                // If the budget is exhausted, try again after another delay.
                *due = now;
            }
        }
        has_hedged
    }

    /// Cancels the calls that share a shard with the successful call `winner`. A reply cannot be divided by shard, so
    /// theirs would count rows twice.
    fn cancel_overlapping(&mut self, winner: u64, shards: &[Shard]) {
        self.running.retain(|number, call| {
            let overlaps = call.shards.iter().any(|shard| shards.binary_search(shard).is_ok());
            if overlaps {
                call.abort.abort();
                if *number < winner {
                    self.fan_out.selector.suspect(call.member.node, Suspicion::Slow);
                    self.fan_out.selector.refund_hedge();
                }
            }
            !overlaps
        });
    }
}
