//! The internal RPC messages between nodes; generated code, no logic.

/// RPCs of the Raft group that stores the cluster metadata.
#[allow(clippy::all, unreachable_pub, missing_docs, reason = "generated")]
pub mod meta {
    tonic::include_proto!("oteld.meta.v1");
}

/// Data plane RPCs: appends, replication, read barriers, shard moves and leaf queries.
#[allow(clippy::all, unreachable_pub, missing_docs, reason = "generated")]
pub mod node {
    tonic::include_proto!("oteld.node.v1");
}

/// The RPC by which fronts replicate the state of rule groups.
#[allow(clippy::all, unreachable_pub, missing_docs, reason = "generated")]
pub mod ruler {
    tonic::include_proto!("oteld.ruler.v1");
}

/// The RPC by which fronts divide periodic jobs.
#[allow(clippy::all, unreachable_pub, missing_docs, reason = "generated")]
pub mod jobs {
    tonic::include_proto!("oteld.jobs.v1");
}
