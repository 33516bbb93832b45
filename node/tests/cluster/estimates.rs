//! Tests the estimates of TraceQL metrics on a replicated cluster.

use serde_json::Value;

use crate::harness::{Cluster, Node};
use crate::process::PATIENCE;
use crate::send::{Export, Front, Way, now, spans};

const TRACES: u128 = 4000;

async fn count(front: &Front, hint: &str, bounds: &str) -> (Option<String>, Value) {
    let query = format!("{{}} | count_over_time() {hint}");
    let request = front.http.get(format!("{}/tempo/api/metrics/query", front.query));
    let response = request.query(&[("q", &*query), ("bounds", bounds)]).send().await.unwrap();
    assert_eq!(response.status(), 200, "{query}");
    let warning = response.headers().get("warning").map(|text| text.to_str().unwrap().to_owned());
    (warning, response.json().await.unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_estimate_is_marked_and_bounded_and_little_data_is_counted_exactly() {
    let mut cluster = Cluster::start().await;
    let front = cluster.front(1);
    let start = now() - 60_000_000_000;
    let mut export = spans("shop", 0, (0..TRACES).map(|_| (1, start)));
    let Export::Traces(request) = &mut export else { unreachable!() };
    for (span, trace) in request.resource_spans[0].scope_spans[0].spans.iter_mut().zip(1..=TRACES) {
        span.trace_id = trace.to_be_bytes().to_vec();
    }
    front.store(&export, Way::Grpc).await;
    let truth = TRACES as f64;

    let (warning, body) = count(front, "with (sample=0.25)", "true").await;
    let [value, lower, upper] =
        ["value", "lower", "upper"].map(|key| body["series"][0][key].as_f64().unwrap());
    assert!(value != truth && (lower..=upper).contains(&truth) && upper - lower < truth / 4.0, "{body}");
    assert_eq!(body["status"], "PARTIAL");
    assert_eq!(warning, Some(format!("199 oteld {}", body["message"])));
    let [completed, total] = ["completedJobs", "totalJobs"].map(|key| body["metrics"][key].as_u64().unwrap());
    assert_eq!(4 * completed, total);

    let (warning, body) = count(front, "with (sample=0.25)", "false").await;
    assert!(
        warning.is_some() && body["series"][0]["value"] == value && body["series"][0].get("lower").is_none()
    );

    for hint in ["", "with (sample=true)", "with (sample=false)"] {
        let (warning, body) = count(front, hint, "true").await;
        assert_eq!(
            (warning, body.get("status"), body["series"][0]["value"].as_f64()),
            (None, None, Some(truth))
        );
    }

    // Without a quorum, a sample may lack rows. The result is then partial, but not scaled.
    cluster.equal_replicas().await;
    cluster.storage[1..].iter_mut().for_each(Node::kill);
    let front = cluster.front(1);
    let parameters = [("q", "{} | count_over_time() with (sample=0.25)"), ("partial_response", "true")];
    let request = front.http.get(format!("{}/tempo/api/metrics/query", front.query)).query(&parameters);
    let response = request.timeout(5 * PATIENCE).send().await.unwrap();
    assert_eq!(response.status(), 206);
    let body: Value = response.json().await.unwrap();
    assert_eq!((body.get("status"), body["series"][0]["value"].as_f64()), (None, Some(truth)));
}
