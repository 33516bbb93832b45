//! Assigns routes and their scopes to the node's listeners, and binds them.

use std::net::SocketAddr;

use axum::middleware::from_fn;
use axum::routing::{any, get, post};
use axum::{Json, Router};
use oteld_api::admin::backup::RESTORE_PATH;
use oteld_api::admin::deletion::{DELETIONS_PATH, PREVIEW_PATH};
use oteld_api::admin::settings::RESTORE_SETTINGS_PATH;
use oteld_api::data::{LISTENERS_PATH, Listeners, OPENAPI_PATH};
use oteld_api::notifications::{ADMIN_DESTINATIONS_PATH, DESTINATION_PATH, TEST_DESTINATION_PATH};
use oteld_api::openapi;
use oteld_api::usage::{CLUSTER_USAGE_PATH, SIZE_LIMIT_PATH};
use oteld_types::policy::Scope;

use super::connection_memory::ConnectionMemory;
use super::connections::{self, Connections};
use super::front::Front;
use super::listener::{self, ListenerTls};
use super::{Addresses, Node, StartError, health, not_found, profiles};
use crate::alerting::rule_files;
use crate::auth::{Routes, Transport, check_hosts, sign_in, tls_required};
use crate::cluster_view::ClusterView;
use crate::deletion;
use crate::gatherer::Gatherer;
use crate::storage::service::NodeService;
use crate::tls::Audience;
use crate::write::receive::{
    cors, grpc_routes, http_router, import_router, loki_router, remote_write_router,
};
use crate::write::{remote_sampling, restore};
use crate::{admin, console, edit, usage};

const NODE_LISTENER: &str = "listen.node";

impl Node {
    /// Binds all listeners enabled by the node's roles and configuration.
    pub(super) async fn listen(
        &mut self,
        view: &ClusterView,
        service: NodeService,
        front: Option<&Front>,
        gatherer: Gatherer,
    ) -> Result<(), StartError> {
        let listen = self.config.listen.clone();
        let mut bound = Addresses::default();
        let grpc_health = health::grpc(&self.env, self.readiness.clone());
        let mut between_nodes =
            grpc_health.clone().add_service(self.meta.service()).add_service(service.into_server());
        if !self.config.withholds_metadata {
            between_nodes = between_nodes.add_service(gatherer.sync.service());
        }
        if let Some(front) = front {
            between_nodes =
                between_nodes.add_service(front.ruler.service()).add_service(front.jobs.service());
        }
        let between_nodes = between_nodes.into_axum_router().layer(from_fn(not_found::require_grpc));
        bound.node = self.serve("other nodes", NODE_LISTENER, &listen.node, between_nodes).await?;

        let empty = Routes::new(self.security.auth.clone(), view.clone());
        let metrics = self.metrics.clone();
        let common = (empty.clone())
            .public(
                health::router(self.readiness.clone(), move || metrics.traffic())
                    .route(OPENAPI_PATH, get(async || Json(openapi::document()))),
            )
            .public(console::router().route("/", post(not_found::query_fallback)))
            .public(sign_in::router(self.security.auth.clone(), view.clone()))
            // Metrics are needed most when the cluster has no majority.
            .allow_unconfirmed(Scope::Monitor, self.metrics.router());
        let profiles = profiles::router(&self.env, &self.config.node.data_dir);
        let with_admin = |routes| admin_routes(routes, front, &gatherer).allow(Scope::Admin, profiles);
        let mut queries = if listen.admin.is_empty() {
            with_admin(common)
        } else {
            // With the query APIs, one endpoint serves the whole console and `otelctl`, except imports.
            let admin = with_admin(common.clone());
            let admin = front.iter().fold(admin, |admin, front| tenant_routes(admin, front, &gatherer));
            let admin = admin.finish(not_found::admin_fallback);
            bound.admin = self.serve("administration", "listen.admin", &listen.admin, admin).await?;
            let elsewhere = || any(not_found::admin_elsewhere);
            common.public(
                Router::new()
                    .route("/api/v1/admin/{*path}", elsewhere())
                    .route("/debug/{*path}", elsewhere()),
            )
        };
        if let Some(front @ Front { receive, .. }) = front {
            let with_senders = |routes: Routes| {
                (routes.allow(Scope::Write, remote_write_router(receive.clone())))
                    .allow(Scope::Write, loki_router(receive.clone()))
                    .allow(Scope::Sampling, remote_sampling::router(view.clone()))
            };
            let grpc = empty
                .clone()
                .public(grpc_health.into_axum_router())
                .allow(Scope::Write, grpc_routes(receive.clone()))
                .allow(Scope::Sampling, remote_sampling::grpc_router(view.clone()));
            let grpc = grpc.finish(not_found::grpc_fallback).layer(from_fn(not_found::require_grpc));
            bound.otlp_grpc = self.serve("OTLP/gRPC", "listen.otlp_grpc", &listen.otlp_grpc, grpc).await?;
            let http = empty.allow(Scope::Write, http_router(receive.clone())).cors(cors(&receive.origins));
            let http = with_senders(http).finish(not_found::otlp_fallback);
            bound.otlp_http = self.serve("OTLP/HTTP", "listen.otlp_http", &listen.otlp_http, http).await?;
            let ports = Json(Listeners { otlp_http_port: bound.otlp_http.map(|address| address.port()) });
            queries = queries.allow(Scope::Read, Router::new().route(LISTENERS_PATH, get(ports)));
            queries = queries.allow(Scope::Write, import_router(receive.clone()));
            queries = tenant_routes(with_senders(queries), front, &gatherer);
        }
        let queries = queries.finish(not_found::query_fallback);
        bound.query = self.serve("queries", "listen.query", &listen.query, queries).await?;
        self.addresses = bound;
        Ok(())
    }

