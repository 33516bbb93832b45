//! Adds the tenant's name to all rows, for a query over several tenants (`docs/design/security.md`).
//!
//! Invariant: the reply equals that of a store whose resources and series have the attribute [`TENANT_LABEL`]. The replies of
//! different tenants then have no series or stream in common, and the front merges them like those of different shards.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use oteld_columnar::model::identity::series_id;
use oteld_columnar::model::tombstone::Tombstones;
use oteld_columnar::model::{
    Attributes, Metric, Resource, Scope, Series, Signal, SpanRow, Stream, TENANT_LABEL, Tenant,
};
use oteld_columnar::scan::{
    BatchVisitor, PointProjection, Predicate, Projection, Scan, ScanBudget, ScanError, ScanMetadata,
    ScanRequest, ScanScope, SelectSeries, SeriesPredicate, SeriesSamples, SourceVisitor, StreamList,
};
use oteld_columnar::series::NameWords;
use oteld_logql::view::label_name;
use parking_lot::Mutex;

/// The number of labeled resources that a scan remembers.
const RESOURCES_MAX: usize = 256;

/// The prefix of a stored attribute that would be taken for the tenant label, the same as in Mimir.
const ORIGINAL_PREFIX: &str = "original_";

/// A scan whose rows have the tenant label. It keeps the traits' defaults for every shortcut that answers from an index or a
/// dictionary, because those lack the label.
pub struct LabeledScan<'a> {
    inner: &'a dyn Scan,
    tenant: Tenant,
    /// By the address of the stored resource. Engines cache by address too, so equal resources should share it.
    resources: Mutex<BTreeMap<usize, LabeledResource>>,
}

struct LabeledResource {
    /// Prevents the reuse of its address.
    _stored: Arc<Resource>,
    labeled: Arc<Resource>,
}

impl<'a> LabeledScan<'a> {
    pub fn new(inner: &'a dyn Scan, tenant: Tenant) -> Self {
        LabeledScan { inner, tenant, resources: Mutex::default() }
    }

    fn attributes(&self, stored: &Attributes) -> Attributes {
        let mut pairs = Vec::with_capacity(stored.len() + 1);
        for (key, value) in &stored.0 {
            let is_reserved = key.contains("tenant") && label_name(key) == TENANT_LABEL;
            let key = if is_reserved { format!("{ORIGINAL_PREFIX}{key}").into() } else { key.clone() };
            pairs.push((key, value.clone()));
        }
        pairs.push((TENANT_LABEL.into(), (*self.tenant.0).into()));
        Attributes(pairs)
    }

    fn copy_resource(&self, stored: &Resource) -> Resource {
        Resource {
            attributes: self.attributes(&stored.attributes),
            dropped_attributes_count: stored.dropped_attributes_count,
            schema_url: stored.schema_url.clone(),
            entity_refs: stored.entity_refs.clone(),
        }
    }

    fn resource(&self, stored: &Arc<Resource>) -> Arc<Resource> {
        let mut resources = self.resources.lock();
        if resources.len() > RESOURCES_MAX {
            resources.clear();
        }
        let label =
            || LabeledResource { _stored: stored.clone(), labeled: Arc::new(self.copy_resource(stored)) };
        resources.entry(Arc::as_ptr(stored).addr()).or_insert_with(label).labeled.clone()
    }

    fn stream(&self, stored: &Arc<Stream>) -> Arc<Stream> {
        Arc::new(Stream {
            id: stored.id,
            resource: self.resource(&stored.resource),
            scope: stored.scope.clone(),
        })
    }

    /// Labels the point attributes too, because a series has only some attributes of its resource as labels. The id must
    /// follow from them, because rollups find their raw series by computing its id.
    fn one_series(&self, scope: &ScanScope, stored: &Series) -> Series {
        let resource = self.resource(&stored.resource);
        let attributes = self.attributes(&stored.attributes);
        let id = series_id(&scope.tenant, &resource, &stored.scope, &stored.metric, &attributes);
        Series { id, resource, scope: stored.scope.clone(), metric: stored.metric.clone(), attributes }
    }

    /// Returns a predicate on stored rows that holds if `of_labeled` holds for their labeled form.
    fn predicate<'p>(&'p self, of_labeled: &'p Predicate<'_>) -> Predicate<'p> {
        of_labeled.map_streams(&|description, matches| {
            Predicate::streams(description, move |stored| {
                let dictionary = &Vec::from_iter(stored.iter().map(|stream| self.stream(stream)));
                let entries = &Vec::from_iter(0..dictionary.len() as u32);
                matches(StreamList { dictionary, index: None, entries })
            })
        })
    }
}

/// Shows a selector the labeled series.
struct LabeledSeries<'a> {
    inner: &'a mut dyn SelectSeries,
    scan: &'a LabeledScan<'a>,
    scope: &'a ScanScope,
}

