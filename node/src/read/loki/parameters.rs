//! Parses Loki request parameters from the URL and the form body.

use std::ops::Range;

use axum::extract::{FromRequest, Request};
use oteld_query::QueryError;
use oteld_query::logql::{Direction, Matcher, QueryTime, parse_selector};

use super::error::LokiError;
use super::time::{parse_step, parse_time};
use crate::parameters::{Dialect, ParameterList};
use crate::read::leaf_client::ReadState;
use crate::read::profile::record_form;
use crate::tenancy::{RequestContext, TenantView};

/// Header with which clients request structured metadata and parsed labels separately from stream labels.
const ENCODING_FLAGS_HEADER: &str = "x-loki-response-encoding-flags";

const HOUR_NANOS: u64 = 3600 * 1_000_000_000;

/// Default lookback of queries that set neither `start` nor `since`.
pub(super) const QUERY_SINCE_NANOS: u64 = HOUR_NANOS;

/// Default lookback of label and series requests that set neither `start` nor `since`.
pub(super) const LABELS_SINCE_NANOS: u64 = 6 * HOUR_NANOS;

/// Parameters and relevant headers of a Loki API request, with the state of the front.
pub(super) struct Parameters {
    pub(super) state: ReadState,
    pub(super) tenant: TenantView,
    /// True when the client sent `categorize-labels`.
    pub(super) categorized: bool,
    now_unix_nano: u64,
    list: ParameterList,
}

impl FromRequest<ReadState> for Parameters {
    type Rejection = LokiError;

    async fn from_request(request: Request, state: &ReadState) -> Result<Self, LokiError> {
        let tenant = RequestContext::of(request.extensions())
            .view()
            .map_err(|error| LokiError::bad(error.to_string()))?;
        let flags = request.headers().get(ENCODING_FLAGS_HEADER).and_then(|flags| flags.to_str().ok());
        let categorized =
            flags.is_some_and(|flags| flags.split(',').any(|flag| flag.trim() == "categorize-labels"));
        let list = ParameterList::of_request(request, Dialect::Loki).await;
        let list = list.map_err(|error| LokiError::status(error.status(), error.body_text()))?;
        record_form(&list);
        Ok(Parameters {
            state: state.clone(),
            tenant,
            categorized,
            now_unix_nano: state.env.clock.now_unix_nanos(),
            list,
        })
    }
}

