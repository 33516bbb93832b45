//! Destinations and silences. The cluster metadata stores them as JSON, so their serialized names are a persistent format.

use std::collections::BTreeMap;

use oteld_api::notifications::{Channel, DeliveryOptions};
use oteld_query::duration::prometheus_duration_ms;
use oteld_query::promql::{Labels, MatchOp, Matcher, Matchers, parse_selector};
use oteld_query::{Limits, QueryError};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

const INTERVAL_MS_MIN: i64 = 1000;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Destination {
    /// Random. It stays the same when the destination is edited.
    pub id: u64,
    /// The time in Unix milliseconds since which it has selected the same alerts. It is owed nothing about earlier episodes,
    /// unless they still fire.
    pub since_ms: i64,
    pub channel: Channel,
    pub options: DeliveryOptions,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Silence {
    pub selector: String,
    /// Unix milliseconds.
    pub start_ms: i64,
    pub end_ms: i64,
    pub comment: String,
}

impl Silence {
    /// Parses the stored form.
    ///
    /// # Errors
    /// If it is malformed.
    pub fn decode(json: &str) -> Result<(Silence, AlertSelector), QueryError> {
        let silence: Silence = from_json(json)?;
        let selector = AlertSelector::parse(&silence.selector)?;
        Ok((silence, selector))
    }
}

fn from_json<T: DeserializeOwned>(json: &str) -> Result<T, QueryError> {
    // The parser's message could quote a secret.
    serde_json::from_str(json)
        .map_err(|error| QueryError::bad(format!("invalid JSON at column {}", error.column())))
}

/// Label matchers in the syntax of PromQL. The braces are optional, and an empty text selects all alerts.
#[derive(Debug)]
pub struct AlertSelector {
    parsed: Vec<Matcher>,
    matchers: Matchers,
}

impl AlertSelector {
    /// # Errors
    /// If `text` is not a list of label matchers.
    pub fn parse(text: &str) -> Result<Self, QueryError> {
        let text = text.trim();
        let braced = if text.starts_with('{') { text.to_owned() } else { format!("{{{text}}}") };
        // With a metric name, the other matchers may all match an empty value.
        let mut parsed = parse_selector(&format!("_{braced}"), &Limits::default()).map_err(|error| {
            QueryError::bad(format!(
                "invalid selector, expected one like {{alertname=\"DiskFull\"}}: {error}"
            ))
        })?;
        parsed.retain(|matcher| matcher.name != "__name__");
        Ok(AlertSelector { matchers: Matchers::new(&parsed)?, parsed })
    }

    /// Returns whether it has no matchers.
    pub fn is_empty(&self) -> bool {
        self.parsed.is_empty()
    }

    pub fn matches(&self, labels: &Labels) -> bool {
        self.matchers.matches_labels(labels)
    }

    /// Returns the matchers of the series of `metric` that have such labels.
    pub(crate) fn of_metric(&self, metric: &str) -> Vec<Matcher> {
        let name = Matcher { name: "__name__".to_owned(), op: MatchOp::Equal, value: metric.to_owned() };
        [name].into_iter().chain(self.parsed.iter().cloned()).collect()
    }
}

/// A destination with its parsed options.
#[derive(Debug)]
pub struct Route {
    pub destination: Destination,
    pub(super) selector: AlertSelector,
    pub(super) group_interval_ms: i64,
    pub(super) repeat_interval_ms: i64,
}

impl Route {
    /// Parses the stored form of a [`Destination`].
    ///
    /// # Errors
    /// If it is malformed.
    pub fn decode(json: &str) -> Result<Self, QueryError> {
        Route::new(from_json(json)?)
    }

    /// # Errors
    /// If an option is invalid.
    pub fn new(destination: Destination) -> Result<Self, QueryError> {
        let DeliveryOptions { selector, group_interval, repeat_interval, .. } = &destination.options;
        let route = Route {
            selector: AlertSelector::parse(selector)?,
            group_interval_ms: interval_ms("group_interval", group_interval)?,
            repeat_interval_ms: interval_ms("repeat_interval", repeat_interval)?,
            destination,
        };
        if route.repeat_interval_ms < route.group_interval_ms {
            return Err(QueryError::bad("`repeat_interval` must not be shorter than `group_interval`"));
        }
        Ok(route)
    }
}

fn interval_ms(name: &str, text: &str) -> Result<i64, QueryError> {
    prometheus_duration_ms(text).filter(|ms| *ms >= INTERVAL_MS_MIN).ok_or_else(|| {
        QueryError::bad(format!("invalid `{name}` {text:?}: expected at least 1s, such as 30m or 4h"))
    })
}

/// The destinations and silences of a tenant.
#[derive(Debug, Default)]
pub struct Policy {
    /// By name.
    pub routes: BTreeMap<String, Route>,
    /// By id.
    pub silences: BTreeMap<String, (Silence, AlertSelector)>,
}

impl Policy {
    /// Yields the ids of the silences that select `labels` at a time in Unix milliseconds.
    pub fn silenced_by<'a>(&'a self, labels: &'a Labels, time_ms: i64) -> impl Iterator<Item = &'a String> {
        self.silences.iter().filter_map(move |(id, (silence, selector))| {
            ((silence.start_ms..silence.end_ms).contains(&time_ms) && selector.matches(labels)).then_some(id)
        })
    }

    pub(super) fn is_silenced(&self, labels: &Labels, time_ms: i64) -> bool {
        self.silenced_by(labels, time_ms).next().is_some()
    }

    /// Returns whether any destination would be told about an alert at a time.
    pub(super) fn wants(&self, labels: &Labels, time_ms: i64) -> bool {
        self.routes.values().any(|route| route.selector.matches(labels)) && !self.is_silenced(labels, time_ms)
    }
}
