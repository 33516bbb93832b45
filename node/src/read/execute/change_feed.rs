//! Follows the event times at which the rows of a tenant change, by the change logs of the storage nodes (PROTOCOL, C).

use std::collections::BTreeMap;
use std::ops::Range;

use oteld_columnar::model::tombstone::intersection;
use oteld_columnar::model::{Signal, Tenant};
use oteld_query::QueryError;
use oteld_query::changes::{ChangesRequest, DataVersion};

use super::run_merged;
use crate::read::leaf_client::ReadState;
use crate::tenancy::TenantView;

/// The changes of one signal.
#[derive(Clone)]
pub(crate) struct ChangeFeed {
    signal: Signal,
    versions: BTreeMap<Tenant, DataVersion>,
}

impl ChangeFeed {
    pub(crate) fn new(signal: Signal) -> Self {
        ChangeFeed { signal, versions: BTreeMap::new() }
    }

    /// Returns the parts of `time_unix_nano` whose rows may have changed since the previous successful call, in no order. The
    /// first call returns all of it. A later query sees these changes.
    ///
    /// # Errors
    /// Unless all shards respond.
    pub(crate) async fn poll(
        &mut self,
        state: &ReadState,
        view: &TenantView,
        time_unix_nano: Range<u64>,
    ) -> Result<Vec<Range<u64>>, QueryError> {
        let unknown = DataVersion::default();
        let mut versions = BTreeMap::new();
        let mut changed = Vec::new();
        for tenant in view.tenants() {
            let earlier = self.versions.get(tenant).unwrap_or(&unknown);
            let since = earlier.watermarks.clone();
            let request =
                ChangesRequest { signal: self.signal, time_unix_nano: time_unix_nano.clone(), since };
            let whole = TenantView::whole(tenant.clone());
            let changes = run_merged(state, &whole, request).await?.require_complete()?.value;
            let ranges = changes.since(earlier).map(|range| intersection(&range, &time_unix_nano));
            changed.extend(ranges.filter(|range| !range.is_empty()));
            versions.insert(tenant.clone(), changes.version);
        }
        self.versions = versions;
        Ok(changed)
    }
}
