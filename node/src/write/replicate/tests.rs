//! Tests of how writes are grouped, and of those that fail before reaching a replica.

use oteld_cluster::state::{ClusterState, ShardEntry};
use oteld_columnar::model::RequestId;
use oteld_columnar::model::sample::Sample;
use oteld_env::Random;
use oteld_types::{Epoch, Shard};
use tokio::sync::watch;

use super::*;

/// Creates a replicator for a cluster whose only replica has no address, and joined each shard at another epoch.
fn replicator(batch_bytes_max: usize) -> Replicator {
    let shard = |shard: u32| {
        let epoch = Epoch(u64::from(shard) + 1);
        let member = Member { node: NodeId(1), replica: ReplicaId(1), since_epoch: epoch };
        let entry = ShardConfig { epoch, old: vec![member], new: None, until: None };
        ShardEntry { shard: Shard(shard), entry, moving: None, last_move: None }
    };
    let shards = (0..4).map(shard).collect();
    let (_, state) = watch::channel(Arc::new(ClusterState { shards, ..ClusterState::default() }));
    let env = Env::real();
    let view = ClusterView::follow(&env, state);
    let peers = Peers::new(env.clone());
    Replicator::new(env, view, peers, Arc::default(), Duration::from_millis(100), batch_bytes_max, 1 << 20)
}

fn request(signal: Signal) -> WriteRequest {
    let tenant = Tenant::default();
    let id = RequestId(1);
    let sample = Sample { tenant: tenant.clone(), time_unix_nano: 1..2, request: id };
    let rows = sample.rows(&Random::from_seed(1), signal, 100).into();
    WriteRequest { tenant, id, digest: 0, bytes: 1_000, age: Duration::ZERO, restored: None, rows }
}

#[tokio::test]
async fn shards_with_the_same_replicas_share_a_batch_after_moves() {
    let sets = replicator(1 << 20).set_writes(request(Signal::Traces)).unwrap();
    assert_eq!(Vec::from_iter(sets.values().map(|set| set.parts.len() > 1)), [true]);
}

#[tokio::test]
async fn a_batch_over_the_replication_limit_is_rejected() {
    let request = request(Signal::Logs);
    let refused = replicator(100).write(request.clone()).await.unwrap_err();
    let WriteError::TooLarge { reason } = &refused else { panic!("{refused}") };
    assert!(reason.contains("limit of 100 bytes: send it in several requests"), "{reason}");
    let tried = replicator(1 << 20).write(request).await.unwrap_err();
    assert!(matches!(tried, WriteError::Unavailable { .. }), "{tried}");
}
