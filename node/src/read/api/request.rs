//! Parses and validates the tenant and the parameters of a request. Every error names its parameter.

use std::fmt::Display;
use std::ops::Range;

use axum::Json;
use axum::extract::{FromRequestParts, Query};
use axum::response::{IntoResponse, Response};
use http::request::Parts;
use oteld_api::admin::ErrorBody;
use oteld_api::data::Time;
use oteld_query::QueryError;
use serde::de::DeserializeOwned;

use crate::read::leaf_client::ReadState;
use crate::read::loki::time::parse_time;
use crate::read::traces::Failure;
use crate::tenancy::{RequestContext, TenantView};

pub(crate) const MINUTE_NANOS: u64 = 60_000_000_000;
pub(crate) const HOUR_NANOS: u64 = 60 * MINUTE_NANOS;

/// An error response with an [`ErrorBody`].
pub(crate) struct ApiError(Failure);

pub(crate) type ApiResult = Result<Response, ApiError>;

impl<E: Into<Failure>> From<E> for ApiError {
    fn from(error: E) -> Self {
        ApiError(error.into())
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (self.0.status, Json(ErrorBody { error: self.0.message })).into_response()
    }
}

pub(super) fn invalid(name: &str, reason: impl Display) -> QueryError {
    QueryError::bad(format!("invalid parameter `{name}`: {reason}"))
}

/// What every handler needs.
pub(crate) struct Context {
    pub state: ReadState,
    pub tenant: TenantView,
    pub now_unix_nano: u64,
}

/// A request with the query parameters `P`.
pub(crate) struct ApiRequest<P>(pub Context, pub P);

impl<P: DeserializeOwned> FromRequestParts<ReadState> for ApiRequest<P> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &ReadState) -> Result<Self, ApiError> {
        let tenant = RequestContext::of(&parts.extensions).view()?;
        let Query(parameters) = Query::try_from_uri(&parts.uri).map_err(|rejection| {
            let text = rejection.body_text();
            QueryError::bad(format!(
                "invalid parameter {}",
                text.split_once(": ").map_or(&*text, |(_, cause)| cause)
            ))
        })?;
        Ok(ApiRequest(Context::new(state, &tenant), parameters))
    }
}

impl Context {
    pub(crate) fn new(state: &ReadState, tenant: &TenantView) -> Self {
        Context {
            state: state.clone(),
            tenant: tenant.clone(),
            now_unix_nano: state.env.clock.now_unix_nanos(),
        }
    }

    /// Parses an optional time into Unix nanoseconds.
    pub(super) fn time(&self, name: &str, time: &Option<Time>) -> Result<Option<u64>, QueryError> {
        let Some(Time(text)) = time else { return Ok(None) };
        let age = || if text == "now" { Some(0) } else { duration_nanos(name, text).ok() };
        let parsed = parse_time(text).or_else(|| Some(self.now_unix_nano.saturating_sub(age()?)));
        let reason = || {
            format!(
                "{text:?} is not `now`, an age like 15m, Unix seconds, or a time like 2026-01-31T12:00:00Z"
            )
        };
        parsed.map(Some).ok_or_else(|| invalid(name, reason()))
    }

    /// Parses `start` and `end`, which default to the hour before the end, and now.
    pub(super) fn range(&self, start: &Option<Time>, end: &Option<Time>) -> Result<Range<u64>, QueryError> {
        self.named_range(["start", "end"], [start, end], HOUR_NANOS, None)
    }

    /// Parses a range whose start defaults to `length_nanos` before its end, and whose end to `default_end` or else now.
    pub(crate) fn named_range(
        &self,
        names: [&str; 2],
        [start, end]: [&Option<Time>; 2],
        length_nanos: u64,
        default_end: Option<u64>,
    ) -> Result<Range<u64>, QueryError> {
        let end = self.time(names[1], end)?.or(default_end).unwrap_or(self.now_unix_nano);
        ordered(names, self.time(names[0], start)?.unwrap_or(end.saturating_sub(length_nanos))..end)
    }

    pub(crate) fn limit(&self, limit: Option<usize>, default: usize) -> Result<usize, QueryError> {
        let max = self.state.limits.entries_max;
        match limit {
            None => Ok(default.min(max)),
            Some(limit) if (1..=max).contains(&limit) => Ok(limit),
            Some(limit) => {
                Err(invalid("limit", format!("{limit} is not between 1 and {max} (`query.entries_max`)")))
            }
        }
    }
}

/// Fails if the range is empty. `names` are the parameters of its start and end.
pub(super) fn ordered([start, end]: [&str; 2], range: Range<u64>) -> Result<Range<u64>, QueryError> {
    if range.is_empty() { Err(invalid(start, format!("it must be before `{end}`"))) } else { Ok(range) }
}

pub(crate) fn duration_nanos(name: &str, text: &str) -> Result<u64, QueryError> {
    let nanos =
        humantime::parse_duration(text).ok().and_then(|duration| i64::try_from(duration.as_nanos()).ok());
    nanos
        .map(i64::unsigned_abs)
        .ok_or_else(|| invalid(name, format!("{text:?} is not a duration like 250ms or 1h30m")))
}
