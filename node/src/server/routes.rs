//! Assigns routes to the node's listeners, and binds them.

use std::net::SocketAddr;

use axum::middleware::from_fn;
use axum::routing::get;
use axum::{Json, Router};
use oteld_client::data::OPENAPI_PATH;
use oteld_client::openapi;
use oteld_env::Env;

use super::connections::{self, Connections};
use super::front::Front;
use super::{Node, StartError, health, listener, not_found};
use crate::admin::gather::Gatherer;
use crate::storage::service::NodeService;

impl Node {
    /// Binds all listeners enabled by the node's roles and configuration.
    pub(super) async fn listen(
        &mut self,
        env: &Env,
        service: NodeService,
        front: Option<&Front>,
        gatherer: Gatherer,
    ) -> Result<(), StartError> {
        let config = self.config.clone();
        let between_nodes = health::grpc(env, self.readiness.clone())
            .add_service(self.meta.service())
            .add_service(service.into_server())
            .into_axum_router()
            .layer(from_fn(not_found::require_grpc));
        let listen = &config.listen;
        self.addresses.node =
            self.serve(env, "other nodes", "listen.node", &listen.node, between_nodes).await?;
        let mut queries = health::router(self.readiness.clone())
            .route(OPENAPI_PATH, get(async || Json(openapi::document())))
            .merge(self.metrics.router())
            .merge(crate::admin::http::router(gatherer));
        if let Some(front) = front {
            // The health routes include the fallback that returns a gRPC status for unknown methods.
            let grpc = health::grpc(env, self.readiness.clone()).into_axum_router().merge(front.grpc());
            let grpc = grpc.layer(from_fn(not_found::require_grpc));
            self.addresses.otlp_grpc =
                self.serve(env, "OTLP/gRPC", "listen.otlp_grpc", &listen.otlp_grpc, grpc).await?;
            let http = front.http().fallback(not_found::otlp_fallback);
            self.addresses.otlp_http =
                self.serve(env, "OTLP/HTTP", "listen.otlp_http", &listen.otlp_http, http).await?;
            queries = queries.merge(front.queries());
        }
        let queries = queries.fallback(not_found::query_fallback);
        self.addresses.query = self.serve(env, "queries", "listen.query", &listen.query, queries).await?;
        Ok(())
    }

    async fn serve(
        &mut self,
        env: &Env,
        what: &'static str,
        key: &'static str,
        address: &str,
        router: Router,
    ) -> Result<Option<SocketAddr>, StartError> {
        if address.is_empty() {
            return Ok(None);
        }
        let max = match self.config.listen.connections_max {
            0 => connections::connections_max(),
            max => max,
        };
        let connections = Connections::new(what, max);
        self.metrics.watch(connections.clone());
        let served = listener::serve(env, address, router, connections, self.stop.clone()).await;
        let (local, task) =
            served.map_err(|error| StartError::Listen { what, key, address: address.to_owned(), error })?;
        self.servers.push(task);
        Ok(Some(local))
    }
}
