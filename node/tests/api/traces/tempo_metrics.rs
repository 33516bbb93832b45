//! Tests TraceQL metrics through the Tempo API: arithmetic, `compare()` and exemplars.

use serde_json::{Value as Json, json};

use crate::traces::shop::{Api, BUY_TRACE, GET_TRACE, T0};

async fn series(endpoint: &str, query: &str) -> Vec<Json> {
    let query: String = query.bytes().map(|byte| format!("%{byte:02x}")).collect();
    let uri = format!("/tempo/api/metrics/{endpoint}&start={T0}&end=2026-01-01T00:00:30Z&q={query}");
    let reply = Api { router: oteld::read::tempo::router(), incomplete: Vec::new() }.get(&uri).await;
    assert_eq!(reply.status, 200, "{}", reply.text());
    reply.json()["series"].as_array().unwrap().clone()
}

/// Returns the string labels and the value of each series of an instant query.
async fn instant(query: &str) -> Vec<String> {
    let text = |one: &Json| {
        let labels = one["labels"].as_array().unwrap().iter().filter(|label| label["key"] != "__name__");
        let labels = Vec::from_iter(labels.filter_map(|label| label["value"]["stringValue"].as_str()));
        format!("{}={}", labels.join(","), one["value"].as_f64().unwrap())
    };
    series("query?", query).await.iter().map(text).collect()
}

#[tokio::test]
async fn arithmetic_matches_series_by_their_labels() {
    for (query, expected) in [
        ("90 * ({ kind = client } | N) / ({} | N)", "=30"),
        ("{ .absent } | N", "=0"),
        ("{ .absent } | N by (name)", ""),
        ("({ .absent } | N) / ({} | N)", "=0"),
        ("{} | N by (.absent, .other)", "nil=3"),
        ("({} | N by (.absent, .other)) + ({} | N by (.other, .absent))", "nil=6"),
        ("20 - ({} | N) * 2 - 4", "=10"),
        ("-({} | N) + 7 / 2 + 1.0 / 4", "=0.25"),
        ("({} | N by (status)) - ({} | N)", "error=-2 unset=-1"),
        ("({} | N) / ({} | N by (status))", "error=3 unset=1.5"),
        ("({} | N by (status)) - ({ kind = server } | N by (status))", "unset=1"),
        ("({ .cached } | N by (kind, status)) + ({} | N by (status, kind))", "server,unset=2"),
        ("({} | N by (status)) + ({} | N by (.absent))", ""),
        ("6 / (({} | N by (status)) - 1)", "unset=6"),
        ("({} | N by (status) | topk(1)) * -1", "unset=-2"),
        ("({} | N by (status)) * -1 | topk(1)", "error=-1"),
        ("({} | N by (status)) * 4 > 2 * 3", "unset=8"),
        ("(({ .cached } || { kind = client }) | N) + (count() < 2 | N)", "=3"),
        ("({} | min_over_time(duration) by (kind)) < 150ms with (trace_sample=0.5)", "client=0.1"),
    ] {
        assert_eq!(instant(&query.replace('N', "count_over_time()")).await.join(" "), expected, "{query}");
    }
}

#[tokio::test]
async fn a_comparison_counts_values_in_the_selection_and_the_baseline() {
    let found = instant("{ true } | compare({ duration < 200ms })").await;
    for expected in
        ["selection,db=1", "baseline,shop=1", "baseline,lib=2", "baseline,GET=1", "baseline_total,nil=2"]
    {
        assert!(found.iter().any(|one| one == expected), "{expected}: {found:?}");
    }
    assert!(!found.iter().any(|one| one.starts_with("baseline,db") || one.starts_with("__too")), "{found:?}");
}

#[tokio::test]
async fn exemplars_name_the_trace_with_the_greatest_value() {
    let exemplars = async |parameters: &str, query: &str| {
        let all = series(&format!("query_range?step=30s&{parameters}"), query).await;
        Vec::from_iter(all.iter().filter_map(|one| one["exemplars"].as_array()).flatten().cloned())
    };
    let exemplar = |trace: &str, millis: u64, value: f64| {
        let labels = json!([{"key": "trace:id", "value": {"stringValue": trace}}]);
        json!({"labels": labels, "timestampMs": (T0 * 1000 + millis).to_string(), "value": value})
    };
    for function in
        ["avg_over_time(duration)", "quantile_over_time(duration, .9, .1)", "histogram_over_time(duration)"]
    {
        assert_eq!(
            exemplars("exemplars=9", &format!("{{}} | {function}")).await,
            [exemplar(BUY_TRACE, 20_000, 1.0)]
        );
    }
    let counted =
        exemplars("", "({ rootName = `GET /` } | count_over_time()) * 3 with (exemplars=true)").await;
    assert_eq!(counted, [exemplar(GET_TRACE, 10_100, 6.0)]);
    for (parameters, count) in [("", 0), ("exemplars=2", 2), ("exemplars=9", 3)] {
        assert_eq!(exemplars(parameters, "{} | rate() by (name)").await.len(), count);
    }
}

#[tokio::test]
async fn default_steps_equal_those_of_tempo() {
    let api = Api { router: oteld::read::tempo::router(), incomplete: Vec::new() };
    for (minutes, seconds) in [(1, 1), (7, 1), (15, 3), (30, 5), (60, 15), (180, 45), (300, 60)] {
        let uri = format!("/tempo/api/metrics/query_range?q=%7B%7D%7Crate()&end={T0}&since={minutes}m");
        let samples = &api.get(&uri).await.json()["series"][0]["samples"];
        let millis = |index: usize| samples[index]["timestampMs"].as_str().unwrap().parse::<u64>().unwrap();
        assert_eq!(millis(1) - millis(0), seconds * 1000, "{minutes}");
    }
}
