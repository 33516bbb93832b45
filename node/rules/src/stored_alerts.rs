//! Reads the alerts that were firing when all fronts stopped, from the series of their rule.

use std::collections::{BTreeMap, BTreeSet};

use oteld_query::QueryError;
use oteld_query::promql::{Labels, quoted};

use crate::evaluate::{Backend, Query, Vector, float_of};
use crate::group::Rule;
use crate::series::{ALERTS, FOR_STATE};
use crate::state::is_outage;

/// The series of an alerting rule that have a sample within `lookback_ms` before `time_ms`, and no stale marker.
pub(crate) struct StoredAlerts<'a, B> {
    pub backend: &'a B,
    pub rule: &'a Rule,
    pub time_ms: i64,
    pub lookback_ms: i64,
}

impl<B: Backend> StoredAlerts<'_, B> {
    /// Returns the firing alerts, with the Unix milliseconds at which they became active. An alert that ended while all fronts
    /// were down has no stale marker either, so the caller must check each against the data.
    pub(crate) async fn firing(&self) -> Result<BTreeMap<Labels, i64>, QueryError> {
        let mut firing = BTreeSet::new();
        for (labels, _) in self.select(ALERTS).await? {
            if labels.get("alertstate") == "firing" {
                firing.insert(labels.without(&["__name__", "alertstate"]));
            }
        }
        let mut alerts = BTreeMap::new();
        if !firing.is_empty() {
            for (labels, sample) in self.select(FOR_STATE).await? {
                let active_at_ms = (float_of(&sample) * 1e3) as i64;
                alerts.extend(firing.take(&labels.without_name()).map(|labels| (labels, active_at_ms)));
            }
        }
        Ok(alerts)
    }

    async fn select(&self, metric: &str) -> Result<Vector, QueryError> {
        let text = format!("{metric}{{alertname={}}}", quoted(&self.rule.name));
        let query = Query { lookback_ms: self.lookback_ms, ..Query::promql(text, self.time_ms) };
        match self.backend.query(query).await {
            Err(error) if is_outage(&error) => Err(error),
            // A permanent error must not block the rule.
            answer => Ok(answer.unwrap_or_default().vector),
        }
    }
}
