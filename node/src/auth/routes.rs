//! A router to which routes can be added only together with the scope that they need.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::{FromRequestParts, RawPathParams, Request, State};
use axum::handler::Handler;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use http::request::Parts;
use oteld_types::policy::Scope;
use tower_http::cors::CorsLayer;

use super::audit::AuditRecord;
use super::hosts::ForeignHost;
use super::{Authenticator, Denial, PENDING_TIMEOUT, credentials, origin};
use crate::cluster_view::ClusterView;
use crate::tenancy::{RequestContext, TenantView, parse_tenant, requested_tenants};

/// The routes of one client listener.
#[derive(Clone)]
pub struct Routes {
    auth: Arc<Authenticator>,
    view: ClusterView,
    router: Router,
}

/// The access check of a group of routes.
struct Guard {
    auth: Arc<Authenticator>,
    view: ClusterView,
    /// `None` accepts a caller with any scope.
    scope: Option<Scope>,
    /// Whether a token may pass although the node cannot know whether it was revoked.
    admits_unconfirmed: bool,
}

impl Routes {
    pub fn new(auth: Arc<Authenticator>, view: ClusterView) -> Self {
        Routes { auth, view, router: Router::new() }
    }

    /// Adds routes that need no credentials. They must not depend on a tenant.
    #[must_use]
    pub fn public(self, routes: Router) -> Self {
        Routes { router: self.router.merge(routes), ..self }
    }

    /// Adds routes for the callers with `scope`. If the scope is per tenant, the handlers get a [`RequestContext`], for the
    /// path parameter `{tenant}` or else for `X-Scope-OrgID`.
    #[must_use]
    pub fn allow(self, scope: Scope, routes: Router) -> Self {
        let guard = self.guard(Some(scope));
        self.guarded(guard, routes)
    }

    /// Same as [`Routes::allow`], but keeps serving tokens while the node is cut off from every majority. Such a request has
    /// the extension [`Unconfirmed`](crate::lease::Unconfirmed), and its response must reveal nothing about tenants.
    #[must_use]
    pub fn allow_unconfirmed(self, scope: Scope, routes: Router) -> Self {
        let guard = Guard { admits_unconfirmed: true, ..self.guard(Some(scope)) };
        self.guarded(guard, routes)
    }

    fn guarded(self, guard: Guard, routes: Router) -> Self {
        let routes = routes.route_layer(from_fn_with_state(Arc::new(guard), check));
        Routes { router: self.router.merge(routes), ..self }
    }

    /// Applies CORS to the routes added so far. It runs first, because preflight requests have no credentials.
    #[must_use]
    pub fn cors(self, cors: Option<CorsLayer>) -> Self {
        Routes { router: cors.into_iter().fold(self.router, Router::route_layer), ..self }
    }

    /// Returns the router. `not_found` handles the other paths, for callers that have any scope.
    pub fn finish<T: 'static>(self, not_found: impl Handler<T, ()>) -> Router {
        let not_found = not_found.layer(from_fn_with_state(Arc::new(self.guard(None)), check));
        self.router.fallback(not_found)
    }

    fn guard(&self, scope: Option<Scope>) -> Guard {
        Guard { auth: self.auth.clone(), view: self.view.clone(), scope, admits_unconfirmed: false }
    }
}

async fn check(State(guard): State<Arc<Guard>>, request: Request, next: Next) -> Response {
    let (mut head, body) = request.into_parts();
    let mut record =
        AuditRecord { client: head.extensions.get::<SocketAddr>().copied(), ..AuditRecord::default() };
    let verdict = guard.authorize(&mut head, &mut record.principal).await;
    if let Some(Ok(view)) = head.extensions.get().map(RequestContext::view) {
        record.tenant = view.to_string();
    }
    let request = Request::from_parts(head, body);
    let audit = &guard.auth.audit;
    match verdict {
        Ok(()) if matches!(guard.scope, Some(Scope::Admin | Scope::Edit)) => {
            Box::pin(audit.run_admin_request(record, request, next)).await
        }
        Ok(()) if guard.scope == Some(Scope::Read) => {
            Box::pin(audit.run_read_request(record, request, next)).await
        }
        Ok(()) => next.run(request).await,
        Err(denial) => {
            audit.denied(record, &request, &denial);
            Box::pin(denial.respond(request)).await
        }
    }
}

impl Guard {
    /// Checks a request, and adds its context. Sets `name` once the caller is known, even if the request is then denied.
    async fn authorize(self: &Arc<Self>, head: &mut Parts, name: &mut String) -> Result<(), Denial> {
        let Guard { auth, view, scope, admits_unconfirmed } = &**self;
        if scope.is_some_and(|scope| !scope.is_per_tenant() || scope == Scope::Edit)
            && origin::is_cross_origin(&head.headers, &head.uri)
        {
            return Err(Denial::CrossOrigin);
        }
        if *scope == Some(Scope::Read) {
            credentials::apply_subprotocols(&mut head.headers)?;
        }
        // Without authentication, the header is meant for a proxy.
        let secret = if auth.is_enabled { credentials::parse(&head.headers)? } else { None };
        let mut principal = auth.authenticate(view, secret.as_ref()).await?;
        *name = std::mem::take(&mut principal.name);
        let is_revocable = principal.is_revocable;
        if is_revocable {
            match view.lease().confirm(PENDING_TIMEOUT).await {
                Ok(()) => {}
                Err(unconfirmed) if *admits_unconfirmed => _ = head.extensions.insert(unconfirmed),
                Err(unconfirmed) => return Err(Denial::StaleMetadata(unconfirmed)),
            }
            // The confirmation may have brought a revocation.
            auth.verify(view, secret.as_ref())?;
        }
        match *scope {
            Some(scope) if principal.has(scope) => {}
            Some(scope) if secret.is_some() => return Err(Denial::Scope(scope)),
            None if secret.is_some() || !principal.scopes.is_empty() => {}
            _ => return Err(Denial::Missing),
        }
        let restriction = scope.map(|scope| principal.restriction(scope)).transpose()?.unwrap_or_default();
        if auth.is_enabled && secret.is_none() {
            if head.extensions.get::<ForeignHost>().is_some() {
                return Err(Denial::ForeignHost);
            }
            auth.audit.count_anonymous();
        }
        if let Some(scope) = scope.filter(|scope| scope.is_per_tenant()) {
            let parameters = RawPathParams::from_request_parts(head, &()).await;
            let requested = match parameters.iter().flatten().find(|(key, _)| *key == "tenant") {
                Some((_, name)) => parse_tenant(name).map(|tenant| [tenant].into()),
                None => requested_tenants(&head.headers),
            };
            let mut view = match requested {
                Ok(requested) => {
                    Ok(TenantView::new(principal.select_tenants(requested, scope)?, &restriction))
                }
                Err(invalid) => Err(invalid),
            };
            if matches!(scope, Scope::Read | Scope::Edit) {
                view = view.and_then(|view| view.with_label_policy(&head.headers));
            }
            let guard = self.clone();
            let is_authorized = move || {
                (!is_revocable || guard.view.lease().is_recent())
                    && guard.auth.verify(&guard.view, secret.as_ref()).is_ok()
            };
            head.extensions.insert(RequestContext::new(view, is_authorized));
        }
        Ok(())
    }
}
