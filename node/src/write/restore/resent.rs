//! Keeps the restored rollups of a day outdated if its points were sent again after they were built.

use std::collections::BTreeSet;
use std::time::Duration;

use oteld_cluster::state::Feature;
use oteld_columnar::model::{RequestId, Resolution, Rows};
use oteld_query::promql::rollup::{Day, resent_row, rollup_tenant};
use oteld_store::segment::Segment;
use oteld_types::internal_tenant::owner_of;

use super::Restore;
use super::error::RestoreError;
use super::selection::Selection;
use crate::write::request::WriteRequest;

impl Restore {
    /// Records when a file last got resent points, for each of its tenants that has rollups here.
    pub(super) async fn mark_resent(
        &self,
        segment: &Segment,
        selection: &Selection,
    ) -> Result<(), RestoreError> {
        let state = self.view.state();
        let day = Day::of(segment.info().window);
        let time_unix_nano = selection.parameters.deduplicated_unix_nano.unwrap_or(0);
        // No rollup is built before its day has ended.
        if time_unix_nano < day.time_unix_nano().end || !state.supports(Feature::ResentRollups) {
            return Ok(());
        }
        let tenants = BTreeSet::from_iter(selection.tenants(segment));
        for owner in tenants.into_iter().filter(|tenant| owner_of(&tenant.0) == &*tenant.0) {
            for resolution in Resolution::ALL {
                if state.rollup_retention_seconds(&owner.0, resolution).is_none() {
                    continue;
                }
                let request = WriteRequest {
                    tenant: rollup_tenant(owner, resolution),
                    id: RequestId(self.env.random.next_u128()),
                    digest: 0,
                    bytes: 0,
                    age: Duration::ZERO,
                    restored: None,
                    rows: Rows::Metrics(vec![resent_row(owner, resolution, day, time_unix_nano)]).into(),
                };
                self.write(request).await?;
            }
        }
        Ok(())
    }
}
