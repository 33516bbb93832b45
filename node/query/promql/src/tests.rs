//! Compares selections and listings through a real store's inverted indexes with a model that builds every label set.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use oteld_columnar::model::identity::series_id;
use oteld_columnar::model::{
    Attributes, Exemplar, Histogram, Metric, MetricKind, MetricRow, Point, PointValue, Quantile, Resource,
    Rows, Scope, Series, Shard, Summary, Temporality, Tenant,
};
use oteld_columnar::scan::ScanBudget;
use oteld_env::Random;
use oteld_query_foundation::Limits;
use oteld_query_testing::{SHARDS, START, TestStore, attributes, expand, pick};

use super::labels::Matchers;
use super::metadata::CatalogBuilder;
use super::model::instants::millis;
use super::promotion::Promotion;
use super::samples::{Names, parts_of};
use super::translate::{TARGET_INFO, target_info_labels};
use super::{
    CatalogRequest, CatalogWhat, ExemplarsRequest, Labels, Matcher, MetadataEntry, SamplesReply,
    SamplesRequest, Selector, Windows, exemplars, leaf, listing, merge_catalogs, merge_exemplars,
    parse_selector,
};

const MINUTE: u64 = 60_000_000_000;
const POINT_KEYS: &[&str] = &["a.b", "a_b", "_a", "n", "job", "le", "k8s.pod.name", "k8s_pod_name", "rare"];
const RESOURCE_KEYS: &[&str] =
    &["service.name", "service.instance.id", "k8s.pod.name", "a.b", "host.arch", "job"];
