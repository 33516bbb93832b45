//! Tests of writes that fail before reaching a replica.

use oteld_cluster::state::{ClusterState, ShardEntry};
use oteld_env::Random;
use oteld_store::model::RequestId;
use oteld_store::model::sample::Sample;
use oteld_types::{Epoch, ReplicaId, Shard};
use tokio::sync::watch;

use super::*;

/// Creates a replicator for a cluster with one shard, whose only replica has no address.
fn replicator(batch_bytes_max: usize) -> Replicator {
    let member = Member { node: NodeId(1), replica: ReplicaId(1), since_epoch: Epoch(1) };
    let entry = ShardConfig { epoch: Epoch(1), old: vec![member], new: None, until: None };
    let shard = ShardEntry { shard: Shard(0), entry, moving: None, last_move: None };
    let (_, state) =
        watch::channel(Arc::new(ClusterState { shards: vec![shard], ..ClusterState::default() }));
    let env = Env::real();
    let view = ClusterView::follow(&env, state);
    let peers = Peers::new(env.clone());
    Replicator::new(env, view, peers, Arc::default(), Duration::from_millis(100), batch_bytes_max, 1 << 20)
}

#[tokio::test]
async fn a_batch_over_the_replication_limit_is_rejected() {
    let tenant = Tenant::default();
    let id = RequestId(1);
    let sample = Sample { tenant: tenant.clone(), time_unix_nano: 1..2, request: id };
    let rows = sample.rows(&Random::from_seed(1), Signal::Logs, 100).convert();
    let request =
        WriteRequest { tenant, id, digest: 0, bytes: 1_000, age: Duration::ZERO, restored: None, rows };
    let refused = replicator(100).write(request.clone()).await.unwrap_err();
    let WriteError::TooLarge { reason } = &refused else { panic!("{refused}") };
    assert!(reason.contains("limit of 100 bytes: send it in several requests"), "{reason}");
    let tried = replicator(1 << 20).write(request).await.unwrap_err();
    assert!(matches!(tried, WriteError::Unavailable { .. }), "{tried}");
}
