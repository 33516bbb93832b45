//! One call of a tool: its caller, its time range, its requests to the query APIs and its result.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use axum::Router;
use axum::body::{Body, to_bytes};
use http::header::{ACCEPT, ACCEPT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, WARNING};
use http::request::Parts;
use http::{HeaderMap, Request, StatusCode};
use oteld_api::data::{PARTIAL_RESPONSE_PARAMETER, Time};
use oteld_api::profile::EXPLAIN_HEADER;
use oteld_api::search::is_search;
use oteld_query::Limits;
use oteld_query::search::{self, SearchSignal};
use reqwest::Url;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;
use tower::ServiceExt;

use super::report::{Report, shorten, time};
use crate::read::api::{Context, timestamp};
use crate::read::explain::error_message;
use crate::read::leaf_client::ReadState;
use crate::tenancy::RequestContext;

/// A larger response is not summarized.
const RESPONSE_BYTES_MAX: usize = 32 << 20;
/// A result shows this much of the query for a search.
const SHOWN_QUERY_BYTES_MAX: usize = 1000;
pub(super) const SECOND_NANOS: u64 = 1_000_000_000;

/// The APIs that return partial results only on request. oteld's own API always does, and rejects unknown parameters.
const OPT_IN_PREFIXES: [&str; 3] = ["/prometheus/", "/loki/", "/tempo/"];

/// What the calls of a front share.
#[derive(Clone)]
pub(super) struct Backend {
    pub state: ReadState,
    pub queries: Router,
    pub parsers: Arc<Semaphore>,
}

/// A failed call, or a failed request to a query API. Its message is for the model.
pub(super) struct ApiFailure {
    /// Whether the query or another parameter is invalid.
    pub is_invalid: bool,
    pub message: String,
}

impl From<String> for ApiFailure {
    fn from(message: String) -> Self {
        ApiFailure { is_invalid: false, message }
    }
}

/// The parameters of a request. Those without a value are omitted.
pub(super) type Parameters<'a> = &'a [(&'a str, Option<&'a str>)];

pub(super) struct Call {
    backend: Backend,
    caller: RequestContext,
    /// The caller's headers, which can ask for restrictions that the query APIs must apply or reject.
    headers: HeaderMap,
    context: Context,
    /// The arguments `start` and `end`.
    pub bounds: [Option<Time>; 2],
    /// The time range in Unix nanoseconds, once [`Call::resolve_range`] has set it.
    pub range: Range<u64>,
    pub warnings: BTreeSet<String>,
    pub report: Report,
}

impl Call {
    pub(super) fn new(backend: Backend, head: &Parts) -> Result<Self, ApiFailure> {
        let caller = RequestContext::of(&head.extensions).clone();
        let tenant = caller.view().map_err(|error| error.to_string())?;
        let mut headers = head.headers.clone();
        for name in [
            ACCEPT.as_str(),
            ACCEPT_ENCODING.as_str(),
            CONTENT_LENGTH.as_str(),
            CONTENT_TYPE.as_str(),
            EXPLAIN_HEADER,
        ] {
            headers.remove(name);
        }
        let state = backend.state.clone();
        let context = Context { now_unix_nano: state.env.clock.now_unix_nanos(), state, tenant };
        let (bounds, range, warnings, report) = Default::default();
        Ok(Call { backend, caller, headers, context, bounds, range, warnings, report })
    }

    /// Returns whether a selector restricts the caller, so that the endpoints about the whole tenant would refuse it.
    pub(super) fn is_restricted(&self) -> bool {
        self.context.tenant.unrestricted().is_err()
    }

    pub(super) fn limits(&self) -> &Arc<Limits> {
        &self.backend.state.limits
    }

