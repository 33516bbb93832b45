//! Counts the outcome of a request, and responds to a durable write in the protocols that have no partial success.

use std::net::SocketAddr;

use axum::response::{IntoResponse, Response};
use http::StatusCode;
use http::header::USER_AGENT;
use http::request::Parts;
use oteld_columnar::batch::{SeriesRef, WriteRows};
use oteld_columnar::model::{MetricRow, Rows, Signal, service_name};

use super::ReceiveState;
use super::failure::Failure;
use super::metrics::Protocol;
use crate::quota::Discard;
use crate::tenancy::RequestContext;
use crate::write::request::IngestOutcome;

impl ReceiveState {
    /// Counts the outcome of a request, for the node and for the tenant. Every receiver calls this before it responds.
    pub(super) fn count(
        &self,
        signal: Signal,
        protocol: Protocol,
        head: &Parts,
        outcome: &Result<IngestOutcome, Failure>,
    ) {
        let counters = self.metrics.of(signal, protocol);
        let record = |discard: &Discard| {
            counters.discarded(discard);
            let tenant = RequestContext::of(&head.extensions).tenant().ok();
            self.tenants.record_discard(
                tenant.as_ref(),
                signal,
                discard,
                &client(head),
                self.clock.now_unix_nanos(),
            );
        };
        match outcome {
            Ok(ingested) => {
                counters.acknowledged(ingested.accepted);
                ingested.discards.iter().filter(|discard| discard.items > 0).for_each(record);
            }
            Err(failure) => record(&Discard::of_request(failure.reason, &failure.message)),
        }
    }
}

/// Returns the IP address and the `User-Agent` of a request, as far as they are known.
fn client(head: &Parts) -> String {
    let address = head.extensions.get::<SocketAddr>().map(|address| address.ip().to_string());
    let agent =
        head.headers.get(USER_AGENT).map(|agent| String::from_utf8_lossy(agent.as_bytes()).into_owned());
    Vec::from_iter(address.into_iter().chain(agent)).join(" ")
}

/// Returns the service of the row at `index`; empty if it has none.
pub(super) fn service_at(rows: &WriteRows, index: usize) -> String {
    match rows {
        WriteRows::Points(rows) => service_of_point(rows[index].clone()),
        WriteRows::Records(records) => service_name(&records.stream(index).resource).to_owned(),
    }
}

/// Returns the service of a point. Decodes the labels of its series if they are cached.
fn service_of_point(row: MetricRow<SeriesRef>) -> String {
    match WriteRows::Points(vec![row]).materialize() {
        Ok(Rows::Metrics(rows)) => service_name(&rows[0].series.resource).to_owned(),
        _ => String::new(),
    }
}

/// Returns 204, or 400 with the reason if items were rejected, as Prometheus and Loki do. A sender that does not tolerate
/// the error gets 204 if any item was stored.
pub(super) fn acknowledge(ingested: &IngestOutcome, tolerates_error: bool) -> Response {
    match ingested.rejection() {
        Some(rejection) if rejection.rejected > 0 && (tolerates_error || ingested.accepted == 0) => {
            (StatusCode::BAD_REQUEST, rejection.message).into_response()
        }
        _ => StatusCode::NO_CONTENT.into_response(),
    }
}
