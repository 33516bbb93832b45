//! Tenant names, views of their rows, and the context in which authentication passes these to a request's handler.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use http::{Extensions, HeaderMap};
use oteld_columnar::model::Tenant;
use oteld_query::Restriction;
use oteld_types::policy::TENANT_SEPARATOR;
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

/// Maximum number of tenants in a query. Each has its own leaf requests.
pub const TENANTS_MAX: usize = 32;

#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum TenantError {
    #[error("a list of tenants must have 1 to {TENANTS_MAX} names, separated by `|`, none of which is empty")]
    BadList,
    #[error("this endpoint serves one tenant at a time: select one with X-Scope-OrgID")]
    Several,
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
    #[error("{LABEL_POLICY_HEADER} has no selector for a tenant of the request")]
    NoLabelPolicy,
    #[error(
        "this endpoint describes the whole tenant, so it is not available with the selector of a token or of \
         {LABEL_POLICY_HEADER}"
    )]
    Restricted,
}

/// The rows of one or several tenants that a caller may read. All queries run on a view.
#[derive(Clone, Debug)]
pub struct TenantView {
    /// Sorted by tenant, and never empty.
    members: Arc<[ViewMember]>,
}

/// One tenant of a view.
#[derive(Clone, Debug, Default)]
pub struct ViewMember {
    pub tenant: Tenant,
    pub restriction: Restriction,
}

impl TenantView {
    /// Returns the view of the rows of `tenants` that `restriction` permits. No tenant means the default one.
    pub fn new(mut tenants: BTreeSet<Tenant>, restriction: &Restriction) -> Self {
        tenants.extend(tenants.is_empty().then(Tenant::default));
        let member = |tenant| ViewMember { tenant, restriction: restriction.clone() };
        TenantView { members: tenants.into_iter().map(member).collect() }
    }

    /// Returns the view of all rows of a tenant.
    pub fn whole(tenant: Tenant) -> Self {
        TenantView::new([tenant].into(), &Restriction::default())
    }

    pub fn members(&self) -> &[ViewMember] {
        &self.members
    }

    /// Yields the tenants, for their limits and settings. Use [`Self::unrestricted`] to show anything about their data.
    pub fn tenants(&self) -> impl Iterator<Item = &Tenant> {
        self.members.iter().map(|member| &member.tenant)
    }

    /// Yields a view of each tenant, for the state that tenants have apart. The rows of these views have no tenant label.
    pub fn each(&self) -> impl Iterator<Item = (&Tenant, TenantView)> {
        self.members.iter().map(|member| (&member.tenant, TenantView { members: [member.clone()].into() }))
    }

    /// Returns whether the view has several tenants, in which case its rows have the tenant label.
    pub fn has_several(&self) -> bool {
        self.members.len() > 1
    }

    pub fn is_restricted(&self) -> bool {
        self.members.iter().any(|member| !member.restriction.permits_all())
    }

    /// Returns the tenant with the lowest `limit`, or else the first one. The view's queries count as those of that tenant, so
    /// that no combination of tenants gets a share of its own.
    pub fn strictest(&self, limit: impl Fn(&Tenant) -> Option<u64>) -> &Tenant {
        self.tenants().min_by_key(|tenant| limit(tenant).unwrap_or(u64::MAX)).expect("a view has a tenant")
    }

    /// Returns the tenant, for a use that can neither apply a restriction nor combine tenants.
    ///
    /// # Errors
    /// If the view is restricted, or has several tenants.
    pub fn unrestricted(&self) -> Result<&Tenant, TenantError> {
        match &*self.members {
            _ if self.is_restricted() => Err(TenantError::Restricted),
            [only] => Ok(&only.tenant),
            _ => Err(TenantError::Several),
        }
    }

    /// Also permits the declared metadata of some metrics. `names` has the names of their series for each tenant, in order.
    #[must_use]
    pub fn with_metadata_of(&self, names: Vec<BTreeSet<String>>) -> Self {
        assert_eq!(names.len(), self.members.len(), "each tenant has its own metrics");
        let members = self.members.iter().cloned().zip(names).map(|(member, names)| ViewMember {
            restriction: member.restriction.with_metadata_of(names),
            tenant: member.tenant,
        });
        TenantView { members: members.collect() }
    }

    /// Hides the spans of some traces.
    #[must_use]
    pub fn without_traces(&self, trace_ids: &BTreeSet<[u8; 16]>) -> Self {
        let members = self.members.iter().cloned().map(|member| ViewMember {
            restriction: member.restriction.without_traces(trace_ids.clone()),
            tenant: member.tenant,
        });
        TenantView { members: members.collect() }
    }