impl Parameters {
    /// Returns the first non-empty value of parameter `name`.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.list.get(name)
    }

    /// Returns the request's time range in Unix nanoseconds. `end` defaults to now, `start` to `since` before
    /// the end, and `since` to `since_nanos`.
    pub(super) fn times(&self, since_nanos: u64) -> Result<Range<u64>, LokiError> {
        let end = self.time("end")?.unwrap_or(self.now_unix_nano);
        let since = self.duration("since")?.unwrap_or(since_nanos);
        let start = match self.time("start")? {
            Some(start) => start,
            None => end.min(self.now_unix_nano).saturating_sub(since),
        };
        if end < start {
            return Err(LokiError::bad("end timestamp must not be before or equal to start time"));
        }
        Ok(start..end)
    }

    /// Returns the time range and the step of a range query.
    pub(super) fn range(&self) -> Result<QueryTime, LokiError> {
        let times = self.times(QUERY_SINCE_NANOS)?;
        let step_nanos = self.step_nanos(&times)?;
        Ok(QueryTime::Range { start_unix_nano: times.start, end_unix_nano: times.end, step_nanos })
    }

    /// Returns the `time` parameter in Unix nanoseconds; defaults to now.
    pub(super) fn instant(&self) -> Result<u64, LokiError> {
        Ok(self.time("time")?.unwrap_or(self.now_unix_nano))
    }

    /// Parses parameter `name` as a duration in nanoseconds.
    pub(super) fn duration(&self, name: &str) -> Result<Option<u64>, LokiError> {
        let Some(text) = self.get(name) else { return Ok(None) };
        parse_step(text).map(Some).ok_or_else(|| cannot_parse(name, text))
    }

    fn time(&self, name: &str) -> Result<Option<u64>, LokiError> {
        let Some(text) = self.get(name) else { return Ok(None) };
        parse_time(text).map(Some).ok_or_else(|| cannot_parse(name, text))
    }

    /// Returns the `step` parameter. Defaults to 1/250 of the range in whole seconds, at least one second.
    pub(super) fn step_nanos(&self, times: &Range<u64>) -> Result<u64, LokiError> {
        match self.get("step") {
            Some(text) => parse_step(text).ok_or_else(|| cannot_parse("step", text)),
            None => Ok(((times.end - times.start) / 250 / 1_000_000_000).max(1) * 1_000_000_000),
        }
    }

    /// Returns the `limit` parameter; defaults to 100.
    pub(super) fn limit(&self) -> Result<usize, LokiError> {
        self.limit_or(100)
    }

    /// Returns the `limit` parameter, or `default` if it is absent.
    pub(super) fn limit_or(&self, default: usize) -> Result<usize, LokiError> {
        Ok(self.count("limit")?.unwrap_or(default))
    }

    /// Parses parameter `name` as a positive integer.
    pub(super) fn count(&self, name: &str) -> Result<Option<usize>, LokiError> {
        match self.get(name).map(str::parse) {
            None => Ok(None),
            Some(Ok(0) | Err(_)) => Err(LokiError::bad(format!("{name} must be a positive value"))),
            Some(Ok(count)) => Ok(Some(count)),
        }
    }

    /// Returns the `direction` parameter; defaults to backward.
    pub(super) fn direction(&self) -> Result<Direction, LokiError> {
        match self.get("direction").map(str::to_ascii_lowercase).as_deref() {
            None | Some("backward") => Ok(Direction::Backward),
            Some("forward") => Ok(Direction::Forward),
            Some(other) => Err(LokiError::bad(format!("invalid direction '{other}'"))),
        }
    }

    /// Returns the required `query` parameter.
    pub(super) fn query(&self) -> Result<String, LokiError> {
        self.get("query").map(str::to_owned).ok_or_else(|| LokiError::bad("the parameter `query` is missing"))
    }

    /// Parses the `query` parameter as a stream selector; `None` if it is absent.
    pub(super) async fn selector(&self) -> Result<Option<Vec<Matcher>>, LokiError> {
        let texts = self.get("query").map(str::to_owned).into_iter().collect();
        Ok(self.parse_selectors(texts).await?.pop())
    }

    /// Parses all `match[]` and `match` parameters as stream selectors.
    pub(super) async fn selectors(&self) -> Result<Vec<Vec<Matcher>>, LokiError> {
        let texts = self.list.all("match[]").chain(self.list.all("match")).map(str::to_owned).collect();
        self.parse_selectors(texts).await
    }

    /// Parses selectors on the blocking pool, because compiling their regexes can take milliseconds.
    async fn parse_selectors(&self, texts: Vec<String>) -> Result<Vec<Vec<Matcher>>, LokiError> {
        let length_max = self.state.limits.query_length_max;
        if texts.iter().map(String::len).sum::<usize>() > length_max {
            return Err(LokiError::bad(format!(
                "the selectors are longer than the limit of {length_max} bytes"
            )));
        }
        let parse =
            move || texts.iter().map(|text| parse_selector(text, length_max)).collect::<Result<_, _>>();
        Ok(self.state.env.tasks.blocking(parse).await?)
    }

    /// Fails if the unsupported parameter `name` is set, because ignoring it would give a wrong result.
    pub(super) fn reject_unsupported(&self, name: &str) -> Result<(), LokiError> {
        match self.get(name) {
            None | Some("0" | "0s") => Ok(()),
            Some(_) => Err(QueryError::not_supported(format!("the parameter `{name}`")).into()),
        }
    }
}

fn cannot_parse(name: &str, text: &str) -> LokiError {
    LokiError::bad(format!("could not parse '{name}': {text:?}"))
}
