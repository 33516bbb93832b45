//! Lists the services that have sent rows in a time range, from the indexes.

use std::collections::BTreeSet;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

pub use oteld_columnar::model::Signal;
use oteld_columnar::model::{Resource, Series, service_name};
use oteld_columnar::scan::{ScanBudget, ScanError, SeriesLabel, SeriesListing};
use oteld_promql::copies::Holder;
use oteld_promql::translate::{instance, job};
use oteld_query_foundation::{LeafContext, Merge, QueryError};
use serde::{Deserialize, Serialize};

/// Stands for all senders of metrics whose resource has attributes, but no `job`.
pub const UNNAMED_SENDER: &str = "(no name)";
/// The memory of an entry in a set, without its text.
const ENTRY_BYTES: usize = 96;

/// A request for the services with rows in a range. Of metrics, only those count that a client reports regularly: neither
/// deltas, which follow events, nor the series that oteld derives.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SendersRequest {
    pub signal: Signal,
    pub time_unix_nano: Range<u64>,
    /// For metrics, lists the values of `instance` instead.
    pub by_instance: bool,
}

impl SendersRequest {
    /// Converts from Unix milliseconds. The range may end at `i64::MAX`.
    pub fn new(signal: Signal, time_ms: Range<i64>) -> Self {
        let nanos = |time_ms: i64| (time_ms.max(0) as u64).saturating_mul(1_000_000);
        SendersRequest {
            signal,
            time_unix_nano: nanos(time_ms.start)..nanos(time_ms.end),
            by_instance: false,
        }
    }
}

/// Each service by its name in the query language of the signal, which for metrics is the `job`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Senders(pub BTreeSet<String>);

impl Senders {
    fn add(&mut self, name: &str, budget: &ScanBudget) -> Result<(), ScanError> {
        if !self.0.contains(name) {
            budget.reserve(ENTRY_BYTES + name.len())?;
            self.0.insert(name.to_owned());
        }
        Ok(())
    }

    pub(crate) fn bytes(&self) -> usize {
        self.0.iter().map(|name| ENTRY_BYTES + name.len()).sum()
    }
}

impl Merge for Senders {
    fn merge(&mut self, other: Self) {
        self.0.extend(other.0);
    }
}

pub(crate) fn leaf(context: &LeafContext<'_>, request: &SendersRequest) -> Result<Senders, QueryError> {
    let LeafContext { scan, budget, .. } = *context;
    let scope = context.scope(&request.time_unix_nano);
    let mut senders = Senders::default();
    if request.signal == Signal::Metrics {
        let mut is_regular = |series: &Series| !series.metric.kind.is_delta() && Holder::of(series).is_none();
        let label = SenderLabel { by_instance: request.by_instance };
        let mut listing = SenderListing { label, senders: &mut senders, budget, error: None };
        scan.list_series(&scope, budget, &mut is_regular, &mut listing)?;
        listing.error.map_or(Ok(()), Err)?;
    } else {
        for stream in scan.streams(request.signal, &scope, budget)? {
            senders.add(service_name(&stream.resource), budget)?;
        }
    }
    Ok(senders)
}

struct SenderLabel {
    by_instance: bool,
}

impl SeriesLabel for SenderLabel {
    fn id(&self) -> &'static str {
        if self.by_instance { "sender instance" } else { "sender name" }
    }

    /// Returns `None` if the resource says nothing about its sender.
    fn resource_value(&self, resource: &Resource) -> Option<Arc<str>> {
        if self.by_instance {
            return instance(resource).map(Arc::from);
        }
        let unnamed = || (!resource.attributes.is_empty()).then(|| UNNAMED_SENDER.into());
        job(resource).filter(|name| !name.is_empty()).map(Arc::from).or_else(unnamed)
    }

    fn matches_key(&self, _: &str) -> bool {
        false
    }
}

/// Needs one series of each sender.
struct SenderListing<'a> {
    label: SenderLabel,
    senders: &'a mut Senders,
    budget: &'a ScanBudget,
    error: Option<ScanError>,
}

