//! Serves sampling probabilities to SDKs, as Jaeger's `SamplingStrategyResponse` in JSON and over gRPC
//! (jaeger-idl, `proto/api_v2/sampling.proto`).

use axum::body::Body;
use axum::extract::{Query, State};
use axum::response::Response;
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use http::{StatusCode, Uri};
use oteld_types::sampling::{AdaptiveStage, Rates};
use prost::Message;
use serde::{Deserialize, Serialize};
use tonic::{Code, Status};

use super::receive::grpc::{read_small_message, respond};
use crate::cluster_view::ClusterView;
use crate::tenancy::RequestContext;

const GRPC_METHOD: &str = "/jaeger.api_v2.SamplingManager/GetSamplingStrategy";

/// Returns the routes for HTTP ports, including that of gRPC. Some samplers cannot send headers, so the tenant may also be
/// in the path.
pub fn router(view: ClusterView) -> Router {
    let mut router = Router::new();
    // Jaeger's agent and collector have different paths. JavaScript's sampler doubles an endpoint's trailing slash.
    for path in ["/sampling", "/api/sampling", "//sampling"] {
        router =
            router.route(path, get(serve_json)).route(&format!("/tenants/{{tenant}}{path}"), get(serve_json));
    }
    router.with_state(view.clone()).merge(grpc_router(view))
}

/// Returns the route of the gRPC method, which Java's sampler calls.
pub fn grpc_router(view: ClusterView) -> Router {
    Router::new().route(GRPC_METHOD, post(serve_grpc)).with_state(view)
}

async fn serve_json(
    State(view): State<ClusterView>,
    Extension(context): Extension<RequestContext>,
    uri: Uri,
) -> Result<Json<JsonResponse>, (StatusCode, String)> {
    match strategy(&view, &context, |rates| service_of(uri.query().unwrap_or_default(), rates)) {
        Ok(strategy) => Ok(Json(JsonResponse { strategy_type: "PROBABILISTIC", strategy })),
        Err(error) if error.code() == Code::Unavailable => {
            Err((StatusCode::SERVICE_UNAVAILABLE, error.message().into()))
        }
        Err(error) => Err((StatusCode::BAD_REQUEST, error.message().into())),
    }
}

async fn serve_grpc(
    State(view): State<ClusterView>,
    Extension(context): Extension<RequestContext>,
    body: Body,
) -> Response {
    let found = read_small_message(body)
        .await
        .and_then(|Parameters { service }| strategy(&view, &context, |_| Some(service)));
    found.map_or_else(Status::into_http, |strategy| respond(&strategy))
}

/// `SamplingStrategyParameters`, or the parameters of the URL.
#[derive(Deserialize, Message)]
struct Parameters {
    #[prost(string, tag = "1")]
    service: String,
}

/// `SamplingStrategyResponse` of the default type, probabilistic. Clients disagree on which of the two default
/// probabilities they read.
#[derive(Serialize, Message)]
#[serde(rename_all = "camelCase")]
struct Strategy {
    #[prost(message, required, tag = "2")]
    probabilistic_sampling: Probability,
    #[prost(message, required, tag = "4")]
    operation_sampling: OperationStrategies,
}

/// Clients of the JSON form need the type although it has its default value.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct JsonResponse {
    strategy_type: &'static str,
    #[serde(flatten)]
    strategy: Strategy,
}

#[derive(Serialize, Message)]
#[serde(rename_all = "camelCase")]
struct Probability {
    #[prost(double, tag = "1")]
    sampling_rate: f64,
}

#[derive(Serialize, Message)]
#[serde(rename_all = "camelCase")]
struct OperationStrategies {
    #[prost(double, tag = "1")]
    default_sampling_probability: f64,
    #[prost(double, tag = "2")]
    default_lower_bound_traces_per_second: f64,
    #[prost(message, repeated, tag = "3")]
    per_operation_strategies: Vec<OperationStrategy>,
}

#[derive(Serialize, Message)]
#[serde(rename_all = "camelCase")]
struct OperationStrategy {
    #[prost(string, tag = "1")]
    operation: String,
    #[prost(message, required, tag = "2")]
    probabilistic_sampling: Probability,
}

/// Returns the strategy of the service that `select` returns, given the tenant's rules.
fn strategy(
    view: &ClusterView,
    context: &RequestContext,
    select: impl FnOnce(&Rates) -> Option<String>,
) -> Result<Strategy, Status> {
    let tenant = context.tenant().map_err(|error| Status::invalid_argument(error.to_string()))?;
    let state = view.state();
    if state.cluster.is_none() {
        // After an error, an SDK keeps its last probabilities.
        return Err(Status::unavailable("this front has not joined the cluster yet"));
    }
    let sampling = state.sampling.get(&*tenant.0);
    let keep_all = Rates::uniform(1.0);
    let rates = sampling.and_then(|sampling| sampling.policy.remote.as_ref()).unwrap_or(&keep_all);
    let service = select(rates)
        .ok_or_else(|| Status::invalid_argument("the parameter `service` must be given once"))?;

    let factor =
        sampling.and_then(|of| of.factors_of(AdaptiveStage::Remote)).map_or(1.0, |all| all.of(&service));
    let probability =
        |operation| Probability { sampling_rate: rates.probability_of(&service, operation) * factor };
    let operations = rates.rules.iter().filter(|rule| rule.service == service).filter_map(|rule| {
        let name = rule.operation.as_deref()?;
        Some(OperationStrategy {
            operation: name.to_owned(),
            probabilistic_sampling: probability(Some(name)),
        })
    });
    let operation_sampling = OperationStrategies {
        default_sampling_probability: probability(None).sampling_rate,
        default_lower_bound_traces_per_second: 0.0,
        per_operation_strategies: operations.collect(),
    };
    Ok(Strategy { probabilistic_sampling: probability(None), operation_sampling })
}

/// Returns the requested service. JavaScript's sampler does not escape `+` and `&`, so they are literal if that names a
/// service with a rule.
fn service_of(query: &str, rates: &Rates) -> Option<String> {
    let parse = |query: &str| {
        Some(Query::<Parameters>::try_from_uri(&format!("/?{query}").parse().ok()?).ok()?.0.service)
    };
    let literal = parse(&query.replace('+', "%2B").replace('&', "%26"));
    literal.filter(|name| rates.rules.iter().any(|rule| rule.service == *name)).or_else(|| parse(query))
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
