//! Compares selections and listings through the inverted index with a scan of all rows.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use oteld_env::Random;
use oteld_store::Store;
use oteld_store::batch::Batch;
use oteld_store::column::TableFormat;
use oteld_store::model::identity::series_id;
use oteld_store::model::{
    AnyValue, Attributes, Histogram, Metric, MetricKind, MetricRow, Point, PointValue, RequestId, Resource,
    Rows, Series, SeriesId, Shard, Signal, Temporality, Tenant, Window, value_text,
};
use oteld_store::scan::{
    Counter, Exemplars, QueryMemory, RowSet, Scan, ScanBudget, ScanScope, SelectSeries, SeriesListing,
    SeriesPoints, SeriesPredicate,
};

use crate::world::{Request, SHARDS, START, World, split};

/// Two spellings of the label `a`, and two other labels. A resource can also provide `pod`.
const KEYS: [&str; 4] = ["a", "A", "b", "pod"];
const MINUTE: u64 = 60_000_000_000;

/// Returns the value of a label: the resource's, or else those of the attributes, joined.
fn label(series: &Series, name: &str) -> String {
    let values = series.attributes.iter().filter(|(key, _)| key.eq_ignore_ascii_case(name));
    let mut values: Vec<_> = values.map(|(_, value)| value_text(value)).collect();
    values.sort();
    series.resource.attributes.get_str(name).map_or_else(|| values.join(";"), str::to_owned)
}