const LABELS: &[&str] = &[
    "__name__",
    "a_b",
    "a.b",
    "_a",
    "key_a",
    "n",
    "job",
    "instance",
    "le",
    "quantile",
    "k8s_pod_name",
    "k8s.pod.name",
    "host_arch",
    "rare",
];
const GRAMMAR: &[(&str, &str)] = &[
    ("selector", "{$name}; {$name, $matcher}; {$name, $matcher, $matcher}; {$label=~\".+\", $matcher}"),
    ("name", r#"__name__="$metric"; __name__=~".+"; __name__=~"h.*|target_info"; "g.one""#),
    ("metric", "g_one; g_two; h_bucket; h_sum; s; s_count; target_info"),
    ("matcher", r#"$label="$value"; $label="$value"; $label!="$value"; $label=~"$regex"; $label!~"$regex""#),
    (
        "label",
        r#"a_b; "a.b"; _a; key_a; n; job; instance; le; quantile; k8s_pod_name; "k8s.pod.name"; host_arch"#,
    ),
    ("value", "; x; x; y; 7; 0.5; +Inf; true"),
    ("regex", "x|y; .+; .*; x.+; 7|; 0.*"),
];

fn random_metric(random: &Random) -> (Metric, PointValue) {
    let bounds = vec![pick(random, &[0.5, 7.0])];
    let histogram = Histogram {
        count: 2,
        sum: Some(1.0),
        bucket_counts: vec![1, 1],
        explicit_bounds: bounds,
        ..Histogram::default()
    };
    let summary = Summary { count: 1, sum: 1.0, quantiles: vec![Quantile { quantile: 0.5, value: 1.0 }] };
    let temporality = Temporality::Cumulative;
    let (name, kind, value) = pick(
        random,
        &[
            ("g.one", MetricKind::Gauge, PointValue::Int(1)),
            ("g_two", MetricKind::Gauge, PointValue::Double(2.0)),
            ("h", MetricKind::Histogram { temporality }, PointValue::Histogram(histogram.into())),
            ("s", MetricKind::Summary, PointValue::Summary(summary.into())),
        ],
    );
    let is_untyped = name == "g_two" && random.in_range(0..3) > 0;
    let metadata = is_untyped.then_some(("prometheus.type", "unknown")).into_iter().collect();
    (Metric { name: name.into(), unit: "".into(), description: "".into(), kind, metadata }, value)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exemplar_is_found_in_a_range_that_ends_before_its_point() {
    let random = &Random::from_seed(4);
    let (rows, _) = dataset(random, 60).await;
    let mut row = rows.into_iter().find(|row| !row.point.exemplars.is_empty()).unwrap();
    let exemplar_ms = millis(row.point.exemplars[0].time_unix_nano);
    row.point.time_unix_nano += MINUTE;
    let store = TestStore::new(random, [(Shard(0), Rows::Metrics(vec![row]))]).await;
    let count = |end_ms: i64| {
        let request = ExemplarsRequest { selectors: vec![Vec::new()], start_ms: exemplar_ms - 1000, end_ms };
        let replies =
            store.on_leaves(&ScanBudget::unlimited(), |context| exemplars::leaf(context, &request).unwrap());
        merge_exemplars(replies, &Limits::default()).unwrap().len()
    };
    assert_eq!([exemplar_ms - 1, exemplar_ms].map(count), [0, 1]);
}

/// Returns series with one point each, within 40 minutes.
async fn dataset(random: &Random, series: usize) -> (Vec<MetricRow>, TestStore) {
    let resource = |_| Resource { attributes: attributes(random, RESOURCE_KEYS, 4), ..Resource::default() };
    let resources: Vec<_> = (0..series / 6).map(resource).map(Arc::new).collect();
    let mut rows = BTreeMap::new();
    for _ in 0..series {
        let resource = pick(random, &resources);
        let (metric, value) = random_metric(random);
        let scope = Scope { name: pick(random, &["", "receiver"]).into(), ..Scope::default() };
        let attributes = attributes(random, POINT_KEYS, 3);
        let id = series_id(&Tenant::default(), &resource, &scope, &metric, &attributes);
        let series =
            Arc::new(Series { id, resource, scope: scope.into(), metric: metric.into(), attributes });
        let time_unix_nano = START + random.in_range(1..40) * MINUTE;
        let trace_id = id.0.to_be_bytes();
        let span_id = [1; 8];
        let filtered_attributes = Attributes::default();
        let exemplar =
            Exemplar { time_unix_nano, value: PointValue::Int(1), trace_id, span_id, filtered_attributes };
        let exemplars = if series.metric.kind.is_scalar() { vec![exemplar] } else { Vec::new() };
        let point = Point { time_unix_nano, start_time_unix_nano: 0, flags: 0, value, exemplars };
        rows.insert(id, MetricRow { series, point });
    }
    let chunks = rows.iter().map(|(id, row)| (Shard(id.0 as u32 % SHARDS), Rows::Metrics(vec![row.clone()])));
    let store = TestStore::new(random, chunks).await;
    (rows.into_values().collect(), store)
}

/// Returns the matching series that derive from `row`, with their metric family.
fn matching(row: &MetricRow, selectors: &[Matchers]) -> Vec<(Labels, String, MetadataEntry)> {
    let series = &row.series;
    let promotion = Promotion::new(&Limits::default().promoted_attributes);
    let names = Names::of(&series.metric).unwrap();
    let base = promotion.series_labels(series);
    let mut all = Vec::new();
    parts_of((&row.point.value).into(), &mut |part, _| {
        all.push((
            names.labels(&base, part),
            names.family.clone(),
            MetadataEntry::of(&series.metric).unwrap().1,
        ));
    });
    all.retain(|(labels, ..)| {
        selectors.is_empty()
            || selectors.iter().any(|matchers| matchers.for_metric(&series.metric).matches(labels))
    });
    let target = target_info_labels(&series.resource, &promotion)
        .filter(|labels| selectors.is_empty() || selectors.iter().any(|matchers| matchers.matches(labels)));
    all.extend(target.map(|labels| (labels, TARGET_INFO.to_owned(), MetadataEntry::of_target_info())));
    all
}

fn random_selectors(random: &Random, count: usize) -> (Vec<Vec<Matcher>>, Vec<Matchers>) {
    let parse = |_| parse_selector(&expand(random, GRAMMAR, "$selector"), &Limits::default()).unwrap();
    let selectors: Vec<Vec<Matcher>> = (0..count).map(parse).collect();
    let compiled = selectors.iter().map(|selector| Matchers::new(selector).unwrap()).collect();
    (selectors, compiled)
}

/// Returns a range `(start_ms, end_ms]` and the rows in it.
fn random_range<'a>(
    random: &Random,
    rows: &'a [MetricRow],
) -> (i64, i64, impl Iterator<Item = &'a MetricRow> + use<'a>) {
    let (first, last) = pick(random, &[(0, 60), (0, 60), (0, 10), (20, 22), (35, 60)]);
    let start_ms = millis(START + first * MINUTE);
    let end_ms = millis(START + last * MINUTE);
    let is_in_range =
        move |row: &&MetricRow| (start_ms + 1..=end_ms).contains(&millis(row.point.time_unix_nano));
    (start_ms, end_ms, rows.iter().filter(is_in_range))
}

#[tokio::test(flavor = "multi_thread")]
async fn catalogs_equal_the_model() {
    let random = &Random::from_seed(1);
    let budget = ScanBudget::unlimited();
    let mut non_empty = 0;
    // With few series, most names and values have a single witness.
    for series in [12, 30, 60, 600] {
        let (rows, store) = dataset(random, series).await;
        for _ in 0..500 {
            let values = CatalogWhat::LabelValues(pick(random, LABELS).to_owned());
            let metadata = CatalogWhat::Metadata(pick(random, &[None, Some("h".to_owned())]));
            let what = pick(
                random,
                &[CatalogWhat::LabelNames, CatalogWhat::Series, metadata, values.clone(), values],
            );
            let count =
                if matches!(what, CatalogWhat::Metadata(_)) { 0 } else { pick(random, &[0, 1, 1, 2]) };
            let (selectors, compiled) = random_selectors(random, count);
            let (start_ms, end_ms, in_range) = random_range(random, &rows);

            let mut expected = CatalogBuilder::default();
            for (labels, family, entry) in in_range.flat_map(|row| matching(row, &compiled)) {
                match &what {
                    CatalogWhat::Metadata(Some(only)) if *only != family => {}
                    CatalogWhat::Metadata(_) => expected.add_metadata(&family, entry, &budget).unwrap(),
                    _ => expected.add(&what, &labels, &budget).unwrap(),
                }
            }
            non_empty += usize::from(expected.len() > 0);
            let mut expected = expected.finish(&what);
            if let super::Catalog::Metadata(families) = &mut expected {
                // A known type replaces `unknown`.
                for entries in families.values_mut().filter(|entries| entries.len() > 1) {
                    entries.retain(|entry| entry.kind != "unknown");
                }
            }

            let request = CatalogRequest { selectors, start_ms, end_ms, what: what.clone(), only_raw: false };
            let replies = store.on_leaves(&budget, |context| listing::leaf(context, &request).unwrap());
            assert_eq!(merge_catalogs(replies, &what, &Limits::default()).unwrap(), expected, "{request:?}");
        }
    }
    assert!(non_empty > 800, "{non_empty}");
}

#[tokio::test(flavor = "multi_thread")]
async fn selections_equal_the_model() {
    let random = &Random::from_seed(2);
    let budget = ScanBudget::unlimited();
    let mut non_empty = 0;
    let (rows, store) = dataset(random, 600).await;
    for _ in 0..600 {
        let (mut selectors, compiled) = random_selectors(random, 1);
        let (start_ms, end_ms, in_range) = random_range(random, &rows);
        let expected: BTreeSet<Labels> =
            in_range.flat_map(|row| matching(row, &compiled)).map(|found| found.0).collect();
        non_empty += usize::from(!expected.is_empty());

        let request =
            SamplesRequest(vec![Selector::new(selectors.remove(0), Windows::whole(start_ms, end_ms))]);
        let replies: Vec<SamplesReply> =
            store.on_leaves(&budget, |context| leaf::leaf(context, &request).unwrap());
        let selected =
            replies.into_iter().flat_map(|reply| reply.selected).flatten().map(|series| series.labels);
        assert_eq!(selected.collect::<BTreeSet<_>>(), expected, "{request:?}");
    }
    assert!(non_empty > 200, "{non_empty}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exemplar_is_returned_once_if_any_selector_matches() {
    let random = &Random::from_seed(3);
    let budget = ScanBudget::unlimited();
    let mut total = 0;
    let (rows, store) = dataset(random, 300).await;
    for _ in 0..200 {
        let (selectors, compiled) = random_selectors(random, 2);
        let (start_ms, end_ms, in_range) = random_range(random, &rows);
        let with_exemplar = in_range.filter(|row| !row.point.exemplars.is_empty());
        let expected =
            with_exemplar.flat_map(|row| matching(row, &compiled)).filter(|found| found.1 != TARGET_INFO);
        let expected = expected.count();
        total += expected;

        let request = ExemplarsRequest { selectors, start_ms, end_ms };
        let replies = store.on_leaves(&budget, |context| exemplars::leaf(context, &request).unwrap());
        let found = merge_exemplars(replies, &Limits::default()).unwrap();
        assert_eq!(found.iter().map(|series| series.exemplars.len()).sum::<usize>(), expected, "{request:?}");
    }
    assert!(total > 1000, "{total}");
}