impl SelectSeries for LabeledSeries<'_> {
    fn name_words(&self) -> NameWords {
        self.inner.name_words()
    }

    fn matches_metric(&mut self, metric: &Arc<Metric>) -> bool {
        self.inner.matches_metric(metric)
    }

    fn matches_scope(&mut self, scope: &Scope) -> bool {
        self.inner.matches_scope(scope)
    }

    fn each_predicate(&mut self, visit: &mut dyn FnMut(SeriesPredicate<'_>)) {
        let scan = self.scan;
        let renamed = format!("{ORIGINAL_PREFIX}{TENANT_LABEL}");
        self.inner.each_predicate(&mut |predicate| match predicate {
            // The indexes have neither of these labels.
            SeriesPredicate::Equal(label, _) | SeriesPredicate::Matches(label, _)
                if label.matches_key(TENANT_LABEL) || label.matches_key(&renamed) => {}
            SeriesPredicate::Resource(test) => {
                visit(SeriesPredicate::Resource(&|stored| test(&scan.copy_resource(stored))));
            }
            other => visit(other),
        });
    }

    fn matches(&mut self, series: &Series) -> bool {
        self.inner.matches(&self.scan.one_series(self.scope, series))
    }
}

impl Scan for LabeledScan<'_> {
    fn series(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        select: &mut dyn SelectSeries,
    ) -> Result<Vec<Arc<Series>>, ScanError> {
        let stored =
            self.inner.series(scope, budget, &mut LabeledSeries { inner: select, scan: self, scope })?;
        let mut labeled =
            Vec::from_iter(stored.into_iter().map(|series| Arc::new(self.one_series(scope, &series))));
        labeled.sort_unstable_by_key(|series| series.id);
        Ok(labeled)
    }

    fn samples(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        projection: PointProjection,
        select: &mut dyn SelectSeries,
        visit: &mut dyn FnMut(SeriesSamples<'_>) -> ControlFlow<()>,
    ) -> Result<(), ScanError> {
        let mut select = LabeledSeries { inner: select, scan: self, scope };
        self.inner.samples(scope, budget, projection, &mut select, &mut |found| {
            visit(found.of_series(&Arc::new(self.one_series(scope, found.series))))
        })
    }

    fn streams(
        &self,
        signal: Signal,
        scope: &ScanScope,
        budget: &ScanBudget,
    ) -> Result<Vec<Arc<Stream>>, ScanError> {
        let stored = self.inner.streams(signal, scope, budget)?;
        // The store shares the resources of its streams, but these are copies.
        let attributes: usize =
            stored.iter().map(|stream| size_of_val(&stream.resource.attributes.0[..])).sum();
        budget.reserve(attributes + stored.len() * (size_of::<Stream>() + 2 * size_of::<Resource>()))?;
        Ok(stored.iter().map(|stream| self.stream(stream)).collect())
    }

    fn scan(
        &self,
        request: &ScanRequest<'_>,
        budget: &ScanBudget,
        visit: BatchVisitor<'_>,
    ) -> Result<(), ScanError> {
        let predicate = &self.predicate(request.predicate);
        // The test for candidates would see the stored streams. It only saves work.
        let request = ScanRequest { predicate, candidates: None, ..*request };
        self.inner.scan(&request, budget, &mut |batch| {
            let labeled = Vec::from_iter(batch.streams()?.streams.iter().map(|stream| self.stream(stream)));
            visit(batch.with_streams(&labeled)?)
        })
    }

    fn traces_by_id(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        trace_ids: &BTreeSet<[u8; 16]>,
        projection: &Projection<'_>,
        visit: &mut dyn FnMut(Vec<SpanRow>) -> ControlFlow<()>,
    ) -> Result<(), ScanError> {
        self.inner.traces_by_id(scope, budget, trace_ids, projection, &mut |mut spans| {
            spans.iter_mut().for_each(|row| row.stream = self.stream(&row.stream));
            visit(spans)
        })
    }
}

impl ScanMetadata for LabeledScan<'_> {
    fn each_source(
        &self,
        signal: Signal,
        scope: &ScanScope,
        budget: &ScanBudget,
        visit: SourceVisitor<'_>,
    ) -> Result<(), ScanError> {
        self.inner.each_source(signal, scope, budget, &mut |version, source| {
            visit(version, &LabeledScan::new(source, self.tenant.clone()))
        })
    }

    fn retention_floor(&self, signal: Signal, tenant: &Tenant) -> u64 {
        self.inner.retention_floor(signal, tenant)
    }

    fn tombstones(&self) -> Arc<Tombstones> {
        self.inner.tombstones()
    }

    fn tenants(&self, signal: Signal) -> Result<BTreeMap<Tenant, u64>, ScanError> {
        self.inner.tenants(signal)
    }

    fn segment_counts(&self, signal: Signal, scope: &ScanScope) -> (usize, usize) {
        self.inner.segment_counts(signal, scope)
    }
}
