//! Series that oteld writes itself. Their instrumentation scope distinguishes them from those of clients.

use std::sync::Arc;

use oteld_columnar::model::identity::series_id;
use oteld_columnar::model::{Attributes, Metric, MetricKind, Resource, Scope, Series, Tenant};
use oteld_columnar::scan::SelectSeries;

/// The name, description and kind of a metric.
pub type Definition = (&'static str, &'static str, MetricKind);

pub fn own_series<'a>(
    tenant: &Tenant,
    scope: &str,
    (name, description, kind): Definition,
    labels: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> Arc<Series> {
    let (unit, metadata) = Default::default();
    let metric =
        Arc::new(Metric { name: name.into(), unit, description: description.into(), kind, metadata });
    let resource = Arc::new(Resource::default());
    let scope = Arc::new(Scope { name: scope.into(), ..Scope::default() });
    let attributes: Attributes = labels.into_iter().collect();
    let id = series_id(tenant, &resource, &scope, &metric, &attributes);
    Arc::new(Series { id, resource, scope, metric, attributes })
}

/// Selects the series that [`own_series`] created for the named metrics.
pub struct OwnSeries<'a> {
    pub scope: &'a str,
    pub metrics: &'a [&'a str],
}

impl SelectSeries for OwnSeries<'_> {
    fn matches_metric(&mut self, metric: &Arc<Metric>) -> bool {
        self.metrics.contains(&&*metric.name)
    }

    fn matches(&mut self, series: &Series) -> bool {
        *series.scope.name == *self.scope && self.matches_metric(&series.metric)
    }
}