    async fn serve(
        &mut self,
        what: &'static str,
        key: &'static str,
        address: &str,
        router: Router,
    ) -> Result<Option<SocketAddr>, StartError> {
        if address.is_empty() {
            return Ok(None);
        }
        let audience = if key == NODE_LISTENER { Audience::Nodes } else { Audience::Clients };
        let (max, memory) = match (self.config.listen.connections_max, audience) {
            (0, Audience::Clients) => (connections::connections_max(), self.connection_memory.clone()),
            (0, Audience::Nodes) => (connections::connections_max(), ConnectionMemory::unlimited()),
            (max, _) => (max, ConnectionMemory::unlimited()),
        };
        let connections = Connections::new(what, max.min(memory.connections_max()), memory);
        self.metrics.watch(connections.clone());
        let audit = &self.security.auth.audit;
        let transport = if self.security.tls.is_some() { Transport::Tls } else { Transport::Plaintext };
        let tls = self.security.tls.clone().map(|tls| {
            // Container probes cannot present certificates.
            let probes = || health::router(self.readiness.clone(), || None).fallback(tls_required);
            let plaintext = if tls.is_required(audience) { probes() } else { router.clone() };
            let plaintext = check_hosts(plaintext, &self.config, audience, Transport::Plaintext, audit);
            ListenerTls { tls, audience, plaintext, audit: audit.clone() }
        });
        let router = check_hosts(router, &self.config, audience, transport, audit);
        let served = listener::serve(
            &self.env,
            address,
            router.clone(),
            audience,
            tls,
            connections,
            self.stop.clone(),
        )
        .await;
        let (local, task) =
            served.map_err(|error| StartError::Listen { what, key, address: address.to_owned(), error })?;
        self.servers.push(task);
        if audience == Audience::Clients {
            self.client_routes.push((local, router));
        }
        Ok(Some(local))
    }
}

/// Adds the APIs for the users of a tenant.
fn tenant_routes(routes: Routes, front: &Front, gatherer: &Gatherer) -> Routes {
    let alerting = front.alerting(gatherer);
    let lists = edit::read_router(gatherer.clone()).merge(alerting.read_router());
    routes
        .allow(Scope::Read, front.queries(gatherer).merge(lists))
        .allow(Scope::Edit, edit::router(gatherer.clone()).merge(alerting.edit_router()))
}

/// Adds the admin API. Some of its routes read or write rows, and so need a front.
fn admin_routes(routes: Routes, front: Option<&Front>, gatherer: &Gatherer) -> Routes {
    let routes = (routes.allow(Scope::Monitor, admin::http::status_router(gatherer.clone()))).allow(
        Scope::Admin,
        admin::http::router(gatherer.clone()).merge(rule_files::router(gatherer.clone())),
    );
    let Some(front) = front else {
        let elsewhere = Router::new()
            .route(RESTORE_PATH, post(not_found::restore_elsewhere))
            .route(RESTORE_SETTINGS_PATH, post(not_found::restore_elsewhere))
            .route(DELETIONS_PATH, any(not_found::needs_front))
            .route(PREVIEW_PATH, any(not_found::needs_front))
            .route(ADMIN_DESTINATIONS_PATH, any(not_found::needs_front))
            .route(DESTINATION_PATH, any(not_found::needs_front))
            .route(TEST_DESTINATION_PATH, any(not_found::needs_front))
            .route(SIZE_LIMIT_PATH, any(not_found::needs_front));
        let usage = Router::new().route(CLUSTER_USAGE_PATH, any(not_found::needs_front));
        return routes.allow(Scope::Admin, elsewhere).allow(Scope::Monitor, usage);
    };
    let changes = restore::router(front.restore.clone())
        .merge(front.settings_restore(gatherer))
        .merge(deletion::http::router(front.deletions(gatherer)))
        .merge(front.alerting(gatherer).admin_router())
        .merge(usage::router(front.size_limits(gatherer)));
    routes
        .allow(Scope::Admin, changes)
        .allow(Scope::Monitor, usage::status_router(front.size_limits(gatherer)))
}
