//! End-to-end tests with real processes, sockets and disks, using SIGKILL to inject faults.

#![allow(clippy::disallowed_methods, reason = "drives real processes from outside")]
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test that fails says where")]

mod access;
mod alert_guarantee;
mod answers;
mod api;
mod backup;
mod backup_settings;
mod buckets;
mod crossing_traces;
mod deletion;
mod usage;
mod dev;
mod discards;
mod edit;
mod estimates;
mod explain;
mod explosions;
mod export;
mod faults;
mod full_disks;
mod golden;
mod import;
mod completeness;
mod large_queries;
mod limits;
mod mcp;
mod membership;
mod moves;
mod notices;
mod notifications;
mod receivers;
mod objects;
mod oidc;
mod power;
mod profiles;
mod recovery;
mod remote_read;
mod restart;
mod restrictions;
mod result_cache;
mod retries;
mod rollups;
mod rules;
mod sampling;
mod errors;
mod search;
mod selectors;
mod several_tenants;
mod widths;
mod senders;
mod signals;
mod stale_front;
mod terminal;
mod statistics;
mod status;
mod tail;
mod tenants;
mod tls;
mod unix;
mod upgrade;

mod cancellation;
mod ctl;
mod deltas;
mod harness;
mod load;
#[path = "../ports/mod.rs"]
mod ports;
mod process;
mod secure;
mod send;
mod show;
mod unexpected;
