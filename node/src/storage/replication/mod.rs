//! Replication between storage nodes: each node fetches missing writes from its peers' WALs, or copies a
//! snapshot (PROTOCOL, T).

pub mod fetcher;
mod deleted;
pub mod fetch_groups;
pub mod fetchers;
pub mod pacing;
pub mod snapshots;
pub mod catch_up;
