//! Communication between nodes of any role: connections, envelopes, WAL positions, failure detection and node
//! status.

pub mod connections;
pub mod envelope;
pub mod positions;
pub mod failure_detector;
pub mod own_status;

use std::time::Duration;

/// Read barrier timeout: how long a replica may spend syncing with its peers before the front queries another
/// replica.
pub const READ_BARRIER_TIMEOUT: Duration = Duration::from_secs(5);
