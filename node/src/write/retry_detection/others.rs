//! Both sides of the `Claim` RPC, in which fronts exchange their attempts of a log request.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::join_all;
use oteld_columnar::model::RequestId;
use oteld_rpc::node::log_attempt::State;
use oteld_rpc::node::{ClaimReply, ClaimRequest, LogAttempt};
use tokio::time::{Instant, timeout};

use super::Arrival;
use super::rule::Attempt;
use super::table::Table;
use crate::cluster_view::ClusterView;
use crate::peers::connections::Peers;
use crate::peers::envelope::{request_id_bytes, request_id_of};

/// Timeout for a retry detection RPC to another front node. When a node dies, its clients retry on other
/// nodes, which then query the dead one. A short timeout limits the delay of those retries.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

/// The other fronts' attempts with one body.
#[derive(Default)]
pub(super) struct Survey {
    pub(super) attempts: Vec<Attempt>,
    /// The ids of failed attempts that await a retry.
    pub(super) failed: Vec<RequestId>,
    /// Whether any front has seen separate requests with the body.
    pub(super) repeats: bool,
    /// Whether any front did not respond.
    pub(super) is_incomplete: bool,
}

impl Survey {
    /// Queries all other fronts. `held` is the id that the request was written under, if any.
    pub(super) async fn of(
        others: Option<&dyn OtherFronts>,
        arrival: &Arrival,
        held: Option<RequestId>,
    ) -> Self {
        let mut survey = Survey::default();
        let Some(others) = others else { return survey };
        let request = ClaimRequest {
            cluster: Bytes::new(),
            front: others.own_name().to_owned(),
            body: request_id_bytes(arrival.body),
            held: held.map(request_id_bytes).unwrap_or_default(),
        };
        let names = others.names();
        let sent = Instant::now();
        let request = &request;
        let claims = names.iter().map(|name| async move {
            (
                others.claim(name, request.clone()).await,
                sent.elapsed(),
                held.is_some() && request.front < *name,
            )
        });
        for (reply, uncertainty, wins_ties) in join_all(claims).await {
            survey.is_incomplete |= reply.is_none();
            let ClaimReply { attempts, failed, repeats } = reply.unwrap_or_default();
            survey.attempts.extend(attempts.iter().map(|attempt| Attempt {
                state: attempt.state(),
                began: before(sent, attempt.age_ms),
                ended: attempt.ended_age_ms.map(|age_ms| before(sent, age_ms)),
                uncertainty,
                yields: wins_ties && attempt.state() == State::InFlight,
            }));
            survey.failed.extend(failed.iter().filter_map(request_id_of));
            survey.repeats |= repeats;
        }
        survey
    }
}

/// Builds the response to a `Claim` RPC. The requesting front `wins_ties` if its name sorts before this front's.
pub(super) fn reply(table: &mut Table, request: &ClaimRequest, wins_ties: bool) -> ClaimReply {
    let Some(body) = request_id_of(&request.body) else { return ClaimReply::default() };
    let held = request_id_of(&request.held);
    let latest = table.latest_repeat(body);
    if let Some(held) = held {
        table.claim(body, held, wins_ties);
    }
    let attempts = table.attempts(held.or(latest).unwrap_or(body), None);
    let to_wire = |attempt: &Attempt| LogAttempt {
        state: attempt.state.into(),
        age_ms: age_ms(attempt.began),
        ended_age_ms: attempt.ended.map(age_ms),
    };
    ClaimReply {
        attempts: attempts.iter().map(to_wire).collect(),
        failed: table.failed(body).map(request_id_bytes).collect(),
        repeats: latest.is_some(),
    }
}

fn age_ms(moment: Instant) -> u64 {
    moment.elapsed().as_millis() as u64
}

/// Returns the instant `age_ms` milliseconds before `moment`.
fn before(moment: Instant, age_ms: u64) -> Instant {
    moment.checked_sub(Duration::from_millis(age_ms)).unwrap_or(moment)
}

/// Sends retry detection RPCs to the other front nodes. Tests implement this without a network.
#[async_trait]
pub trait OtherFronts: Send + Sync {
    /// The name of this node.
    fn own_name(&self) -> &str;

    /// The names of the other front nodes.
    fn names(&self) -> Vec<String>;

    /// Sends a retry detection query to the front node `name`. Returns `None` on an error or timeout.
    async fn claim(&self, name: &str, request: ClaimRequest) -> Option<ClaimReply>;
}

/// gRPC client for the front nodes listed in the cluster metadata.
pub struct KnownFronts {
    own_name: String,
    view: ClusterView,
    peers: Peers,
}

impl KnownFronts {
    pub fn new(own_name: String, view: ClusterView, peers: Peers) -> Self {
        KnownFronts { own_name, view, peers }
    }
}

#[async_trait]
impl OtherFronts for KnownFronts {
    fn own_name(&self) -> &str {
        &self.own_name
    }

    fn names(&self) -> Vec<String> {
        let state = self.view.state();
        let others = state.current_nodes().filter(|(_, node)| node.roles.front && node.name != self.own_name);
        others.map(|(_, node)| node.name.clone()).collect()
    }

    async fn claim(&self, name: &str, request: ClaimRequest) -> Option<ClaimReply> {
        let state = self.view.state();
        let (_, node) = state.node_by_name(name)?;
        let cluster = Bytes::copy_from_slice(&state.cluster.unwrap_or_default().0.to_be_bytes());
        let mut client = self.peers.client(&node.address);
        let answer = timeout(RESPONSE_TIMEOUT, client.claim(ClaimRequest { cluster, ..request })).await;
        Some(answer.ok()?.ok()?.into_inner())
    }
}
