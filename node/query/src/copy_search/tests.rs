//! Tests against a model that the search erases the copies of deleted text, and no others.

use std::collections::BTreeSet;

use oteld_columnar::model::identity::stream_id;
use oteld_columnar::model::remote_write::{Auxiliary, NAME_KEY, untyped_metric};
use oteld_columnar::model::{
    LogRecord, LogRow, MetricRow, Point, PointValue, RequestId, Resource, Rows, Scope, Shard, Signal, Stream,
    Tenant, identity,
};
use oteld_columnar::scan::ScanBudget;
use oteld_env::Random;
use oteld_promql::copies::{CopySelection, RULE_RESULT_KEY, hash_text};
use oteld_query_testing::{SHARDS, START, TestStore, padding, pick};
use oteld_store::Floors;

use super::*;
use crate::deletion::select_rows;

const TIME: Range<u64> = START..START + 1000;

fn deletion(signal: Signal, query: &str, end_unix_nano: u64) -> Deletion {
    let tenant = "default".to_owned();
    Deletion {
        tenant,
        signal,
        query: query.to_owned(),
        time_unix_nano: 0..end_unix_nano,
        ..Deletion::default()
    }
}

fn point(metric: Metric, labels: &[(&str, &str)], time_unix_nano: u64) -> MetricRow {
    let metric = Arc::new(metric);
    let resource = Arc::default();
    let scope = Arc::default();
    let attributes = labels.iter().copied().collect();
    let id = identity::series_id(&Tenant::default(), &resource, &scope, &metric, &attributes);
    let value = PointValue::Double(1.0);
    MetricRow {
        series: Arc::new(Series { id, resource, scope, metric, attributes }),
        point: Point { time_unix_nano, start_time_unix_nano: 0, flags: 0, value, exemplars: Vec::new() },
    }
}

fn recorded(name: &str) -> Metric {
    Metric { metadata: [(RULE_RESULT_KEY, "true")].into_iter().collect(), ..untyped_metric(name) }
}

fn login(random: &Random, ordinal: u32, outcome: &str, user: &str) -> LogRow {
    let attributes = [("service.name", "shop")].into_iter().collect();
    let resource = Arc::new(Resource { attributes, ..Resource::default() });
    let scope = Arc::<Scope>::default();
    let stream = Arc::new(Stream { id: stream_id(&Tenant::default(), &resource, &scope), resource, scope });
    let mut record = LogRecord { time_unix_nano: random.in_range(TIME), ..LogRecord::default() };
    record.attributes.0.push(padding(random));
    if random.in_range(0..4) > 0 {
        let mut user = user.to_owned();
        for _ in 0..random.in_range(0..3) {
            user = user.replace('\\', r"\\").replace('/', r"\/").replace('ë', r"\u00eb");
        }
        record.body = format!("login {outcome} for <{user}>").into();
    } else {
        record.body = format!("login {outcome}").into();
        record.attributes.0.push(("user.name".into(), user.into()));
    }
    LogRow { stream, request: RequestId(1), ordinal, record }
}

