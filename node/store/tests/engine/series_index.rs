//! Compares selections and listings through the inverted index with a scan of all rows.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use oteld_columnar::batch::Batch;
use oteld_columnar::model::identity::series_id;
use oteld_columnar::model::{
    AnyValue, Attributes, Histogram, Metric, MetricKind, MetricRow, Point, PointValue, RequestId, Resource,
    Rows, Series, SeriesId, Shard, Signal, Temporality, Tenant, Window, value_text,
};
use oteld_columnar::scan::{
    Counter, PointProjection, QueryMemory, RowSet, Scan, ScanBudget, ScanScope, SelectSeries, SeriesLabel,
    SeriesListing, SeriesPredicate, SeriesSamples,
};
use oteld_env::Random;
use oteld_store::Store;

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

#[derive(Clone, Copy, Debug)]
struct Label(&'static str);

impl SeriesLabel for Label {
    fn id(&self) -> &str {
        self.0
    }

    fn resource_value(&self, resource: &Resource) -> Option<Arc<str>> {
        resource.attributes.get_str(self.0).map(Arc::from)
    }

    fn matches_key(&self, key: &str) -> bool {
        key.eq_ignore_ascii_case(self.0)
    }
}

/// Requires a label to equal or contain some text.
#[derive(Clone, Debug)]
enum Matcher {
    Equal(Label, &'static str),
    Contains(Label, &'static str),
}

#[derive(Clone, Debug, Default)]
struct Selector {
    metric: Option<String>,
    predicates: Vec<Matcher>,
    /// The number of series that the scan materialized.
    tested: usize,
}

impl SelectSeries for Selector {
    fn matches_metric(&mut self, metric: &Arc<Metric>) -> bool {
        self.metric.as_ref().is_none_or(|name| **name == *metric.name)
    }

    fn each_predicate(&mut self, visit: &mut dyn FnMut(SeriesPredicate<'_>)) {
        for predicate in &self.predicates {
            match predicate {
                Matcher::Equal(label, text) => visit(SeriesPredicate::Equal(label, text)),
                Matcher::Contains(label, text) => {
                    visit(SeriesPredicate::Matches(label, &|value| value.contains(text)))
                }
            }
        }
    }

    fn matches(&mut self, series: &Series) -> bool {
        self.tested += 1;
        self.predicates.iter().all(|predicate| match *predicate {
            Matcher::Equal(Label(name), text) => label(series, name) == text,
            Matcher::Contains(Label(name), text) => label(series, name).contains(text),
        })
    }
}

#[derive(Clone, Copy, Debug)]
enum Subject {
    Metrics,
    /// The attribute keys of points and resources.
    Keys,
    Values(Label),
}

/// The last field is set if the result depends only on the metric.
struct Values(Subject, BTreeSet<String>, bool);

impl SeriesListing for Values {
    fn needs_metric(&self, metric: &Metric) -> bool {
        matches!(self.0, Subject::Metrics) && !self.1.contains(&*metric.name)
    }

    fn needs_key(&self, key: &str) -> bool {
        matches!(self.0, Subject::Keys) && !self.1.contains(key)
    }

    fn needs_resources_like(&self, example: &Resource) -> bool {
        example.attributes.iter().any(|(key, _)| self.needs_key(key))
    }

    fn label(&self) -> Option<&dyn SeriesLabel> {
        if let Subject::Values(label) = &self.0 { Some(label) } else { None }
    }

    fn needs_value(&self, value: &str) -> bool {
        !self.1.contains(value)
    }

    fn add(&mut self, series: &Series) -> ControlFlow<()> {
        match self.0 {
            Subject::Metrics => self.1.extend([series.metric.name.to_string()]),
            Subject::Keys => {
                let attributes = series.attributes.iter().chain(series.resource.attributes.iter());
                self.1.extend(attributes.map(|(key, _)| key.to_owned()));
            }
            Subject::Values(Label(name)) => {
                self.1.extend(Some(label(series, name)).filter(|value| !value.is_empty()))
            }
        }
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
    let name = name.into();
    let description = description.into();
    let metadata = Attributes::default();
    let metric = Arc::new(Metric { name, unit: "".into(), description, kind, metadata });
    let resource = Arc::new(Resource { attributes: resource, ..Resource::default() });
    let scope = Arc::default();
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

async fn append(store: &Store, request: &Request, model: &mut RowSet) {
    let batch = Batch::encode(Signal::Metrics, request.part_rows(|_| true));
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
        let label = Label(["a", "b", "pod"][random.in_range(0..3) as usize]);
        if random.in_range(0..3) == 0 { Matcher::Equal(label, text) } else { Matcher::Contains(label, text) }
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
    let mut add = |series: SeriesSamples<'_>| {
        assert!(
            found.insert(series.series.id, series.points().collect()).is_none(),
            "a series is visited once per shard"
        );
        ControlFlow::Continue(())
    };
    scan.samples(scope, budget, PointProjection::All, &mut select.clone(), &mut add).unwrap();
    found
}

fn values(scan: &dyn Scan, scope: &ScanScope, select: &mut Selector, subject: Subject) -> BTreeSet<String> {
    let is_of_metrics = matches!(subject, Subject::Metrics) && select.predicates.is_empty();
    let mut listing = Values(subject, BTreeSet::new(), is_of_metrics);
    scan.list_series(scope, &ScanBudget::unlimited(), select, &mut listing).unwrap();
    listing.1
}

fn with_memory(bytes: u64) -> ScanBudget {
    ScanBudget::with_memory(u64::MAX, u64::MAX, Arc::new(QueryMemory::new("test", bytes)))
}

fn check(scan: &dyn Scan, model: &RowSet, random: &Random) {
    for _ in 0..12 {
        let (scope, select) = random_query(random);
        let unlimited = ScanBudget::unlimited();
        let expected = points(model, &scope, &select, &unlimited);
        assert_eq!(points(scan, &scope, &select, &unlimited), expected, "{scope:?} {select:?}");
        // A small budget forces several passes.
        assert_eq!(points(scan, &scope, &select, &with_memory(512 << 10)), expected, "{scope:?} {select:?}");
        let series = scan.series(&scope, &unlimited, &mut select.clone()).unwrap();
        assert!(series.iter().map(|series| &series.id).eq(expected.keys()), "{scope:?} {select:?}");
        for name in
            [Subject::Metrics, Subject::Keys, Subject::Values(Label("a")), Subject::Values(Label("pod"))]
        {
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
        let world = World::new(seed);
        let mut model = RowSet::default();
        let store = world.open().await;
        let random = &world.random;
        for step in 0..20 {
            let earlier_pin = store.pin();
            let earlier_model = model.clone();
            let request = random_request(random, if step % 7 == 6 { 0 } else { step * 10 });
            append(&store, &request, &mut model).await;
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
    world.options.memtable_bytes_max = 64 << 20;
    let store = world.open().await;
    let mut model = RowSet::default();
    let tenant = Tenant::default();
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
        append(&store, &request, &mut model).await;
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
        let pin = store.pin();
        let budget = ScanBudget::unlimited();
        let predicates = vec![Matcher::Equal(Label("pod"), "p07"), Matcher::Contains(Label("b"), "r03")];
        let mut one = Selector { metric: Some("m4".into()), predicates, tested: 0 };
        pin.samples(&scope, &budget, PointProjection::Count, &mut one, &mut |_| ControlFlow::Continue(()))
            .unwrap();
        assert_eq!(one.tested, 1);
        assert_eq!(budget.profile().count(Counter::PagesRead) > 0, is_flushed);
        assert!(budget.profile().count(Counter::PagesRead) <= 2);

        let [pod, b] = ["pod", "b"].map(|name| Subject::Values(Label(name)));
        for (name, count, tested) in
            [(Subject::Metrics, 10, 0), (Subject::Keys, 2, 1), (pod, 40, 40), (b, 25, 25)]
        {
            let mut all = Selector::default();
            assert_eq!((values(&pin, &scope, &mut all, name).len(), all.tested), (count, tested), "{name:?}");
        }

        // All points together take more than 5 MB.
        let all = Selector::default();
        assert!(points(&pin, &scope, &all, &with_memory(1 << 20)) == points(&model, &scope, &all, &budget));
    }
}

/// Stores 20 points each of 100 pods and 20 routes of one metric, all in one shard.
async fn fill_one_shard(world: &mut World, metric: &str) -> Store {
    world.options.memtable_bytes_max = 64 << 20;
    let store = world.open().await;
    let tenant = Tenant::default();
    let one = |number: u64| {
        let resource = [("pod", format!("p{}", number % 100))].into_iter().collect();
        let attributes = [("b", format!("r{}", number / 100 % 20))].into_iter().collect();
        row(&tenant, resource, metric, attributes, 7 * START + MINUTE + number)
    };
    let parts = vec![(Shard(0), Rows::Metrics((0..40_000).map(one).collect()))];
    let request = Request { signal: Signal::Metrics, id: RequestId(1), tenant, parts };
    append(&store, &request, &mut RowSet::default()).await;
    store
}

#[tokio::test]
async fn the_series_of_a_resource_share_pages() {
    let store = fill_one_shard(&mut World::new(1), "m1").await;
    store.flush().await.unwrap();
    let scope = ScanScope {
        tenant: Tenant::default(),
        shards: Arc::new([Shard(0)].into()),
        time_unix_nano: 0..u64::MAX,
    };
    let select = Selector { predicates: vec![Matcher::Equal(Label("pod"), "p7")], ..Selector::default() };
    let budget = ScanBudget::unlimited();
    assert_eq!(points(&store.pin(), &scope, &select, &budget).len(), 20);
    let [pages, read] = [Counter::Pages, Counter::PagesRead].map(|counter| budget.profile().count(counter));
    assert!(pages >= 10 && read <= 2, "{read} of {pages} pages");
}

#[tokio::test(start_paused = true)]
async fn heads_build_in_background_and_charge_their_histograms() {
    let without_head = fill_one_shard(&mut World::new(1), "m0").await.status().memtable_bytes;
    let mut world = World::new(1);
    world.options.background = true;
    let store = fill_one_shard(&mut world, "m0").await;
    let growth = async {
        while store.status().memtable_bytes < without_head + 40_000 * 10 {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), growth).await.unwrap();
    assert_eq!(store.status().flushes, 0);
}

#[tokio::test]
async fn omitting_buckets_does_not_change_which_duplicate_wins() {
    let world = World::new(1);
    let tenant = Tenant::default();
    let store = world.open().await;
    let write = async |bucket_counts: Vec<u64>, start_time_unix_nano: u64| {
        let mut row = row(&tenant, Attributes::default(), "m0", Attributes::default(), START);
        let histogram =
            Histogram { count: 1, bucket_counts, explicit_bounds: vec![1.0], ..Histogram::default() };
        row.point =
            Point { start_time_unix_nano, value: PointValue::Histogram(histogram.into()), ..row.point };
        let id = RequestId(start_time_unix_nano.into());
        let parts = vec![(Shard(0), Rows::Metrics(vec![row]))];
        let request = Request { signal: Signal::Metrics, id, tenant: tenant.clone(), parts };
        append(&store, &request, &mut RowSet::default()).await;
    };
    let read = || {
        let scope = ScanScope {
            tenant: tenant.clone(),
            shards: Arc::new([Shard(0)].into()),
            time_unix_nano: 0..u64::MAX,
        };
        let mut found = Vec::new();
        let mut add = |series: SeriesSamples<'_>| {
            for point in series.points() {
                let PointValue::Histogram(histogram) = point.value else { panic!("{point:?}") };
                found.push((point.start_time_unix_nano, histogram.count, histogram.bucket_counts.len()));
            }
            ControlFlow::Continue(())
        };
        store
            .pin()
            .samples(
                &scope,
                &ScanBudget::unlimited(),
                PointProjection::Count,
                &mut |_: &Series| true,
                &mut add,
            )
            .unwrap();
        found
    };
    write(vec![1, 0], 1).await;
    assert_eq!(read(), [(1, 1, 0)]);
    store.flush().await.unwrap();
    assert_eq!(read(), [(1, 1, 0)]);
    // The greater buckets win, although the start time is smaller.
    write(vec![0, 1], 2).await;
    assert_eq!(read(), [(1, 1, 2)]);
}