    /// Runs work that can take milliseconds on the blocking pool.
    pub(super) async fn blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        self.backend.state.env.tasks.blocking(work).await
    }

    /// Returns the query for a search, and states it in the result. A query is returned unchanged.
    pub(super) async fn translate_search(
        &mut self,
        signal: SearchSignal,
        text: String,
    ) -> Result<String, ApiFailure> {
        if !is_search(&text) {
            return Ok(text);
        }
        let limits = self.limits().clone();
        let extensions = self.backend.state.leaf_client.search_extensions();
        let translate = move || search::translate(signal, &text, "", extensions, &limits);
        let translation = self.blocking(translate).await;
        let query =
            translation.map_err(|error| ApiFailure { is_invalid: true, message: error.message })?.query;
        self.report.line(format!("query: {}", shorten(&query, SHOWN_QUERY_BYTES_MAX)));
        Ok(query)
    }

    /// Sets the time range from the arguments, and states it in the result. By default, it has `length_nanos` and ends now.
    pub(super) fn resolve_range(&mut self, length_nanos: u64) -> Result<(), ApiFailure> {
        let [start, end] = &self.bounds;
        let range = self.context.named_range(["start", "end"], [start, end], length_nanos, None);
        self.range = range.map_err(|error| ApiFailure { is_invalid: true, message: error.message })?;
        let [start, end, now] = [self.range.start, self.range.end, self.context.now_unix_nano]
            .map(|nanos| time(&timestamp(nanos)));
        let end = if end == now { format!("{end} (now)") } else { format!("{end}; now is {now}") };
        self.report.line(format!("range: {start} to {end}"));
        Ok(())
    }

    /// Sends a request for the time range to a query API.
    pub(super) async fn get<T: DeserializeOwned + Send + 'static>(
        &mut self,
        path: &str,
        parameters: Parameters<'_>,
    ) -> Result<T, ApiFailure> {
        let Range { start, end } = self.range;
        let [start, end] = match path {
            // Tempo's searches take whole seconds, and include the last.
            _ if path.starts_with("/tempo/") && !path.contains("/metrics/") => {
                let first = (start / SECOND_NANOS).max(1);
                [first, (end / SECOND_NANOS).max(first + 1)].map(|seconds| seconds.to_string())
            }
            _ => [start, end].map(timestamp),
        };
        self.get_without_range(path, &[parameters, &[("start", Some(&start)), ("end", Some(&end))]].concat())
            .await
    }

    /// Sends a request to a query API as the caller, and collects the warnings of the response.
    pub(super) async fn get_without_range<T: DeserializeOwned + Send + 'static>(
        &mut self,
        path: &str,
        parameters: Parameters<'_>,
    ) -> Result<T, ApiFailure> {
        let mut url = Url::parse("http://localhost").expect("the URL is valid");
        url.query_pairs_mut()
            .extend_pairs(parameters.iter().filter_map(|(name, value)| Some((name, (*value)?))));
        if OPT_IN_PREFIXES.iter().any(|prefix| path.starts_with(prefix)) {
            url.query_pairs_mut().append_pair(PARTIAL_RESPONSE_PARAMETER, "true");
        }
        let request = Request::get(format!("{path}?{}", url.query().unwrap_or_default())).body(Body::empty());
        let mut request = request.map_err(|error| format!("cannot send the arguments: {error}"))?;
        request.headers_mut().clone_from(&self.headers);
        request.extensions_mut().insert(self.caller.clone());
        let Ok(response) = self.backend.queries.clone().oneshot(request).await;

        // The body stays charged to its query until it is read.
        let permit =
            self.backend.parsers.clone().acquire_owned().await.expect("the semaphore is never closed");
        let (head, body) = response.into_parts();
        let body = to_bytes(body, RESPONSE_BYTES_MAX).await.map_err(|_| {
            format!("the result exceeds {} MiB: narrow the query or its time range", RESPONSE_BYTES_MAX >> 20)
        })?;
        if !head.status.is_success() {
            let is_invalid = [StatusCode::BAD_REQUEST, StatusCode::NOT_IMPLEMENTED].contains(&head.status);
            return Err(ApiFailure { is_invalid, message: error_message(&body) });
        }
        let parse = move || {
            let _permit = permit;
            Ok::<_, serde_json::Error>((
                serde_json::from_slice::<Warnings>(&body)?,
                serde_json::from_slice(&body)?,
            ))
        };
        let (Warnings { warnings, infos }, value) = self
            .blocking(parse)
            .await
            .map_err(|error| format!("cannot read the response of {path}: {error}"))?;
        // Tempo's responses have no field for them: `199 oteld "text"`.
        let in_header = head.headers.get(WARNING).and_then(|value| value.to_str().ok()?.split('"').nth(1));
        self.warnings.extend(warnings.into_iter().chain(infos).chain(in_header.map(str::to_owned)));
        Ok(value)
    }

    pub(super) fn finish(self) -> String {
        self.report.finish(&self.warnings)
    }
}

#[derive(Deserialize)]
struct Warnings {
    #[serde(default)]
    warnings: Vec<String>,
    #[serde(default)]
    infos: Vec<String>,
}

/// Escapes a name for use as one segment of a path.
pub(super) fn segment(name: &str) -> String {
    name.bytes()
        .map(
            |byte| {
                if byte.is_ascii_alphanumeric() { char::from(byte).into() } else { format!("%{byte:02X}") }
            },
        )
        .collect()
}

/// A response of Prometheus or Loki.
#[derive(Deserialize)]
pub(super) struct Data<T> {
    #[serde(default = "Option::default")]
    pub data: Option<T>,
}
