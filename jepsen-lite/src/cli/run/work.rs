//! Workload configuration for a real cluster: targets, rates and timeouts.

use std::time::Duration;

use jepsen_lite::clients::{self, DerivedData, Driver, Front, NodeAddress, Phase, Plan, Targets};
use jepsen_lite::driver::{Addresses, REQUEST_BYTES_MAX, Work};
use jepsen_lite::workload::item::Run;
use oteld_env::{Env, Random};
use tokio::sync::watch;

/// Time allowed for full recovery after the last fault.
pub(super) const RECOVER_MAX: Duration = Duration::from_secs(120);

pub(super) async fn work_with(work: Work, members: &[String], run: Run, plan: Plan) -> Vec<String> {
    let front = |name: &String| {
        let Addresses { query, otlp_http, otlp_grpc, .. } = work.nodes[name].clone();
        Front { name: name.clone(), otlp_http, otlp_grpc, query }
    };
    let nodes = work.nodes.iter().map(|(name, addresses)| NodeAddress {
        name: name.clone(),
        query: addresses.query.clone(),
        node: addresses.node.clone(),
    });
    let targets = Targets {
        fronts: work.fronts.iter().map(front).collect(),
        nodes: nodes.collect(),
        meta: members.iter().map(|name| work.nodes[name].node.clone()).collect(),
        empty_clusters: Vec::new(),
        access: work.access.clone(),
    };
    let env = Env { random: Random::from_seed(run.seed), ..Env::real() };
    let (phases, phase) = watch::channel(Phase::Work);
    let mut healing = work.healing.clone();
    tokio::task::spawn_local(async move {
        // The driver outlives the clients.
        if healing.wait_for(|healing| *healing).await.is_ok() {
            phases.send_replace(Phase::Heal);
        }
        phases.closed().await;
    });
    let driver = Driver {
        timeline: work.timeline,
        recorder: work.recorder,
        phase,
        inspect: None,
        lost_responses: work.lost_responses,
    };
    clients::run(env, run, plan, targets, driver).await
}

pub(super) fn plan(rate: u64) -> Plan {
    Plan {
        writers: 8,
        items_per_second: rate,
        // About 50 requests per second, so that connection setup does not limit the rate.
        items_per_request: 1..(rate / 25).clamp(8, 4_000),
        sends_identical_requests: false,
        readers: 4,
        read_pause_ms: 200..2_000,
        cell: 4_096,
        meta_sessions: 3,
        move_pause_ms: 400..4_000,
        // Moves are slow under constant faults. Without a limit, every shard would always be moving.
        moving_max: 8,
        // Growing a replica set copies the shard to two stores, which is slow at high write rates.
        grow_one_in: 60,
        later_shards: 0,
        probes: true,
        burst_every: 24,
        floor_unix_nano: 0,
        backdated_nanos: 0,
        derived_data: DerivedData::Off,
        request_bytes_max: REQUEST_BYTES_MAX,
        write_timeout: Duration::from_secs(5),
        read_timeout: Duration::from_secs(20),
        retry_timeout: Duration::from_secs(60),
        recover_max: RECOVER_MAX,
    }
}
