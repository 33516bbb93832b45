//! Removes from a request the rows of the new series and resources that exceed a limit.

use super::PreparedWrite;
use crate::quota::{Excess, Tenants};

impl PreparedWrite {
    /// Applies the limits on active series and resources, and reports the removed rows to the client.
    pub(super) fn reject_excess(&mut self, tenants: &Tenants, now_unix_nano: u64) {
        let excess = tenants.limit_cardinality(&self.request.tenant, &self.request.rows, now_unix_nano);
        let Some(Excess { is_kept, discards }) = excess else { return };
        // A retry finds the arrival time of its undated records by the request id, which changes with the rows. If another
        // front kept other rows, those that both keep would be stored twice (PROTOCOL, F4).
        if self.needs_first_arrival() && is_kept.contains(&true) {
            return;
        }
        self.request.retain(&is_kept);
        discards.into_iter().for_each(|discard| self.ingested.reject(discard));
    }
}
