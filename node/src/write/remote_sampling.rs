//! Serves sampling probabilities to SDKs, as Jaeger's `SamplingStrategyResponse` in JSON and over gRPC
//! (jaeger-idl, `proto/api_v2/sampling.proto`).

use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use http::{StatusCode, Uri};
use oteld_types::sampling::{AdaptiveStage, Rates};
use prost::Message;
use serde::Serialize;
use thiserror::Error;
use tonic::Status;

use super::receive::grpc::{read_small_message, respond};
use crate::cluster_view::ClusterView;
use crate::parameters::ParameterList;
use crate::tenancy::{RequestContext, TenantError};

const GRPC_METHOD: &str = "/jaeger.api_v2.SamplingManager/GetSamplingStrategy";

/// The reason why a request gets no strategy.
#[derive(Debug, Error)]
enum StrategyError {
    #[error(transparent)]
    Tenant(#[from] TenantError),
    #[error("the parameter `service` must be given once")]
    NoService,
    #[error("this front has not joined the cluster yet")]
    NotJoined,
}

impl IntoResponse for StrategyError {
    fn into_response(self) -> Response {
        let status = match self {
            StrategyError::Tenant(_) | StrategyError::NoService => StatusCode::BAD_REQUEST,
            StrategyError::NotJoined => StatusCode::SERVICE_UNAVAILABLE,
        };
        (status, self.to_string()).into_response()
    }
}

impl From<StrategyError> for Status {
    fn from(error: StrategyError) -> Self {
        match error {
            StrategyError::Tenant(_) | StrategyError::NoService => {
                Status::invalid_argument(error.to_string())
            }
            StrategyError::NotJoined => Status::unavailable(error.to_string()),
        }
    }
}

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
) -> Result<Json<JsonResponse>, StrategyError> {
    let strategy = strategy(&view, &context, |rates| service_of(uri.query().unwrap_or_default(), rates))?;
    Ok(Json(JsonResponse { strategy_type: "PROBABILISTIC", strategy }))
}

async fn serve_grpc(
    State(view): State<ClusterView>,
    Extension(context): Extension<RequestContext>,
    body: Body,
) -> Response {
    let found = read_small_message(body)
        .await
        .and_then(|Parameters { service }| Ok(strategy(&view, &context, |_| Some(service))?));
    found.map_or_else(Status::into_http, |strategy| respond(&strategy))
}

/// `SamplingStrategyParameters`.
#[derive(Message)]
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
) -> Result<Strategy, StrategyError> {
    let tenant = context.tenant()?;
    let state = view.state();
    if state.cluster.is_none() {
        // After an error, an SDK keeps its last probabilities.
        return Err(StrategyError::NotJoined);
    }
    let sampling = state.sampling.get(&*tenant.0);
    let keep_all = Rates::uniform(1.0);
    let rates = sampling.and_then(|sampling| sampling.policy.remote.as_ref()).unwrap_or(&keep_all);
    let service = select(rates).ok_or(StrategyError::NoService)?;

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
    let literal = single_service(&query.replace('+', "%2B").replace('&', "%26"));
    literal
        .filter(|name| rates.rules.iter().any(|rule| rule.service == *name))
        .or_else(|| single_service(query))
}

/// Returns the parameter `service`, unless it is absent or repeated.
fn single_service(query: &str) -> Option<String> {
    let list = ParameterList::of_query(query);
    let mut services = list.values("service");
    let service = services.next()?;
    services.next().is_none().then(|| service.to_owned())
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
            ("service=a&service=a", None),
            ("", None),
        ] {
            assert_eq!(service_of(query, &rates).as_deref(), service, "{query}");
        }
    }
}