impl SeriesListing for SenderListing<'_> {
    fn label(&self) -> Option<&dyn SeriesLabel> {
        Some(&self.label)
    }

    fn needs_value(&self, name: &str) -> bool {
        !self.senders.0.contains(name)
    }

    fn add(&mut self, series: &Series) -> ControlFlow<()> {
        self.error = self
            .label
            .resource_value(&series.resource)
            .and_then(|name| self.senders.add(&name, self.budget).err());
        if self.error.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }
}

#[cfg(test)]
mod tests {
    use oteld_columnar::model::remote_write::untyped_metric;
    use oteld_columnar::model::{
        Attributes, Metric, MetricKind, MetricRow, Point, PointValue, Rows, Shard, Temporality, Tenant,
        identity,
    };
    use oteld_env::Random;
    use oteld_query_testing::{Differential, SHARDS, START, TestStore, pick};

    use super::*;

    fn point(metric: Metric, resource: &[(&str, &str)], time_unix_nano: u64) -> MetricRow {
        let resource =
            Arc::new(Resource { attributes: resource.iter().copied().collect(), ..Resource::default() });
        let metric = Arc::new(metric);
        let scope = Arc::default();
        let attributes = Attributes::default();
        let id = identity::series_id(&Tenant::default(), &resource, &scope, &metric, &attributes);
        let value = PointValue::Double(1.0);
        MetricRow {
            series: Arc::new(Series { id, resource, scope, metric, attributes }),
            point: Point { time_unix_nano, start_time_unix_nano: 0, flags: 0, value, exemplars: Vec::new() },
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn only_regular_metrics_of_clients_in_the_range_count() {
        let delta = MetricKind::Sum { monotonic: true, temporality: Temporality::Delta };
        let metrics = [
            (untyped_metric("up"), true),
            (untyped_metric("ALERTS"), false),
            (Metric { kind: delta, ..untyped_metric("errors") }, false),
        ];
        let resources: [(&[_], _); 5] = [
            (&[("service.name", "cart"), ("host.name", "a")], Some("cart")),
            (&[("service.name", "cart"), ("host.name", "b")], Some("cart")),
            (&[("service.name", "cart"), ("service.namespace", "shop")], Some("shop/cart")),
            (&[("host.name", "a")], Some(UNNAMED_SENDER)),
            (&[], None),
        ];
        for seed in 0..8 {
            let random = &Random::from_seed(seed);
            let mut chunks = Vec::new();
            let mut sent = BTreeSet::new();
            for _ in 0..60 {
                let (metric, is_regular) = pick(random, &metrics);
                let (resource, name) = pick(random, &resources);
                let time = START + random.in_range(0..20);
                sent.extend(name.filter(|_| is_regular).map(|name| (time, name)));
                let row = point(metric, resource, time);
                chunks.push((Shard(row.series.id.0 as u32 % SHARDS), Rows::Metrics(vec![row])));
            }
            let store = TestStore::new(random, chunks).await;
            for start in START..START + 20 {
                let time_unix_nano = start..pick(random, &[start + 1, start + 3, u64::MAX]);
                let expected = sent.iter().filter(|(time, _)| time_unix_nano.contains(time));
                let expected = BTreeSet::from_iter(expected.map(|(_, name)| (*name).to_owned()));
                let request = SendersRequest { signal: Signal::Metrics, time_unix_nano, by_instance: false };
                let replies =
                    store.on_leaves(&ScanBudget::unlimited(), |context| leaf(context, &request).unwrap());
                assert_eq!(Senders::merge_all(replies).0, expected, "seed {seed}: {request:?}");
            }
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn store_and_list_of_rows_have_the_same_senders() {
        let rows = Differential::new(&Random::from_seed(1)).await;
        for signal in Signal::ALL {
            let [stored, listed] = rows.query(leaf, &SendersRequest::new(signal, 0..i64::MAX));
            assert!(!listed.0.is_empty() && stored == listed, "{signal:?}");
        }
    }
}
