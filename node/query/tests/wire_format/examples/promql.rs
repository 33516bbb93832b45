//! Examples of the requests of PromQL and rollups.

use oteld_columnar::model::Resolution;
use oteld_query::Limits;
use oteld_query::promql::rollup::{BuildRequest, RollupPolicy, RollupTier};
use oteld_query::promql::{
    CardinalityRequest, CatalogRequest, CatalogWhat, ExemplarsRequest, LOOKBACK_MS, Plan, SamplesBatch,
    SamplesRequest, Timeline,
};

use super::Example;
use crate::fixture::{Fixture, build_request, coverage_request, day};
use crate::rows::TIME;

const START_MS: i64 = (TIME.start / 1_000_000) as i64;
const END_MS: i64 = (TIME.end / 1_000_000) as i64;

fn plan(query: &str) -> Plan {
    let timeline = Timeline { start_ms: END_MS - 60_000, end_ms: END_MS, step_ms: 60_000 };
    Plan::range(query, timeline, LOOKBACK_MS, &Limits::default()).unwrap()
}

/// Plans a query over a day whose raw points have expired.
fn plan_on_rollups(fixture: &Fixture, query: &str) -> Plan {
    let floor_unix_nano = day().time_unix_nano().end;
    let tier = RollupTier { retention_seconds: 400 * 86_400, floor_unix_nano: 0 };
    let policy = RollupPolicy { tiers: [(Resolution::Hour, tier)].into(), floor_unix_nano };
    let time_ms = (floor_unix_nano / 1_000_000) as i64;
    let mut plan = Plan::instant(query, time_ms, LOOKBACK_MS, &Limits::default()).unwrap();
    plan.use_rollups(&policy, &fixture.reply(&coverage_request()));
    plan
}

pub(super) fn queries(fixture: &Fixture) -> Vec<Example> {
    let plans = [
        ("promql-rate", plan(r#"sum by (job) (rate(requests_total{job=~"c.*"}[5m]))"#).with_horizon(END_MS)),
        (
            "promql-series",
            plan("orders_total or duration_seconds_bucket or payload_bytes").without_push_down(),
        ),
        ("promql-histogram-sum", plan("sum(rate(payload_bytes[5m]))")),
        ("promql-ranks", plan("topk(3, requests_total) or quantile(0.9, requests_total)")),
        (
            "promql-rollups",
            plan_on_rollups(fixture, "increase(requests_total[1d]) or increase(items[1d])")
                .without_push_down(),
        ),
    ];
    let first_rounds = plans.into_iter().map(|(name, plan)| (name, plan.leaf_request().unwrap().into()));
    let batch = ["requests_total", "sum(orders_total)"].map(|query| plan(query).leaf_request().unwrap());
    let others = [
        ("promql-conclusions", with_conclusions().into()),
        ("promql-batch", SamplesBatch(batch.into()).into()),
    ];
    first_rounds.chain(others).collect()
}

/// Returns a later round of a query, after the front has found a replaced instance and a service behind gateways.
fn with_conclusions() -> SamplesRequest {
    let mut request = plan("sum(requests_total)").leaf_request().unwrap();
    // The fields of `Conclusions` are private.
    let fields = rmp_serde::to_vec(&([(7, END_MS)], [9])).unwrap();
    request.0[0].conclusions = Some(rmp_serde::from_slice(&fields).unwrap());
    request
}

pub(super) fn listings_and_rollups() -> Vec<Example> {
    let selectors = || plan(r#"{__name__=~"duration.*", http_route!="/health"}"#).selectors();
    let catalog = |what| CatalogRequest {
        selectors: selectors(),
        start_ms: START_MS,
        end_ms: END_MS,
        what,
        only_raw: true,
    };
    let exemplars = ExemplarsRequest { selectors: selectors(), start_ms: START_MS, end_ms: END_MS };
    let cardinality = CardinalityRequest { selectors: selectors(), start_ms: START_MS, end_ms: END_MS };
    vec![
        ("promql-label-names", catalog(CatalogWhat::LabelNames).into()),
        ("promql-label-values", catalog(CatalogWhat::LabelValues("job".into())).into()),
        ("promql-label-sets", catalog(CatalogWhat::Series).into()),
        ("promql-metadata", catalog(CatalogWhat::Metadata(Some("duration_seconds".into()))).into()),
        ("promql-exemplars", exemplars.into()),
        ("promql-cardinality", cardinality.into()),
        ("rollup-coverage", coverage_request().into()),
        ("rollup-build", BuildRequest { slice: 1, slices: 16, ..build_request() }.into()),
    ]
}
