//! Sends a metrics workload over one connection per queue, and retries while the server applies backpressure.

use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use bytes::Bytes;
use http::header::{CONTENT_ENCODING, CONTENT_TYPE};
use http::{StatusCode, Uri};
use http_body_util::{BodyExt, Full};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use serde::Serialize;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::Outcome;
use crate::dataset::metrics::{INTERVAL_MS, Protocol, Request, Workload};

/// Capacity of each queue. Prometheus buffers five requests per shard by default.
const QUEUED_REQUESTS_MAX: usize = 5;
const BACKOFF: Duration = Duration::from_millis(200);
/// Time after which a request that is still unacknowledged ends the run.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(300);

/// The result of a run.
#[derive(Default, Serialize)]
pub struct Totals {
    pub samples: u64,
    pub requests: u64,
    /// Number of responses with status 429 or 503. Each was followed by a retry.
    pub refused_requests: u64,
    /// Compressed size of the acknowledged requests.
    pub bytes: u64,
}

/// Sends the workload, assigning its queues to `urls` in turn. If `real_time` is set, a scrape interval takes
/// its nominal time; otherwise requests are sent as fast as the server acknowledges them.
///
/// # Errors
/// If a connection fails, or the server rejects data or does not acknowledge a request in time.
pub async fn send(workload: Workload, urls: &[Uri], real_time: bool) -> Result<Totals> {
    let mut queues = Vec::new();
    let mut connections = JoinSet::new();
    for url in urls.iter().cycle().take(workload.queues) {
        let (queue, requests) = mpsc::channel(QUEUED_REQUESTS_MAX);
        queues.push(queue);
        connections.spawn(drain(requests, url.clone(), workload.protocol));
    }
    // The generator ends with the workload, or when a queue closes after an error.
    let generator = tokio::task::spawn_blocking(move || {
        let begun = Instant::now();
        let first_unix_ms = workload.start_unix_ms + workload.skipped_scrapes * INTERVAL_MS;
        workload.generate(|request| {
            if real_time {
                let due = Duration::from_millis(request.time_unix_ms - first_unix_ms);
                std::thread::sleep(due.saturating_sub(begun.elapsed()));
            }
            match queues[request.queue].blocking_send(request) {
                Ok(()) => ControlFlow::Continue(()),
                Err(_) => ControlFlow::Break(()),
            }
        })
    });
    let mut totals = Totals::default();
    while let Some(result) = connections.join_next().await {
        let connection = result??;
        totals.samples += connection.samples;
        totals.requests += connection.requests;
        totals.refused_requests += connection.refused_requests;
        totals.bytes += connection.bytes;
    }
    Ok(generator.await.map(|_| totals)?)
}

async fn drain(mut requests: mpsc::Receiver<Request>, url: Uri, protocol: Protocol) -> Result<Totals> {
    let mut connector = HttpConnector::new();
    connector.set_nodelay(true);
    let client = Client::builder(TokioExecutor::new()).build(connector);
    let mut totals = Totals::default();
    let mut snappy = snap::raw::Encoder::new();
    while let Some(request) = requests.recv().await {
        let body = match protocol {
            Protocol::Otlp => super::http::gzip(&request.body),
            _ => snappy.compress_vec(&request.body).map(Bytes::from).map_err(Into::into),
        };
        let body = body.context("cannot compress a request")?;
        totals.refused_requests +=
            tokio::time::timeout(REQUEST_TIMEOUT, post(&client, &url, protocol, &body))
                .await
                .unwrap_or_else(|_| Err(format!("no acknowledgement within {REQUEST_TIMEOUT:?}").into()))
                .map_err(|error| anyhow!("cannot send to {url}: {error}"))?;
        totals.samples += request.samples;
        totals.requests += 1;
        totals.bytes += body.len() as u64;
    }
    Ok(totals)
}

/// Sends a request until it is acknowledged, and returns the number of refusals.
async fn post(
    client: &Client<HttpConnector, Full<Bytes>>,
    url: &Uri,
    protocol: Protocol,
    body: &Bytes,
) -> Result<u64, Box<dyn std::error::Error + Send + Sync>> {
    let mut refusals = 0;
    loop {
        let request = http::Request::post(url).header(CONTENT_TYPE, "application/x-protobuf");
        let request = match protocol {
            Protocol::Otlp => request.header(CONTENT_ENCODING, "gzip"),
            _ => request
                .header(CONTENT_ENCODING, "snappy")
                .header("x-prometheus-remote-write-version", "0.1.0"),
        };
        let response = client.request(request.body(Full::new(body.clone()))?).await?;
        let status = response.status();
        let response = response.into_body().collect().await?.to_bytes();
        if status.is_success() && Outcome::accepted(&response) == (Outcome::Accepted { rejected: 0 }) {
            return Ok(refusals);
        }
        if status != StatusCode::TOO_MANY_REQUESTS && status != StatusCode::SERVICE_UNAVAILABLE {
            return Err(format!("{status}: {}", String::from_utf8_lossy(&response)).into());
        }
        if refusals == 0 {
            eprintln!("retrying after {status}: {}", String::from_utf8_lossy(&response));
        }
        refusals += 1;
        tokio::time::sleep(BACKOFF).await;
    }
}
