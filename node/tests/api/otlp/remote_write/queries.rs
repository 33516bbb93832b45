//! Queries of remote-written exemplars, metadata and HA pairs.

use std::sync::Arc;

use oteld_columnar::model::remote_write::HaReplica;
use oteld_columnar::model::{Rows, Shard, Tenant};
use oteld_columnar::scan::{RowSet, ScanBudget};
use oteld_ingest::decode::RemoteWriteVersion;
use oteld_query::promql::{
    self, Cardinality, CardinalityRequest, Catalog, CatalogRequest, CatalogWhat, Data, Execution,
    ExemplarsRequest, LOOKBACK_MS, Plan, merge_catalogs, merge_exemplars, parse_selector,
};
use oteld_query::{LeafContext, Limits, Merge, Request};

use super::decode::Front;
use super::messages::{STALE, VERSIONS, WriteRequest, exemplar, request, series};

const END_MS: i64 = 1_000_000;

#[derive(Default)]
struct Cluster(RowSet, Limits);

impl Cluster {
    /// Stores a request and its retry, each through another front.
    fn write(&mut self, version: RemoteWriteVersion, request: &WriteRequest) {
        for _ in 0..2 {
            self.0.add(
                &Tenant::default(),
                Shard(0),
                Rows::Metrics(Front::new(version).rows(request).unwrap()),
            );
        }
    }

    fn replies<R: Request>(&self, request: &R) -> Vec<R::Reply> {
        let tenant = Tenant::default();
        let shards = Arc::new([Shard(0)].into());
        let budget = &ScanBudget::unlimited();
        vec![
            request.execute(&LeafContext { scan: &self.0, tenant, shards, budget, limits: &self.1 }).unwrap(),
        ]
    }

    fn instant(&self, query: &str, seconds: i64) -> Vec<f64> {
        let mut execution =
            Execution::new(Plan::instant(query, seconds * 1000, LOOKBACK_MS, &self.1).unwrap());
        let replies = self.replies(&execution.request().unwrap());
        let output = execution.advance(replies, &self.1, &ScanBudget::unlimited()).unwrap();
        let Data::Vector { samples, .. } = output.expect("a pair needs no second round").data else {
            unreachable!()
        };
        let float = |(_, sample)| if let promql::Sample::Float(value) = sample { value } else { f64::NAN };
        samples.into_iter().map(float).collect()
    }

    fn list(&self, what: CatalogWhat) -> Vec<String> {
        let request = CatalogRequest {
            selectors: Vec::new(),
            start_ms: 0,
            end_ms: END_MS,
            what: what.clone(),
            only_raw: false,
        };
        match merge_catalogs(self.replies(&request), &what, &self.1).unwrap() {
            Catalog::Strings(strings) => strings.into_iter().collect(),
            Catalog::Series(series) => series.iter().map(ToString::to_string).collect(),
            Catalog::Metadata(families) => (families.iter())
                .flat_map(|(name, all)| {
                    all.iter().map(move |of| format!("{name}|{}|{}|{}", of.kind, of.help, of.unit))
                })
                .collect(),
        }
    }

    fn exemplars(&self, selectors: &[&str]) -> Vec<String> {
        let selectors = selectors.iter().map(|text| parse_selector(text, &self.1).unwrap()).collect();
        let replies = self.replies(&ExemplarsRequest { selectors, start_ms: 4999, end_ms: 5000 });
        let found = merge_exemplars(replies, &self.1).unwrap();
        (found.iter())
            .flat_map(|series| {
                series.exemplars.iter().map(|of| format!("{} {} {}", series.labels, of.labels, of.value))
            })
            .collect()
    }
}