    /// Narrows the view by the selectors in [`LABEL_POLICY_HEADER`], if the request has that header.
    ///
    /// # Errors
    /// If the header is malformed, or has no selector for one of the tenants. Storage nodes parse the selectors themselves.
    pub fn with_label_policy(self, headers: &HeaderMap) -> Result<Self, TenantError> {
        let values = headers.get_all(LABEL_POLICY_HEADER);
        if values.iter().next().is_none() {
            return Ok(self);
        }
        if values.iter().map(|value| value.len()).sum::<usize>() > LABEL_POLICY_BYTES_MAX {
            return Err(TenantError::BadLabelPolicy);
        }
        let mut entries = Vec::new();
        for value in values {
            for entry in value.to_str().map_err(|_| TenantError::BadLabelPolicy)?.split(',') {
                let (tenant, encoded) = entry.trim().split_once(':').ok_or(TenantError::BadLabelPolicy)?;
                let selector =
                    percent_decode_str(encoded).decode_utf8().map_err(|_| TenantError::BadLabelPolicy)?;
                entries.push((tenant, selector));
            }
        }
        let narrow = |ViewMember { tenant, restriction }: &ViewMember| {
            let own = entries.iter().filter(|(name, _)| **name == *tenant.0);
            let selectors = Vec::from_iter(own.map(|(_, selector)| selector.to_string()));
            if selectors.is_empty() {
                return Err(TenantError::NoLabelPolicy);
            }
            Ok(ViewMember { tenant: tenant.clone(), restriction: restriction.clone().and_any_of(selectors) })
        };
        Ok(TenantView { members: self.members.iter().map(narrow).collect::<Result<_, _>>()? })
    }
}

impl Default for TenantView {
    fn default() -> Self {
        TenantView::whole(Tenant::default())
    }
}

/// Formats the tenants as in [`TENANT_HEADER`].
impl fmt::Display for TenantView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.tenants().map(|tenant| &*tenant.0)).join(TENANT_SEPARATOR))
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

    /// Same as [`Self::view`], for a handler that can neither apply a restriction nor combine tenants.
    pub fn tenant(&self) -> Result<Tenant, TenantError> {
        self.view()?.unrestricted().cloned()
    }
}

/// Gives every request the [`RequestContext`] of its header, without authentication. For tests of handlers.
pub fn with_context(router: Router) -> Router {
    router.route_layer(MapRequestLayer::new(|mut request: Request| {
        let view = requested_tenants(request.headers()).and_then(|tenants| {
            TenantView::new(tenants, &Restriction::default()).with_label_policy(request.headers())
        });
        let context = RequestContext::new(view, || true);
        request.extensions_mut().insert(context);
        request
    }))
}

/// Extracts and validates the tenants from HTTP headers or gRPC metadata. The set is empty if the request names none.
pub fn requested_tenants(headers: &HeaderMap) -> Result<BTreeSet<Tenant>, TenantError> {
    let mut values = headers.get_all(TENANT_HEADER).into_iter().filter(|value| !value.is_empty());
    let Some(value) = values.next() else { return Ok(BTreeSet::new()) };
    if values.any(|other| other != value) {
        return Err(TenantError::Ambiguous);
    }
    parse_tenants(value.to_str().map_err(|_| TenantError::NotAscii)?.split(TENANT_SEPARATOR))
}

/// Same as [`requested_tenants`], for a request that can have only one.
pub fn requested_tenant(headers: &HeaderMap) -> Result<Option<Tenant>, TenantError> {
    let mut tenants = requested_tenants(headers)?;
    if tenants.len() > 1 { Err(TenantError::Several) } else { Ok(tenants.pop_first()) }
}

/// Validates a list of tenants. An empty name is an error, so that a stray separator does not select the default tenant.
pub fn parse_tenants<'a>(names: impl IntoIterator<Item = &'a str>) -> Result<BTreeSet<Tenant>, TenantError> {
    let parse = |name: &str| if name.is_empty() { Err(TenantError::BadList) } else { parse_tenant(name) };
    let tenants: BTreeSet<Tenant> = names.into_iter().map(parse).collect::<Result<_, _>>()?;
    if (1..=TENANTS_MAX).contains(&tenants.len()) { Ok(tenants) } else { Err(TenantError::BadList) }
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
            let view = TenantView::new([Tenant::new("shop")].into(), &of_token);
            view.with_label_policy(&HeaderMap::from_iter(headers))
                .map(|view| view.members[0].restriction.clone())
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
    fn list_of_tenants_is_a_set_or_an_error() {
        let parse = |text: &str| {
            let tenants = parse_tenants(text.split(TENANT_SEPARATOR))?;
            Ok(TenantView::new(tenants, &Restriction::default()).to_string())
        };
        assert_eq!(parse("b|a|b"), Ok("a|b".to_owned()));
        let many = Vec::from_iter((0..=TENANTS_MAX).map(|index| index.to_string())).join("|");
        for text in ["a|", "|a", "a||b", "|", &many] {
            assert_eq!(parse(text), Err(TenantError::BadList), "{text}");
        }
        for text in ["a| b", "a|b/sampled", "a,b"] {
            assert_eq!(parse(text), Err(TenantError::BadCharacter), "{text}");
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
