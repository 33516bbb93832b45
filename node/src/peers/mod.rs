//! Communication between nodes of any role: connections, envelopes, WAL positions, failure detection,
//! replica selection and node status.

pub(crate) mod call;
pub mod compression;
pub mod connections;
mod corked;
pub mod distances;
pub mod envelope;
pub mod ids;
pub mod positions;
pub mod failure_detector;
pub mod selector;
pub mod own_status;

use std::time::Duration;

/// How long a replica may spend syncing with its peers before a read. After this, the front node sends the
/// query to another replica.
pub const READ_BARRIER_TIMEOUT: Duration = Duration::from_secs(5);