#[test]
fn ha_pair_is_deduplicated_across_failover() {
    // The second shift gives equal timestamps, as recording rules have. The replicas' clocks differ by more than the first.
    for (shift, skew) in [(7, -9), (0, 2)] {
        let scrapes = |replica: &str, seconds: std::ops::Range<i64>, skew: i64| {
            let samples =
                Vec::from_iter(seconds.step_by(15).map(|time| (time, (10_000 + time + skew) as f64)));
            request(vec![series(&format!("requests_total{{__replica__={replica},cluster=eu}}"), &samples)])
        };
        let mut cluster = Cluster::default();
        cluster.write(VERSIONS[0], &scrapes("b", 3 + shift..1500, skew));
        cluster.write(VERSIONS[1], &scrapes("a", 903..1500, 0));
        cluster.write(VERSIONS[1], &scrapes("a", 3..450, 0));
        for seconds in (300..1500).step_by(11) {
            // A range with a failover can lose the skew, and the gap that `rate` does not extrapolate over.
            let rate = cluster.instant("sum(rate(requests_total[5m]))", seconds)[0];
            assert!((rate - 1.0).abs() < (9.0 + 37.5) / 300.0, "{rate} at {seconds}");
            assert_eq!(cluster.instant("count(rate(requests_total[1m]))", seconds), [1.0]);
        }
        for seconds in [400, 800, 1400] {
            assert_eq!(cluster.instant("round(1000 * sum(rate(requests_total[5m])))", seconds), [1000.0]);
            assert_eq!(cluster.instant("count_over_time(requests_total[5m])", seconds), [20.0]);
        }
        assert_eq!(cluster.list(CatalogWhat::Series), [r#"requests_total{cluster="eu"}"#]);
    }
}

#[test]
fn ha_series_ends_when_both_replicas_end_it() {
    for (first, second) in [("a", "b"), ("b", "a")] {
        let mut cluster = Cluster::default();
        for (replica, start) in [(first, 10), (second, 17)] {
            let old =
                series(&format!("build{{__replica__={replica},v=1}}"), &[(start, 1.0), (start + 15, STALE)]);
            let new = series(&format!("build{{__replica__={replica},v=2}}"), &[(start + 15, 1.0)]);
            cluster.write(VERSIONS[0], &request(vec![old, new]));
        }
        // As in a range query, the first sample of the preferred replica hides an earlier one of the other.
        let preferred_start =
            if HaReplica::named(first.as_bytes()) > HaReplica::named(second.as_bytes()) { 10 } else { 17 };
        for seconds in preferred_start..60 {
            assert_eq!(cluster.instant("count(build)", seconds), [1.0], "{seconds}");
        }

        // Until the second marker arrives, the first one cannot be told from a failed scrape (`docs/design/ingest.md`).
        let mut cluster = Cluster::default();
        let so_far = vec![
            series(&format!("build{{__replica__={first},v=1}}"), &[(10, 1.0), (25, STALE)]),
            series(&format!("build{{__replica__={first},v=2}}"), &[(25, 1.0)]),
            series(&format!("build{{__replica__={second},v=1}}"), &[(17, 1.0)]),
        ];
        cluster.write(VERSIONS[0], &request(so_far));
        assert_eq!(cluster.instant("count(build)", 30), [2.0]);
    }
}

#[test]
fn metadata_is_listed_by_family() {
    for version in VERSIONS {
        let names = ["jobs_total{}", "wait_bucket{le=1}", "wait_sum{}", "heap{}", "plain_count{}"];
        let mut cluster = Cluster::default();
        let samples = request(names.map(|name| series(name, &[(5, 1.0)])).into());
        cluster.write(version, &samples);
        let declared =
            samples.declare("jobs_total", 1, "Jobs done.", "").declare("wait", 3, "Waits.", "seconds");
        cluster.write(version, &request(vec![series("heap{a=1}", &[])]).declare("heap", 2, "", "bytes"));
        cluster.write(
            version,
            &WriteRequest {
                timeseries: vec![series("jobs_total{a=1}", &[(6, 1.0)]), series("wait_count{}", &[(6, 1.0)])],
                ..declared
            },
        );
        let expected = [
            "heap|gauge||bytes",
            "jobs_total|counter|Jobs done.|",
            "plain_count|unknown||",
            "wait|histogram|Waits.|seconds",
        ];
        assert_eq!(cluster.list(CatalogWhat::Metadata(None)), expected);
        assert_eq!(cluster.list(CatalogWhat::Metadata(Some("wait".to_owned()))), expected[3..]);
    }
}

#[test]
fn exemplars_are_returned_as_sent_and_auxiliary_series_are_invisible() {
    for version in VERSIONS {
        let mut cluster = Cluster::default();
        let id = "0af7651916cd43dd8448eb211c80319c";
        for replica in ["a", "b"] {
            let labels = &format!("m.x{{__replica__={replica},job=j,le=1}}");
            let sent = request(vec![
                series(labels, &[(5, 3.0)]),
                exemplar(labels, &format!("trace_id={id}"), 0.5),
                exemplar(labels, "span_id=ABCDEF0123456789,trace_id=short", 0.25),
                exemplar("other{job=j,le=1}", "a=b", 1.0),
            ]);
            cluster.write(version, &sent.declare("m.x", 3, "Help.", ""));
        }
        let [shown] = &cluster.list(CatalogWhat::Series)[..] else { panic!("there must be one series") };
        let expected = [
            format!(r#"{shown} {{span_id="ABCDEF0123456789", trace_id="short"}} 0.25"#),
            format!(r#"{shown} {{trace_id="{id}"}} 0.5"#),
        ];
        assert_eq!(cluster.exemplars(&[r#"{"m.x"}"#, r#"{__name__=~"m.*", job="j"}"#]), expected);
        assert_eq!(cluster.exemplars(&[r#"{le="1"}"#]).len(), 3);
        assert!(cluster.exemplars(&[r#"other{le!="1"}"#]).is_empty());

        assert_eq!(cluster.instant(r#"{job="j"}"#, 6), [3.0]);
        assert_eq!(cluster.list(CatalogWhat::LabelNames), ["__name__", "job", "le"]);
        assert_eq!(cluster.list(CatalogWhat::LabelValues("__name__".to_owned())), ["m.x"]);
        let counts =
            cluster.replies(&CardinalityRequest { selectors: Vec::new(), start_ms: 0, end_ms: END_MS });
        let summary = Cardinality::merge_all(counts).summary(1);
        assert_eq!((summary.label_pairs, summary.series_by_label_pair[0].1), (3, 1));
    }
}
