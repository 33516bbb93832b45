//! Lets the items of the main workload expire during a soak test, so that the amount of stored data stops growing.
//!
//! Retention removes whole windows of two hours. The items therefore replay the past, and each cell of sequence numbers fills
//! one window. A cell gets its final reads before it expires, so the checkers need not know about retention.

use std::collections::VecDeque;
use std::time::Duration;

use oteld_types::{Signal, Window};
use tokio::time::Instant;

use super::LivenessFailure;
use super::client::{Client, Count};
use crate::clients::{Phase, Shared, read};
use crate::workload::item::tenant_of;

/// A cell expires this long after all writers have passed it. That is longer than any write is delayed and retried.
const CELL_LIFETIME: Duration = Duration::from_mins(5);

const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Expires cells until the faults have ended, and then checks that they are gone. `client` must be of the default tenant.
pub(super) async fn run(client: Client<'_>) -> Result<(), LivenessFailure> {
    let shared = client.shared;
    let cell = shared.plan.cell;
    // When all writers had passed each cell that is still read.
    let mut filled = VecDeque::new();
    let mut retention_hours = 0;
    while shared.phase() == Phase::Work {
        shared.sleep_in_work(POLL_INTERVAL).await;
        let first = shared.first_retained.get();
        filled.resize(((shared.least_end() - first) / cell) as usize, Instant::now());
        let due = filled.iter().take_while(|at| at.elapsed() >= CELL_LIFETIME).count();
        if due > 0 {
            filled.drain(..due);
            stop_reading_before(shared, first + due as u64 * cell).await?;
        }
        let hours = client.hours_since(floor_unix_nano(shared));
        if std::mem::replace(&mut retention_hours, hours) != hours {
            set_retention_of_all(client, hours).await?;
        }
    }
    let start = shared.run.start_unix_nano;
    let end = floor_unix_nano(shared);
    if start < end {
        client.until(&Count::of_spans(&format!("start={start}&end={}", end - 1)), 0).await?;
    }
    Ok(())
}

/// Reads the retained items before `sequence` for the last time.
async fn stop_reading_before(shared: &Shared, sequence: u64) -> Result<(), LivenessFailure> {
    let expiring = shared.first_retained.replace(sequence)..sequence;
    for signal in Signal::ALL {
        let deadline = Instant::now() + shared.plan.recover_max;
        let failures = read::final_reads(shared, signal, expiring.clone(), deadline).await;
        if !failures.is_empty() {
            return Err(LivenessFailure::ExpiringItemsUnreadable(failures.join("; ")));
        }
    }

    // Readers may have chosen one of these cells just before.
    tokio::time::sleep(shared.plan.read_timeout).await;
    Ok(())
}

async fn set_retention_of_all(client: Client<'_>, hours: u64) -> Result<(), LivenessFailure> {
    for writers in client.shared.tenants() {
        let (number, name) = tenant_of(writers.start);
        let tenant = if number == 0 { client.tenant } else { &name };
        for signal in Signal::ALL {
            client.set_retention(tenant, signal, hours).await?;
        }
    }
    Ok(())
}

/// Returns the time before which items may expire. A trace can begin in the cell before the one that is read.
fn floor_unix_nano(shared: &Shared) -> u64 {
    shared.run.time_unix_nano(shared.first_retained.get()) - Window::NANOS
}
