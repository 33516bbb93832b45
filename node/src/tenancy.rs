//! Tenant names, and the context in which authentication passes a request's tenant to its handler.

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use http::{Extensions, HeaderMap};
use oteld_columnar::model::Tenant;
use thiserror::Error;
use tower::util::MapRequestLayer;

/// The tenant header, the same as in Mimir, Loki and Tempo.
pub const TENANT_HEADER: &str = "x-scope-orgid";

/// Longest tenant name, in bytes.
pub const TENANT_LENGTH_MAX: usize = 150;

#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum TenantError {
    #[error("the X-Scope-OrgID header is not valid ASCII")]
    NotAscii,
    #[error("the tenant name in X-Scope-OrgID is longer than {TENANT_LENGTH_MAX} bytes")]
    TooLong,
    #[error("the tenant name in X-Scope-OrgID may hold letters, digits and !-_.*'() only")]
    BadCharacter,
    #[error("the request has several X-Scope-OrgID headers that differ")]
    Ambiguous,
}

/// The identity of a request, resolved once before its handler runs.
#[derive(Clone)]
pub struct RequestContext {
    /// An error is left to the handler, because each API has its own error format.
    tenant: Result<Tenant, TenantError>,
    is_authorized: Arc<dyn Fn() -> bool + Send + Sync>,
}

impl RequestContext {
    pub fn new(
        tenant: Result<Tenant, TenantError>,
        is_authorized: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Self {
        RequestContext { tenant, is_authorized: Arc::new(is_authorized) }
    }

    /// Verifies the credentials again. A long-lived request must end when they expire or are revoked.
    pub fn is_authorized(&self) -> bool {
        (self.is_authorized)()
    }

    /// Returns the context of a request. Panics if its route does not require a per-tenant scope.
    pub fn of(extensions: &Extensions) -> &Self {
        extensions.get().expect("routes that need a tenant require a per-tenant scope")
    }

    /// Returns the request's tenant, or the reason why its `X-Scope-OrgID` header is invalid.
    pub fn tenant(&self) -> Result<Tenant, TenantError> {
        self.tenant.clone()
    }
}

/// Gives every request the [`RequestContext`] of its header, without authentication. For tests of handlers.
pub fn with_context(router: Router) -> Router {
    router.route_layer(MapRequestLayer::new(|mut request: Request| {
        let context =
            RequestContext::new(requested_tenant(request.headers()).map(Option::unwrap_or_default), || true);
        request.extensions_mut().insert(context);
        request
    }))
}

/// Extracts and validates the tenant from HTTP headers or gRPC metadata; `None` if the request names none.
pub fn requested_tenant(headers: &HeaderMap) -> Result<Option<Tenant>, TenantError> {
    let mut values = headers.get_all(TENANT_HEADER).into_iter().filter(|value| !value.is_empty());
    let Some(value) = values.next() else { return Ok(None) };
    if values.any(|other| other != value) {
        return Err(TenantError::Ambiguous);
    }
    parse_tenant(value.to_str().map_err(|_| TenantError::NotAscii)?).map(Some)
}

/// Validates a tenant name from a client. An empty name means the default tenant.
pub fn parse_tenant(name: &str) -> Result<Tenant, TenantError> {
    if name.is_empty() {
        return Ok(Tenant::default());
    }
    if name.len() > TENANT_LENGTH_MAX {
        return Err(TenantError::TooLong);
    }
    if !name.chars().all(|c| c.is_ascii_alphanumeric() || "!-_.*'()".contains(c))
        || [".", ".."].contains(&name)
    {
        return Err(TenantError::BadCharacter);
    }
    Ok(Tenant::new(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_without_the_header_names_no_tenant() {
        assert_eq!(requested_tenant(&HeaderMap::new()), Ok(None));
    }

    #[test]
    fn repeated_headers_must_agree() {
        for (second, expected) in [("a", Ok(Some(Tenant::new("a")))), ("b", Err(TenantError::Ambiguous))] {
            let headers = ["a", second].map(|name| (TENANT_HEADER.parse().unwrap(), name.parse().unwrap()));
            assert_eq!(requested_tenant(&HeaderMap::from_iter(headers)), expected);
        }
    }

    #[test]
    fn path_traversal_in_tenant_name_is_rejected() {
        for name in ["a/../b", "..", "."] {
            let mut headers = HeaderMap::new();
            headers.insert(TENANT_HEADER, name.parse().expect("a header value"));
            assert_eq!(requested_tenant(&headers), Err(TenantError::BadCharacter), "{name}");
        }
    }
}
