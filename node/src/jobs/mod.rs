//! Divides background work among the fronts (`docs/design/cluster.md`).
//!
//! `ownership` assigns each unit of work to one responding front. `periodic` runs the jobs that work in rounds.

pub(crate) mod ownership;
pub(crate) mod periodic;
