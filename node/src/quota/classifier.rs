//! Selects the tenants that are compared to find the noisy ones, at a cost that is independent of the number of tenants.
//!
//! A tenant's threshold depends only on the highest and the lowest load of the others. It therefore suffices to track the
//! tenants with extreme loads, and those with the latest requests, whose loads may become extreme.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::TenantState;
use super::isolation::{ACTIVITY_TIMEOUT, Lane, classify};

const CLASSIFICATION_INTERVAL: Duration = Duration::from_millis(50);

/// Limit on the tracked tenants. Up to eight of them have extreme loads.
const TRACKED_TENANTS_MAX: usize = 16;

const LANES: [fn(&TenantState) -> &Lane; 2] = [|state| &state.writes, |state| &state.queries];

/// The tracked tenants. Any other tenant keeps its thresholds until its next request.
#[derive(Default)]
pub(super) struct Classifier {
    /// In the order of their latest requests.
    tracked: Vec<Arc<TenantState>>,
    classified_at: Option<Instant>,
}

impl Classifier {
    /// Records a request of the tenant with `state`. Updates the thresholds if that tenant is new, or they are outdated.
    pub(super) fn observe(&mut self, state: &Arc<TenantState>) {
        if let Some(index) = self.tracked.iter().rposition(|tracked| Arc::ptr_eq(tracked, state)) {
            self.tracked[index..].rotate_left(1);
            if self.classified_at.is_some_and(|at| at.elapsed() < CLASSIFICATION_INTERVAL) {
                return;
            }
        } else {
            self.tracked.push(state.clone());
        }
        self.classified_at = Some(Instant::now());
        self.tracked.retain(|state| state.idle_time() < ACTIVITY_TIMEOUT);
        if self.tracked.len() > TRACKED_TENANTS_MAX {
            self.evict();
        }
        for lane in LANES {
            classify(self.tracked.iter().map(|state| lane(state)));
        }
    }

    /// Removes the tenant with the oldest request, except those with the two highest or lowest loads of a lane.
    fn evict(&mut self) {
        let mut extremes = Vec::new();
        for lane in LANES {
            let mut loads = Vec::from_iter(self.tracked.iter().map(|state| lane(state).load()).enumerate());
            loads.sort_by(|a, b| a.1.total_cmp(&b.1));
            extremes.extend(loads[..2].iter().chain(&loads[loads.len() - 2..]).map(|(index, _)| *index));
        }
        let index = (0..self.tracked.len()).find(|index| !extremes.contains(index));
        self.tracked.remove(index.expect("most tracked tenants are not extreme"));
    }
}

#[cfg(test)]
mod tests {
    use oteld_columnar::model::Tenant;
    use tokio::time::advance;

    use super::*;
    use crate::quota::Tenants;

    #[tokio::test(start_paused = true)]
    async fn few_tracked_tenants_find_the_noisy_one_among_thousands() {
        let tenants = Tenants::with_policies(Default::default());
        let flood = tenants.state(&Tenant::new("flood"));
        let _requests = Vec::from_iter((0..8).map(|_| tenants.enter(&flood, &flood.writes)));
        advance(Duration::from_secs(5)).await;
        assert!(!flood.writes.is_noisy(), "it is alone");
        for number in 0..3000 {
            let quiet = tenants.state(&Tenant::new(&format!("quiet-{number}")));
            let _request = tenants.enter(&quiet, &quiet.writes);
            assert!(flood.writes.is_noisy() && !quiet.writes.is_noisy());
            assert!(tenants.classifier.lock().tracked.len() <= TRACKED_TENANTS_MAX);
            advance(Duration::from_millis(1)).await;
        }
        assert!(tenants.classifier.lock().tracked.iter().any(|state| Arc::ptr_eq(state, &flood)));

        advance(ACTIVITY_TIMEOUT).await;
        let _request = tenants.enter(&flood, &flood.writes);
        assert!(!flood.writes.is_noisy(), "the others are no longer active");
    }
}
