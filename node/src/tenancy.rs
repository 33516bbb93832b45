//! Determines a request's tenant from the `X-Scope-OrgID` header, falling back to `default`.

use axum::Router;
use axum::extract::Request;
use http::{Extensions, HeaderMap};
use oteld_store::model::Tenant;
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
}

/// The identity of a request, resolved once by the layer that [`with_context`] adds.
#[derive(Clone, Debug)]
pub struct RequestContext {
    /// An error is left to the handler, because each API has its own error format.
    tenant: Result<Tenant, TenantError>,
}

impl RequestContext {
    /// Returns the context of a request. Panics if its route lacks the [`with_context`] layer.
    pub fn of(extensions: &Extensions) -> &Self {
        extensions.get().expect("routes that need a tenant are wrapped by `with_context`")
    }

    /// Returns the request's tenant, or the reason why its `X-Scope-OrgID` header is invalid.
    pub fn tenant(&self) -> Result<Tenant, TenantError> {
        self.tenant.clone()
    }
}

/// Adds a layer that stores a [`RequestContext`] in the extensions of every request.
pub fn with_context(router: Router) -> Router {
    router.route_layer(MapRequestLayer::new(|mut request: Request| {
        let context = RequestContext { tenant: tenant_of(request.headers()) };
        request.extensions_mut().insert(context);
        request
    }))
}

/// Extracts and validates the tenant from HTTP headers or gRPC metadata.
fn tenant_of(headers: &HeaderMap) -> Result<Tenant, TenantError> {
    let Some(value) = headers.get(TENANT_HEADER) else { return Ok(Tenant::default()) };
    parse_tenant(value.to_str().map_err(|_| TenantError::NotAscii)?)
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
    fn a_request_without_the_header_is_the_default_tenant() {
        assert_eq!(tenant_of(&HeaderMap::new()), Ok(Tenant::default()));
    }

    #[test]
    fn a_name_that_would_reach_into_paths_is_refused() {
        for name in ["a/../b", "..", "."] {
            let mut headers = HeaderMap::new();
            headers.insert(TENANT_HEADER, name.parse().expect("a header value"));
            assert_eq!(tenant_of(&headers), Err(TenantError::BadCharacter), "{name}");
        }
    }
}