fn merged<R: Merge>(store: &TestStore, leaf: impl Fn(&LeafContext<'_>) -> Result<R, QueryError>) -> R {
    R::merge_all(store.on_leaves(&ScanBudget::unlimited(), |context| leaf(context).unwrap()))
}

/// Returns the texts of a holder that only the deleted rows have.
fn erased_texts(store: &TestStore, deletion: &Deletion, holder: Holder) -> BTreeSet<String> {
    let request = CopiesRequest { holder, time_unix_nano: TIME, rules: None };
    let texts = Vec::from_iter(merged(store, |context| copies(context, &request)).0.into_keys());
    let seen = |among| {
        let request = SightingsRequest { deletion: deletion.clone(), holder, texts: texts.clone(), among };
        merged(store, |context| sightings(context, &request)).0
    };
    let mut erased = seen(Among::Deleted);
    for &signal in holder.sources() {
        erased = &erased - &seen(Among::Remaining { signal, time_unix_nano: TIME });
    }
    erased.into_iter().map(|index| texts[index].clone()).collect()
}

fn is_selected(holder: Holder, texts: &BTreeSet<String>, rows: Vec<MetricRow>) -> Vec<bool> {
    let selection = CopySelection { holder, hashes: texts.iter().map(|text| hash_text(text)).collect() };
    let deletion = deletion(Signal::Metrics, &selection.to_query(), TIME.end);
    select_rows(&[(&deletion, TIME)], &Rows::Metrics(rows)).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn only_text_that_no_remaining_row_has_is_erased() {
    for seed in 0..24 {
        let random = &Random::from_seed(seed);
        // Some names are the start of others.
        let prefix = pick(random, &["zoë", r"CORP\ada", "/home/zoë-"]);
        let users = Vec::from_iter((0..pick(random, &[8, 40])).map(|number| format!("{prefix}{number}")));
        let end = pick(random, &[TIME.end, START + 500]);
        let mut deleted = BTreeSet::new();
        let mut remaining = BTreeSet::new();
        let mut rows = Vec::new();
        for ordinal in 0..2 * users.len() as u32 {
            let user = &users[random.in_range(0..users.len() as u64) as usize];
            let outcome = pick(random, &["failed", "failed", "failed", "succeeded"]);
            let row = login(random, ordinal, outcome, user);
            let is_deleted = outcome == "failed" && row.record.time_unix_nano < end;
            (if is_deleted { &mut deleted } else { &mut remaining }).insert(user.clone());
            rows.push((Shard(ordinal % SHARDS), Rows::Logs(vec![row])));
        }
        let store = TestStore::new(random, rows).await;
        let metric = pick(random, &[untyped_metric("ALERTS"), recorded("logins:rate5m")]);
        let alert = |user: &str| point(metric.clone(), &[("alertname", "failed"), ("user", user)], START);
        let alerts = Vec::from_iter(users.iter().map(|user| alert(user)));
        let of_client = point(untyped_metric("logins"), &[("user", &users[0])], START);
        remaining.insert(users[0].clone());
        store.append(RequestId(99), [(Shard(0), Rows::Metrics([&alerts[..], &[of_client]].concat()))]).await;

        let deletion = deletion(Signal::Logs, r#"{service_name="shop"} |= "failed""#, end);
        let expected = &deleted - &remaining;
        assert_eq!(erased_texts(&store, &deletion, Holder::Rules), expected, "seed {seed}");
        if let Some(user) = expected.first() {
            let is_expected = Vec::from_iter(users.iter().map(|user| expected.contains(user)));
            assert_eq!(is_selected(Holder::Rules, &expected, alerts), is_expected);
            let of_client = point(untyped_metric("logins"), &[("user", user)], START);
            assert_eq!(is_selected(Holder::Rules, &expected, vec![of_client]), [false]);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_include_expired_series_with_rollups_but_no_bucket_bounds() {
    let rollups = rollup_tenant(&Tenant::default(), Resolution::Hour);
    let block = point(recorded("wait:rate5m"), &[("user", "ada"), ("le", "10")], START);
    let store = TestStore::empty().await;
    store.append_to(&rollups, RequestId(1), [(Shard(0), Rows::Metrics(vec![block]))]).await;
    let own = [(Tenant::default(), START + 2 * DAY_NANOS), (rollups, 0)].into();
    let floors = Floors { own: [(Signal::Metrics, own)].into(), ..Floors::default() };
    store.store.raise_floors(floors).await.unwrap();
    let request = CopiesRequest { holder: Holder::Rules, time_unix_nano: 0..u64::MAX, rules: None };
    let found = merged(&store, |context| copies(context, &request));
    assert_eq!(found.0, [("ada".to_owned(), surrounding_days(TIME))].into());
}

#[tokio::test(flavor = "multi_thread")]
async fn metadata_is_erased_with_the_last_point_of_its_family() {
    let mut rows = Vec::new();
    for family in ["wait", "wait_max"] {
        rows.push(point(Auxiliary::Metadata.metric(), &[(NAME_KEY, family)], START));
    }
    for (name, team, offset) in
        [("wait_sum", "a", 0), ("wait_count", "b", 0), ("wait_count", "b", 9), ("wait_max", "a", 0)]
    {
        rows.push(point(untyped_metric(name), &[("team", team)], START + offset));
    }
    let store = TestStore::empty().await;
    store.append(RequestId(1), [(Shard(0), Rows::Metrics(rows))]).await;
    for (query, end, expected) in [
        (r#"{__name__=~"wait_(sum|count)"}"#, TIME.end, &["wait"][..]),
        (r#"{__name__=~"wait_(sum|count)"}"#, START + 9, &[]),
        (r#"{team="a"}"#, TIME.end, &["wait_max"]),
        ("wait_sum", TIME.end, &[]),
    ] {
        let erased = erased_texts(&store, &deletion(Signal::Metrics, query, end), Holder::Metadata);
        assert_eq!(Vec::from_iter(erased), expected, "{query} until {end}");
    }
}
