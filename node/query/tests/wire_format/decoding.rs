//! Tests of the decoder on deeply nested requests and unknown limits.

use std::collections::BTreeMap;

use oteld_query::{LeafRequest, Limits, promql};

use crate::examples::search;

/// Returns a TraceQL request whose filter is negated `count` times, by repeating the encoding of one negation.
fn negated_request(count: usize) -> Vec<u8> {
    const NOT: &[u8] = b"\x81\xa3Not";
    let bytes = search("{ !(span.a = 1 && span.b = 2) }").encode().unwrap();
    let at = bytes.windows(NOT.len()).position(|found| found == NOT).unwrap();
    [&bytes[..at], &NOT.repeat(count)[..], &bytes[at + NOT.len()..]].concat()
}

#[test]
fn a_request_beyond_the_nesting_limit_is_rejected() {
    LeafRequest::decode(&negated_request(200)).unwrap();
    LeafRequest::decode(&negated_request(1025)).unwrap_err();
}

#[test]
fn requests_of_the_deepest_queries_decode() {
    let limits = Limits::default();
    let query = format!("sum({}x{}{})", "abs(".repeat(60), ")".repeat(60), " + 1".repeat(190));
    let plan = promql::Plan::instant(&query, 1_000_000, promql::LOOKBACK_MS, &limits).unwrap();
    let query = format!("{{ {}span.a{} > 1{} }}", "!(".repeat(30), " + span.b".repeat(95), ")".repeat(30));
    for request in [LeafRequest::Samples(plan.leaf_request().unwrap()), search(&query)] {
        LeafRequest::decode(&request.encode().unwrap()).unwrap();
    }
}

/// A newer front may send a limit that this version does not know.
#[test]
fn unknown_limits_are_ignored() {
    let sent = BTreeMap::from([("series_max", 7_u64), ("planets_max", 9)]);
    let limits: Limits = rmp_serde::from_slice(&rmp_serde::to_vec_named(&sent).unwrap()).unwrap();
    assert_eq!(limits, Limits { series_max: 7, ..Limits::default() });
}
