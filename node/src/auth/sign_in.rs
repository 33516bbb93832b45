//! The console's sign-in: exchanges an authorization code or a refresh token at the provider (RFC 6749, sections 4.1.3
//! and 6). The node keeps no session, so any front can serve any step.

use std::sync::Arc;

use axum::extract::rejection::JsonRejection;
use axum::extract::{DefaultBodyLimit, State};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use http::StatusCode;
use http::header::CACHE_CONTROL;
use oteld_api::admin::ErrorBody;
use oteld_api::sign_in::{AuthorizationRequest, Grant, SIGN_IN_PATH, SessionTokens, SignInMethods};
use oteld_types::policy::Secret;
use serde_json::Value;
use thiserror::Error;
use tokio::sync::Semaphore;

use super::oidc::read_json;
use super::{Authenticator, Denial, Oidc};
use crate::cluster_view::ClusterView;
use crate::config::is_secure_url;
use crate::tls::error_chain;

/// Anyone can start an exchange, so their number and size are limited.
const EXCHANGES_MAX: usize = 16;
const BODY_BYTES_MAX: usize = 32 << 10;

#[derive(Clone)]
struct SignIn {
    auth: Arc<Authenticator>,
    view: ClusterView,
    permits: Arc<Semaphore>,
}

/// The reason why a step of the sign-in fails.
#[derive(Debug, Error)]
enum SignInError {
    #[error("sign-in needs `oidc.client_id`")]
    NotConfigured,
    #[error("expected a JSON object with `code`, `code_verifier` and `redirect_uri`, or `refresh_token`")]
    InvalidGrant,
    #[error("too many concurrent sign-ins; try again")]
    Busy,
    #[error("cannot reach the sign-in provider; the node's log has the cause")]
    NoDiscovery,
    #[error("the provider's `{name}` is not an https:// URL")]
    InsecureEndpoint { name: &'static str },
    #[error("cannot get a token from the provider: {cause}")]
    NoToken { cause: String },
    #[error("the provider rejected the sign-in: {reason}")]
    Rejected { reason: String },
    #[error("{0}")]
    Denied(Denial),
    #[error(
        "your account has no role such as oteld:read in the claim `{claim}` of its ID token; ask an administrator"
    )]
    NoRole { claim: String },
}

impl IntoResponse for SignInError {
    fn into_response(self) -> Response {
        let status = match self {
            SignInError::NotConfigured => StatusCode::NOT_FOUND,
            SignInError::InvalidGrant => StatusCode::BAD_REQUEST,
            SignInError::Busy => StatusCode::TOO_MANY_REQUESTS,
            SignInError::NoDiscovery => StatusCode::SERVICE_UNAVAILABLE,
            SignInError::InsecureEndpoint { .. } | SignInError::NoToken { .. } => StatusCode::BAD_GATEWAY,
            SignInError::Rejected { .. } | SignInError::Denied(_) | SignInError::NoRole { .. } => {
                StatusCode::UNAUTHORIZED
            }
        };
        (status, Json(ErrorBody { error: self.to_string() })).into_response()
    }
}

/// Returns routes that need no credentials.
pub fn router(auth: Arc<Authenticator>, view: ClusterView) -> Router {
    Router::new()
        .route(SIGN_IN_PATH, get(methods).post(exchange).layer(DefaultBodyLimit::max(BODY_BYTES_MAX)))
        .with_state(SignIn { auth, view, permits: Arc::new(Semaphore::new(EXCHANGES_MAX)) })
}

impl SignIn {
    fn provider(&self) -> Option<&Oidc> {
        self.auth.oidc.as_ref().filter(|oidc| !oidc.config.client_id.is_empty())
    }
}

async fn methods(State(sign_in): State<SignIn>) -> Result<Json<SignInMethods>, SignInError> {
    let Some(oidc) = sign_in.provider() else { return Ok(Json(SignInMethods { oidc: None })) };
    let request = AuthorizationRequest {
        authorization_endpoint: endpoint(&*discovery(oidc).await?, "authorization_endpoint")?,
        client_id: oidc.config.client_id.clone(),
        scope: oidc.config.scopes.join(" "),
    };
    Ok(Json(SignInMethods { oidc: Some(request) }))
}

async fn exchange(
    State(sign_in): State<SignIn>,
    grant: Result<Json<Grant>, JsonRejection>,
) -> Result<impl IntoResponse, SignInError> {
    let oidc = sign_in.provider().ok_or(SignInError::NotConfigured)?;
    let Json(grant) = grant.map_err(|_| SignInError::InvalidGrant)?;
    let _permit = sign_in.permits.try_acquire().map_err(|_| SignInError::Busy)?;
    let tokens = request_tokens(oidc, &grant).await?;

    // Report a mismatch of the configuration now, instead of after the redirect to the requested page.
    let principal = sign_in.auth.authenticate(&sign_in.view, Some(&Secret::from(&*tokens.id_token))).await;
    if principal.map_err(SignInError::Denied)?.scopes.is_empty() {
        return Err(SignInError::NoRole { claim: oidc.config.scope_claim.clone() });
    }
    Ok(([(CACHE_CONTROL, "no-store")], Json(tokens)))
}

async fn request_tokens(oidc: &Oidc, grant: &Grant) -> Result<SessionTokens, SignInError> {
    let discovery = discovery(oidc).await?;
    let client_id = &*oidc.config.client_id;
    let mut form = match grant {
        Grant::Code { code, code_verifier, redirect_uri } => vec![
            ("grant_type", "authorization_code"),
            ("code", &**code),
            ("code_verifier", &**code_verifier),
            ("redirect_uri", &**redirect_uri),
        ],
        Grant::Refresh { refresh_token } => {
            vec![("grant_type", "refresh_token"), ("refresh_token", &**refresh_token)]
        }
    };
    let mut request = oidc.http.post(endpoint(&discovery, "token_endpoint")?);
    let secret = oidc.client_secret.read().clone();
    let methods = discovery["token_endpoint_auth_methods_supported"].as_array();
    match &secret {
        Some(secret) if methods.is_none_or(|methods| methods.contains(&"client_secret_basic".into())) => {
            // RFC 6749, section 2.3.1.
            let encode = |text: &str| String::from_iter(form_urlencoded::byte_serialize(text.as_bytes()));
            request = request.basic_auth(encode(client_id), Some(encode(secret.expose())));
        }
        Some(secret) => form.extend([("client_id", client_id), ("client_secret", secret.expose())]),
        None => form.push(("client_id", client_id)),
    }

    let failed = |cause| SignInError::NoToken { cause };
    let response = request.form(&form).send().await.map_err(|error| failed(error_chain(&error)))?;
    let status = response.status();
    let body =
        read_json(response).await.map_err(|error| failed(format!("{status}: {}", error_chain(&*error))))?;
    if let Some(error) = body["error"].as_str() {
        let reason = format!("{error} {}", body["error_description"].as_str().unwrap_or_default());
        let reason = reason.trim().to_owned();
        return Err(if status.is_server_error() { failed(reason) } else { SignInError::Rejected { reason } });
    }
    serde_json::from_value(body).map_err(|_| failed("its response has no ID token".to_owned()))
}

async fn discovery(oidc: &Oidc) -> Result<Arc<Value>, SignInError> {
    oidc.discovery().await.ok_or(SignInError::NoDiscovery)
}

fn endpoint(discovery: &Value, name: &'static str) -> Result<String, SignInError> {
    let url = discovery[name].as_str().filter(|url| is_secure_url(url)).map(str::to_owned);
    url.ok_or(SignInError::InsecureEndpoint { name })
}