/// Requires a label to contain some text.
#[derive(Clone, Debug)]
struct Contains(&'static str, String);

impl SeriesPredicate for Contains {
    fn matches_resource(&self, resource: &Resource) -> bool {
        resource.attributes.get_str(self.0).is_some_and(|value| value.contains(&self.1))
    }

    fn matches_key(&self, key: &str) -> bool {
        key.eq_ignore_ascii_case(self.0)
    }

    fn matches_value(&self, value: &AnyValue) -> bool {
        value_text(value).contains(&self.1)
    }
}

#[derive(Clone, Debug, Default)]
struct Selector {
    metric: Option<String>,
    predicates: Vec<Contains>,
    /// The number of series that the scan materialized.
    tested: usize,
}

impl SelectSeries for Selector {
    fn matches_metric(&mut self, metric: &Arc<Metric>) -> bool {
        self.metric.as_ref().is_none_or(|name| **name == *metric.name)
    }

    fn each_predicate(&mut self, visit: &mut dyn FnMut(&dyn SeriesPredicate)) {
        self.predicates.iter().for_each(|predicate| visit(predicate));
    }

    fn matches(&mut self, series: &Series) -> bool {
        self.tested += 1;
        self.predicates.iter().all(|Contains(name, text)| label(series, name).contains(text))
    }
}

/// Lists the values of a label, or metric names. The last field is set if the selector tests only the metric.
struct Values(Option<&'static str>, BTreeSet<String>, bool);

impl SeriesListing for Values {
    fn needs_metric(&mut self, metric: &Arc<Metric>) -> bool {
        self.0.is_none() && !self.1.contains(&*metric.name)
    }

    fn needs_resource(&mut self, resource: &Resource) -> bool {
        self.0.and_then(|name| resource.attributes.get_str(name)).is_some_and(|value| !self.1.contains(value))
    }

    fn needs_key(&mut self, key: &str) -> bool {
        self.0.is_some_and(|name| key.eq_ignore_ascii_case(name))
    }

    fn needs_value(&mut self, _: &str, value: &AnyValue) -> bool {
        !self.1.contains(&*value_text(value))
    }

    fn joins_values(&self) -> bool {
        true
    }

    fn add(&mut self, series: &Series) -> ControlFlow<()> {
        let value = self.0.map_or_else(|| series.metric.name.to_string(), |name| label(series, name));
        self.1.extend(Some(value).filter(|value| !value.is_empty()));
        ControlFlow::Continue(())
    }

    fn add_metric(&mut self, metric: &Metric) -> Option<ControlFlow<()>> {
        self.2.then(|| {
            self.1.insert(metric.name.to_string());
            ControlFlow::Continue(())
        })
    }
}

fn row(
    tenant: &Tenant,
    resource: Attributes,
    name: &str,
    attributes: Attributes,
    time_unix_nano: u64,
) -> MetricRow {
    let (kind, value) = match name {
        "m0" => (
            MetricKind::Histogram { temporality: Temporality::Delta },
            PointValue::Histogram(Box::new(Histogram { count: time_unix_nano, ..Histogram::default() })),
        ),
        _ => (MetricKind::Gauge, PointValue::Int(time_unix_nano as i64)),
    };
    // The description is not part of the id, so series have two variants.
    let description = if (time_unix_nano / MINUTE).is_multiple_of(7) { "old" } else { "new" };
    let (name, description, metadata) = (name.into(), description.into(), Attributes::default());
    let metric = Arc::new(Metric { name, unit: "".into(), description, kind, metadata });
    let (resource, scope) =
        (Arc::new(Resource { attributes: resource, ..Resource::default() }), Arc::default());
    let series = Series {
        id: series_id(tenant, &resource, &Default::default(), &metric, &attributes),
        resource,
        scope,
        metric,
        attributes,
    };
    let point = Point { time_unix_nano, start_time_unix_nano: 0, flags: 0, value, exemplars: Vec::new() };
    MetricRow { series: Arc::new(series), point }
}

/// Generates a request at about `minute`. Pods come and go over time.
fn random_request(random: &Random, minute: u64) -> Request {
    let tenant = Tenant::new(if random.in_range(0..4) == 0 { "other" } else { "default" });
    let one = |_| {
        let pod = format!("p{}", minute / 20 + random.in_range(0..3));
        let resource = (random.in_range(0..3) > 0).then_some(("pod", pod)).into_iter().collect();
        let value = || match random.in_range(0..8) {
            0 => AnyValue::Int(random.in_range(0..3) as i64),
            1 => format!("v{minute}").into(),
            _ => format!("v{}", random.in_range(0..3)).into(),
        };
        let attributes =
            (0..random.in_range(0..3)).map(|_| (KEYS[random.in_range(0..4) as usize], value())).collect();
        let name = format!("m{}", random.in_range(0..3) + minute / 100);
        row(&tenant, resource, &name, attributes, START + (minute + random.in_range(0..15)) * MINUTE)
    };
    let rows = Rows::Metrics((0..random.in_range(1..150)).map(one).collect());
    Request { signal: Signal::Metrics, id: RequestId(random.next_u128()), tenant, parts: split(rows) }
}

async fn append(store: &Store, format: TableFormat, request: &Request, model: &mut RowSet) {
    let batch = Batch::encode_as(format, Signal::Metrics, request.part_rows(|_| true));
    store.append(&batch, &Vec::from_iter(0..request.parts.len())).await.unwrap();
    request.parts.iter().for_each(|(shard, rows)| model.add(&request.tenant, *shard, rows.clone()));
}

fn random_query(random: &Random) -> (ScanScope, Selector) {
    let start = START + random.in_range(0..200) * MINUTE;
    let scope = ScanScope {
        tenant: Tenant::default(),
        shards: Arc::new((random.in_range(0..2) as u32..SHARDS).map(Shard).collect()),
        time_unix_nano: match random.in_range(0..3) {
            0 => 0..u64::MAX,
            _ => start..start + random.in_range(1..90) * MINUTE,
        },
    };
    let predicate = |_| {
        let text = ["v1", "v2", "v", "1", "p3", "p", ";", "1;v", "none"][random.in_range(0..9) as usize];
        Contains(["a", "b", "pod"][random.in_range(0..3) as usize], text.to_owned())
    };
    let metric = (random.in_range(0..2) == 0).then(|| format!("m{}", random.in_range(0..4)));
    (scope, Selector { metric, predicates: (0..random.in_range(0..3)).map(predicate).collect(), tested: 0 })
}

fn points(
    scan: &dyn Scan,
    scope: &ScanScope,
    select: &Selector,
    budget: &ScanBudget,
) -> BTreeMap<SeriesId, Vec<Point>> {
    let mut found = BTreeMap::new();
    let mut add = |series: SeriesPoints| {
        assert!(
            found.insert(series.series.id, series.points).is_none(),
            "a series is visited once per shard"
        );
        ControlFlow::Continue(())
    };
    scan.metrics(scope, budget, Exemplars::Read, &mut select.clone(), &mut add).unwrap();
    found
}

fn values(
    scan: &dyn Scan,
    scope: &ScanScope,
    select: &mut Selector,
    name: Option<&'static str>,
) -> BTreeSet<String> {
    let mut listing = Values(name, BTreeSet::new(), select.predicates.is_empty());
    scan.list_series(scope, &ScanBudget::unlimited(), select, &mut listing).unwrap();
    listing.1
}

fn with_memory(bytes: u64) -> ScanBudget {
    ScanBudget::with_memory(u64::MAX, u64::MAX, Arc::new(QueryMemory::new("test", bytes)))
}

fn check(scan: &dyn Scan, model: &RowSet, random: &Random) {
    for _ in 0..12 {
        let ((scope, select), unlimited) = (random_query(random), ScanBudget::unlimited());
        let expected = points(model, &scope, &select, &unlimited);
        assert_eq!(points(scan, &scope, &select, &unlimited), expected, "{scope:?} {select:?}");
        // A small budget forces several passes.
        assert_eq!(points(scan, &scope, &select, &with_memory(512 << 10)), expected, "{scope:?} {select:?}");
        let series = scan.series(&scope, &unlimited, &mut select.clone()).unwrap();
        assert!(series.iter().map(|series| &series.id).eq(expected.keys()), "{scope:?} {select:?}");
        for name in [None, Some("a"), Some("pod")] {
            let expected = values(model, &scope, &mut select.clone(), name);
            assert_eq!(
                values(scan, &scope, &mut select.clone(), name),
                expected,
                "{name:?} {scope:?} {select:?}"
            );
        }
    }
}

#[tokio::test]
async fn selections_and_listings_equal_those_of_the_model() {
    for seed in 0..8 {
        let (world, mut model) = (World::new(seed), RowSet::default());
        let (store, random) = (world.open().await, &world.random);
        for step in 0..20 {
            // The cluster is upgraded along the way.
            let format = if step < 8 { world.options.table_format } else { TableFormat::default() };
            store.set_table_format(format);
            let (earlier_pin, earlier_model) = (store.pin(), model.clone());
            let request = random_request(random, if step % 7 == 6 { 0 } else { step * 10 });
            append(&store, format, &request, &mut model).await;
            if step % 3 == 2 {
                check(&store.pin(), &model, random);
                // The head now has points that this snapshot must not see.
                check(&earlier_pin, &earlier_model, random);
            }
            if random.in_range(0..3) == 0 {
                store.flush().await.unwrap();
                store.compact().await.unwrap();
            }
        }
    }
}

/// Stores 8 points each of 10 metrics, 40 pods and 25 routes.
async fn fill(world: &mut World) -> (Store, RowSet) {
    (world.options.table_format, world.options.memtable_bytes_max) = (TableFormat::default(), 64 << 20);
    let (store, mut model, tenant) = (world.open().await, RowSet::default(), Tenant::default());
    for minute in 1..=8 {
        let one = |number: u32| {
            let resource = [("pod", format!("p{:02}", number / 250))].into_iter().collect();
            let attributes = [("b", format!("r{:02}", number % 25))].into_iter().collect();
            row(
                &tenant,
                resource,
                &format!("m{}", 1 + number / 25 % 10),
                attributes,
                7 * START + minute * MINUTE / 10,
            )
        };
        let parts = split(Rows::Metrics((0..10_000).map(one).collect()));
        let request =
            Request { signal: Signal::Metrics, id: RequestId(minute.into()), tenant: tenant.clone(), parts };
        append(&store, TableFormat::default(), &request, &mut model).await;
    }
    (store, model)
}

#[tokio::test]
async fn the_index_spares_materializing_series_and_passes_bound_the_memory() {
    let (store, model) = fill(&mut World::new(1)).await;
    let shards = Arc::new((0..SHARDS).map(Shard).collect());
    let scope = ScanScope { tenant: Tenant::default(), shards, time_unix_nano: 0..8 * START + Window::NANOS };
    for is_flushed in [false, true] {
        if is_flushed {
            store.flush().await.unwrap();
        }
        let (pin, budget) = (store.pin(), ScanBudget::unlimited());
        let predicates = vec![Contains("pod", "p07".into()), Contains("b", "r03".into())];
        let mut one = Selector { metric: Some("m4".into()), predicates, tested: 0 };
        pin.metrics(&scope, &budget, Exemplars::Skip, &mut one, &mut |_| ControlFlow::Continue(())).unwrap();
        assert_eq!(one.tested, 1);
        assert_eq!(budget.profile().count(Counter::PagesRead) > 0, is_flushed);
        assert!(budget.profile().count(Counter::PagesRead) <= 2);

        for (name, count, tested) in [(None, 10, 0), (Some("pod"), 40, 40), (Some("b"), 25, 25)] {
            let mut all = Selector::default();
            assert_eq!((values(&pin, &scope, &mut all, name).len(), all.tested), (count, tested), "{name:?}");
        }

        // All points together take more than 5 MB.
        let all = Selector::default();
        assert!(points(&pin, &scope, &all, &with_memory(1 << 20)) == points(&model, &scope, &all, &budget));
    }
}
