//! Tests of the store's public API on a simulated disk that crashes, fills up and fails.

#![allow(clippy::unwrap_used, reason = "a test may")]

mod gate;
mod world;

mod appends;
mod claims;
mod corruption;
mod digests;
mod histories;
mod installs;
mod leave;
mod limits;
mod overlaps;
mod points;
mod races;
mod scans;
mod snapshots;
mod tasks;
mod shared_objects;
mod tiering;
