//! Tenant names, views of their rows, and the context in which authentication passes these to a request's handler.

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use http::{Extensions, HeaderMap};
use oteld_columnar::model::Tenant;
use oteld_query::Restriction;
use percent_encoding::percent_decode_str;
use thiserror::Error;
use tower::util::MapRequestLayer;

/// The tenant header, the same as in Mimir, Loki and Tempo.
pub const TENANT_HEADER: &str = "x-scope-orgid";

/// The header with which a proxy restricts a query, the same as in Mimir and Loki.
pub const LABEL_POLICY_HEADER: &str = "X-Prom-Label-Policy";
const LABEL_POLICY_BYTES_MAX: usize = 8 << 10;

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
    #[error(
        "invalid {LABEL_POLICY_HEADER}: expected entries of the form TENANT:SELECTOR, with percent-encoded selectors, \
         separated by commas, in at most {LABEL_POLICY_BYTES_MAX} bytes"
    )]
    BadLabelPolicy,
    #[error("{LABEL_POLICY_HEADER} has no selector for the tenant of the request")]
    NoLabelPolicy,
    #[error(
        "this endpoint describes the whole tenant, so it is not available with the selector of a token or of \
         {LABEL_POLICY_HEADER}"
    )]
    Restricted,
}

/// The rows of a tenant that a caller may read. All queries run on a view.
#[derive(Clone, Debug, Default)]
pub struct TenantView {
    tenant: Tenant,
    restriction: Arc<Restriction>,
}

impl TenantView {
    pub fn new(tenant: Tenant, restriction: Restriction) -> Self {
        TenantView { tenant, restriction: Arc::new(restriction) }
    }

    /// Returns the view of all rows.
    pub fn whole(tenant: Tenant) -> Self {
        TenantView::new(tenant, Restriction::default())
    }

    /// Returns the tenant's name, for its limits and settings. Use [`Self::unrestricted`] to show anything about its data.
    pub fn name(&self) -> &str {
        &self.tenant.0
    }

    pub fn restriction(&self) -> &Restriction {
        &self.restriction
    }

    /// Returns the tenant, for a use that cannot apply a restriction.
    ///
    /// # Errors
    /// If the view is restricted.
    pub fn unrestricted(&self) -> Result<&Tenant, TenantError> {
        if self.restriction.permits_all() { Ok(&self.tenant) } else { Err(TenantError::Restricted) }
    }

    /// Narrows the view by the tenant's selectors in [`LABEL_POLICY_HEADER`], if the request has that header.
    ///
    /// # Errors
    /// If the header is malformed, or has no selector for the tenant. Storage nodes parse the selectors themselves.
    pub fn with_label_policy(self, headers: &HeaderMap) -> Result<Self, TenantError> {
        let values = headers.get_all(LABEL_POLICY_HEADER);
        if values.iter().next().is_none() {
            return Ok(self);
        }
        if values.iter().map(|value| value.len()).sum::<usize>() > LABEL_POLICY_BYTES_MAX {
            return Err(TenantError::BadLabelPolicy);
        }
        let mut selectors = Vec::new();
        for value in values {
            for entry in value.to_str().map_err(|_| TenantError::BadLabelPolicy)?.split(',') {
                let (tenant, encoded) = entry.trim().split_once(':').ok_or(TenantError::BadLabelPolicy)?;
                let selector =
                    percent_decode_str(encoded).decode_utf8().map_err(|_| TenantError::BadLabelPolicy)?;
                selectors.extend((tenant == self.name()).then(|| selector.into_owned()));
            }
        }
        if selectors.is_empty() {
            return Err(TenantError::NoLabelPolicy);
        }
        Ok(TenantView::new(self.tenant, Restriction::clone(&self.restriction).and_any_of(selectors)))
    }
}

/// The identity of a request, resolved once before its handler runs.
#[derive(Clone)]
pub struct RequestContext {
    /// An error is left to the handler, because each API has its own error format.
    view: Result<TenantView, TenantError>,
    is_authorized: Arc<dyn Fn() -> bool + Send + Sync>,
}

impl RequestContext {
    pub fn new(
        view: Result<TenantView, TenantError>,
        is_authorized: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Self {
        RequestContext { view, is_authorized: Arc::new(is_authorized) }
    }

    /// Verifies the credentials again. A long-lived request must end when they expire or are revoked.
    pub fn is_authorized(&self) -> bool {
        (self.is_authorized)()
    }

    /// Returns the context of a request. Panics if its route does not require a per-tenant scope.
    pub fn of(extensions: &Extensions) -> &Self {
        extensions.get().expect("routes that need a tenant require a per-tenant scope")
    }

    /// Returns what the request may read, or the reason why its headers are invalid.
    pub fn view(&self) -> Result<TenantView, TenantError> {
        self.view.clone()
    }

    /// Same as [`Self::view`], for a handler that cannot apply a restriction. Fails if the request has one.
    pub fn tenant(&self) -> Result<Tenant, TenantError> {
        self.view()?.unrestricted().cloned()
    }
}

/// Gives every request the [`RequestContext`] of its header, without authentication. For tests of handlers.
pub fn with_context(router: Router) -> Router {
    router.route_layer(MapRequestLayer::new(|mut request: Request| {
        let tenant = requested_tenant(request.headers()).map(Option::unwrap_or_default);
        let view = tenant.and_then(|tenant| TenantView::whole(tenant).with_label_policy(request.headers()));
        let context = RequestContext::new(view, || true);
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
    fn label_policy_narrows_a_view_or_is_an_error() {
        let of_token = Restriction::default().and_any_of(vec!["{a=\"1\"}".into()]);
        let narrowed = |values: &[&str]| {
            let headers =
                values.iter().map(|value| (LABEL_POLICY_HEADER.parse().unwrap(), value.parse().unwrap()));
            let view = TenantView::new(Tenant::new("shop"), of_token.clone());
            view.with_label_policy(&HeaderMap::from_iter(headers)).map(|view| view.restriction().clone())
        };
        assert_eq!(narrowed(&[]), Ok(of_token.clone()));
        let selectors = vec!["{b=~\".+\",c=\":\"}".into(), "{}".into()];
        let values = ["bank:%7B%7D, shop:%7Bb=~%22.+%22%2Cc=%22:%22%7D", "shop:{}"];
        assert_eq!(narrowed(&values), Ok(of_token.clone().and_any_of(selectors)));
        assert_eq!(narrowed(&["bank:{}"]), Err(TenantError::NoLabelPolicy));
        for value in ["", "shop", "shop:{},", "shop:%FF", &format!("shop:{}", " ".repeat(9000) + "{}")] {
            assert_eq!(narrowed(&[value]), Err(TenantError::BadLabelPolicy), "{value}");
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
