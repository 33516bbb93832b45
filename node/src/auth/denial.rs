//! The reasons for rejecting a request before its handler runs, and their responses. No message quotes the request.

use std::fmt;

use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use http::header::WWW_AUTHENTICATE;
use http::{HeaderValue, StatusCode};
use oteld_types::policy::{Scope, TokenError};

use crate::lease::Unconfirmed;
use crate::rejection::reject;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Denial {
    Missing,
    Malformed,
    Token(TokenError),
    Jwt(&'static str),
    UnknownKey,
    KeysUnavailable,
    StaleMetadata(Unconfirmed),
    Scope(Scope),
    NoTenant,
    AmbiguousTenant,
    OtherTenant,
    NoSelector,
    Restricted,
    CrossOrigin,
    ForeignHost,
}

impl Denial {
    /// The values of [`Denial::label`].
    pub(super) const LABELS: [&str; 7] =
        ["missing", "malformed", "invalid", "expired", "revoked", "forbidden", "pending"];

    /// Returns the `reason` label of the failure counter.
    pub(super) fn label(&self) -> &'static str {
        match self {
            Denial::Missing => "missing",
            Denial::Malformed => "malformed",
            Denial::Token(TokenError::Expired(_)) => "expired",
            Denial::Token(TokenError::Revoked(_)) => "revoked",
            _ => match self.status() {
                StatusCode::FORBIDDEN => "forbidden",
                StatusCode::SERVICE_UNAVAILABLE => "pending",
                _ => "invalid",
            },
        }
    }

    pub(super) fn status(&self) -> StatusCode {
        use Denial::*;
        match self {
            // Exporters drop their data after a 401, but these credentials may be valid.
            Token(TokenError::TooNew) | KeysUnavailable | StaleMetadata(_) => StatusCode::SERVICE_UNAVAILABLE,
            Missing | Malformed | Token(_) | Jwt(_) | UnknownKey => StatusCode::UNAUTHORIZED,
            Scope(_) | NoTenant | AmbiguousTenant | OtherTenant | NoSelector | Restricted | CrossOrigin
            | ForeignHost => StatusCode::FORBIDDEN,
        }
    }

    pub(super) async fn respond(&self, request: Request) -> Response {
        let mut response = reject(request, self.status(), &self.to_string()).await;
        if response.status() == StatusCode::UNAUTHORIZED {
            // After a Basic challenge, a browser would attach the password to the requests of other websites too.
            response
                .headers_mut()
                .insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer realm=\"oteld\""));
        }
        response
    }
}

impl fmt::Display for Denial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Denial::Missing => "missing credentials: send `Authorization: Bearer TOKEN`; `otelctl token create` issues tokens",
            Denial::Malformed => {
                "malformed Authorization header: expected one `Bearer TOKEN` without quotes, or Basic with the token as the password"
            }
            Denial::Token(TokenError::Unknown) => "unknown token",
            Denial::Token(TokenError::OtherCluster) => "unknown token: another cluster issued it",
            Denial::Token(TokenError::Revoked(id)) => return write!(f, "token {id} was revoked"),
            Denial::Token(TokenError::Expired(id)) => return write!(f, "token {id} has expired"),
            Denial::Token(TokenError::TooNew) => "cannot verify the token yet: it is newer than this node's metadata; retry",
            Denial::Jwt(reason) => return write!(f, "invalid JWT: {reason}"),
            Denial::UnknownKey => "invalid JWT: the issuer does not publish its signing key",
            Denial::KeysUnavailable => "cannot verify the JWT yet: the issuer's signing keys are unavailable; retry",
            Denial::StaleMetadata(reason) => return write!(f, "unavailable: {reason}, or use the admin token file"),
            Denial::Scope(scope) => return write!(f, "permission denied: this request needs the {scope} scope"),
            Denial::NoTenant => "permission denied: the JWT has no valid tenant in the claim that `oidc.tenant_claim` names",
            Denial::AmbiguousTenant => "the credentials have several tenants: select one with X-Scope-OrgID",
            Denial::OtherTenant => "permission denied: the credentials are not valid for the requested tenant (X-Scope-OrgID)",
            Denial::NoSelector => "permission denied: the JWT has no selector in the claim that `oidc.selector_claim` names; `{}` permits all rows",
            Denial::Restricted => "permission denied: credentials with a selector can only query",
            Denial::CrossOrigin => "permission denied: pages of other origins cannot call the admin API",
            Denial::ForeignHost => {
                "permission denied: without credentials, this node answers only to IP addresses and its own names; add the host name to `listen.hosts`"
            }
        })
    }
}

/// Responds to a plaintext request on a listener that requires TLS.
pub async fn tls_required(request: Request) -> impl IntoResponse {
    reject(request, StatusCode::BAD_REQUEST, "this port requires TLS: use https://").await
}
