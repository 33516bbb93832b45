//! Examples of the requests of LogQL.

use oteld_query::logql::{
    self, Direction, LabelListing, Plan, QueryParameters, QueryTime, StreamsRequest, VolumesRequest,
};
use oteld_query::{LeafRequest, Limits};

use super::Example;
use crate::rows::{MINUTE, TIME};

fn request(query: &str) -> LeafRequest {
    let kind = QueryTime::Range { start_unix_nano: TIME.start, end_unix_nano: TIME.end, step_nanos: MINUTE };
    let parameters = QueryParameters { kind, limit: 10, direction: Direction::Backward };
    match logql::plan(query, parameters, &Limits::default()).unwrap() {
        Plan::Entries(request) => request.into(),
        Plan::Metric(plan) => plan.request().unwrap().into(),
    }
}

pub(super) fn queries() -> Vec<Example> {
    let selector = logql::parse_selector(r#"{service_name=~"cart|billing"}"#, 1000).unwrap();
    let streams =
        |listing| StreamsRequest { selectors: vec![selector.clone()], time_unix_nano: TIME, listing };
    let took = r#"{service_name="cart"} |= "took" | json | unwrap took [1m]"#;
    vec![
        ("logql-lines", request(r#"{service_name="cart"} |= "error" | json | status >= 500"#)),
        ("logql-counts", request(r#"sum by (detected_level) (count_over_time({service_name="cart"}[1m]))"#)),
        ("logql-quantile", request(&format!("quantile_over_time(0.9, {took}) by (status)"))),
        ("logql-last", request(&format!("last_over_time({took}) by (status)"))),
        ("logql-streams", streams(LabelListing::Sets).into()),
        ("logql-label-values", streams(LabelListing::Values("service_name".into())).into()),
        ("logql-volumes", VolumesRequest { selector, time_unix_nano: TIME }.into()),
    ]
}
