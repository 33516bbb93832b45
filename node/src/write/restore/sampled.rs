//! Applies tail sampling to restored spans whose window is sampled already, so that dropped traces stay dropped and lost
//! ones return.

use std::collections::BTreeSet;

use oteld_columnar::model::{Signal, SpanRow, Tenant};
use oteld_query::sampling::retained_among;
use oteld_query::{QueryError, QueryErrorKind};

use super::Restore;
use crate::read::execute::traceql::by_id;
use crate::tenancy::TenantView;

impl Restore {
    /// Returns whether each span belongs to a retained trace: one that has a copy here, or that the policy retains on account
    /// of `spans`. Returns `None` if all are kept, because the tenant's tail sampling is off or paused.
    pub(super) async fn select_retained(
        &self,
        tenant: &Tenant,
        spans: &[SpanRow],
    ) -> Result<Option<Vec<bool>>, QueryError> {
        let state = self.view.state();
        let policy = state.sampling_policy(&tenant.0).tail;
        let Some(policy) = policy.filter(|_| state.tail_sampling_due(&tenant.0).end > 0) else {
            return Ok(None);
        };
        let mut retained = retained_among(&policy, spans);
        let ids = BTreeSet::from_iter(spans.iter().map(|row| row.span.trace_id));
        let sampled = 0..state.storage_floor(&tenant.0, Signal::Traces);
        let view = TenantView::whole(tenant.sampled());
        let mut lookups = vec![Vec::from_iter(&ids - &retained)];
        while let Some(ids) = lookups.pop() {
            match by_id(&self.read, &view, ids.iter().copied().collect(), sampled.clone()).await {
                Ok(found) => retained.extend(found.value.into_keys()),
                Err(error) if error.kind != QueryErrorKind::Limit => return Err(error),
                // A trace that is too large to read exists.
                Err(_) if ids.len() == 1 => retained.extend(ids),
                Err(_) => lookups.extend(ids.chunks(ids.len().div_ceil(2)).map(<[_]>::to_vec)),
            }
        }
        Ok(Some(spans.iter().map(|row| retained.contains(&row.span.trace_id)).collect()))
    }
}
