//! Receives the requests of `otelctl import`, which knows only the query port.

use axum::Router;
use axum::extract::{Request, State};
use axum::routing::post;
use oteld_api::import::IMPORT_PATH;
use oteld_columnar::model::Signal;

use super::ReceiveState;
use super::http::handle;

/// The import routes, which work like those of OTLP/HTTP.
pub fn import_router(state: ReceiveState) -> Router {
    let add = |router: Router<ReceiveState>, signal: Signal| {
        let handler = move |State(state): State<ReceiveState>, request: Request| async move {
            handle(&state, signal, request).await
        };
        router.route(&format!("{IMPORT_PATH}/{}", signal.name()), post(handler))
    };
    Signal::ALL.into_iter().fold(Router::new(), add).with_state(state)
}
