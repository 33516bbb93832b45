//! Serves sampling probabilities to SDKs, in the JSON form of Jaeger's `SamplingStrategyResponse`.

use axum::extract::{Query, State};
use axum::routing::get;
use axum::{Extension, Json, Router};
use http::{StatusCode, Uri};
use oteld_types::sampling::{AdaptiveStage, Rates};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::cluster_view::ClusterView;
use crate::tenancy::RequestContext;

/// Returns the routes. Some samplers cannot send headers, so the tenant may also be in the path.
pub fn router(view: ClusterView) -> Router {
    let mut router = Router::new();
    // Jaeger's agent and collector have different paths. JavaScript's sampler doubles an endpoint's trailing slash.
    for path in ["/sampling", "/api/sampling", "//sampling"] {
        router = router.route(path, get(serve)).route(&format!("/tenants/{{tenant}}{path}"), get(serve));
    }
    router.with_state(view)
}

async fn serve(
    State(view): State<ClusterView>,
    Extension(context): Extension<RequestContext>,
    uri: Uri,
) -> Result<Json<Value>, (StatusCode, String)> {
    let tenant = context.tenant().map_err(|error| (StatusCode::BAD_REQUEST, error.to_string()))?;
    let state = view.state();
    if state.cluster.is_none() {
        // After an error, an SDK keeps its last probabilities.
        return Err((
            StatusCode::SERVICE_UNAVAILABLE,
            "this front has not joined the cluster yet".to_owned(),
        ));
    }
    let sampling = state.sampling.get(&*tenant.0);
    let keep_all = Rates::uniform(1.0);
    let rates = sampling.and_then(|sampling| sampling.policy.remote.as_ref()).unwrap_or(&keep_all);
    let service = service_of(uri.query().unwrap_or_default(), rates)
        .ok_or((StatusCode::BAD_REQUEST, "the parameter `service` must be given once".to_owned()))?;
    Ok(Json(strategy(rates, sampling.map_or(1.0, |of| of.factor_of(AdaptiveStage::Remote)), &service)))
}

/// Returns the requested service. JavaScript's sampler does not escape `+` and `&`, so they are literal if that names a
/// service with a rule.
fn service_of(query: &str, rates: &Rates) -> Option<String> {
    #[derive(Deserialize)]
    struct Parameters {
        service: String,
    }
    let parse = |query: &str| {
        Some(Query::<Parameters>::try_from_uri(&format!("/?{query}").parse().ok()?).ok()?.0.service)
    };
    let literal = parse(&query.replace('+', "%2B").replace('&', "%26"));
    literal.filter(|name| rates.rules.iter().any(|rule| rule.service == *name)).or_else(|| parse(query))
}

/// Clients need `strategyType` although it has its default value, and disagree on which of the two default
/// probabilities they read.
fn strategy(rates: &Rates, factor: f64, service: &str) -> Value {
    let probability = |operation| rates.probability_of(service, operation) * factor;
    let operations = rates.rules.iter().filter(|rule| rule.service == service).filter_map(|rule| {
        let name = rule.operation.as_deref()?;
        Some(json!({ "operation": name, "probabilisticSampling": { "samplingRate": probability(Some(name)) } }))
    });
    json!({
        "strategyType": "PROBABILISTIC",
        "probabilisticSampling": { "samplingRate": probability(None) },
        "operationSampling": {
            "defaultSamplingProbability": probability(None),
            "defaultLowerBoundTracesPerSecond": 0,
            "perOperationStrategies": Vec::from_iter(operations),
        },
    })
}

#[cfg(test)]
mod tests {
    use oteld_types::sampling::Rule;

    use super::*;

    #[test]
    fn a_service_name_may_be_escaped_or_not() {
        let rules = vec![Rule { service: "c++ &co".to_owned(), operation: None, probability: 0.5 }];
        let rates = Rates { probability: 1.0, rules };
        for (query, service) in [
            ("service=c++%20&co", Some("c++ &co")),
            ("service=c%2B%2B+%26co", Some("c++ &co")),
            ("service=a+b&x=1", Some("a b")),
            ("service=", Some("")),
            ("", None),
        ] {
            assert_eq!(service_of(query, &rates).as_deref(), service, "{query}");
        }
    }
}
