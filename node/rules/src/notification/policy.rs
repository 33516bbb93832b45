//! Destinations and silences. The cluster metadata stores them as JSON, so their serialized names are a persistent format.

use std::collections::BTreeMap;

use oteld_api::notifications::{Channel, DeliveryOptions};
use oteld_query::duration::prometheus_duration_ms;
use oteld_query::promql::{Labels, MatchOp, Matcher, Matchers, parse_selector};
use oteld_query::{Limits, QueryError};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::health::HEALTH_LABEL;

const INTERVAL_MS_MIN: i64 = 1000;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Destination {
    /// Random. It stays the same when the destination is edited.
    pub id: u64,
    /// It is owed nothing about the episodes that ended before this time, in Unix milliseconds.
    pub since_ms: i64,
    pub channel: Channel,
    pub options: DeliveryOptions,
}

/// A receiver with its own deliveries: an address of an email destination, or any other destination as a whole.
#[derive(Clone, Debug, PartialEq)]
pub struct Recipient {
    /// The key in a ledger. Without an address, it is the id of the destination.
    pub id: u64,
    /// An email address without its display name.
    pub address: Option<String>,
}

impl Recipient {
    fn all_of(Destination { id, channel, .. }: &Destination) -> Vec<Recipient> {
        let Channel::Email(email) = channel else { return vec![Recipient { id: *id, address: None }] };
        let mut recipients = Vec::new();
        for mailbox in email.to.iter().map(|mailbox| mailbox.trim()) {
            let named = mailbox.strip_suffix('>').and_then(|start| start.rsplit_once('<'));
            let address = named.map_or(mailbox, |(_, address)| address.trim());
            let id = xxh3_64_with_seed(address.as_bytes(), *id);
            let recipient = Recipient { id, address: Some(address.to_owned()) };
            if !recipients.contains(&recipient) {
                recipients.push(recipient);
            }
        }
        recipients
    }

    /// Prefixes the cause of a failure with the address, if there is one.
    pub fn describe(&self, cause: &str) -> String {
        self.address.as_ref().map_or_else(|| cause.to_owned(), |address| format!("{address}: {cause}"))
    }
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

    /// Returns whether it only has matchers such as `rack=""` or `rack=~".*"`, or none. It then selects every alert that lacks
    /// their labels, which is rarely intended. A negative matcher states that intent.
    pub fn is_indiscriminate(&self) -> bool {
        self.parsed.iter().all(|matcher| matches!(matcher.op, MatchOp::Equal | MatchOp::Regex))
            && self.matches(&Labels::default())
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
    pub recipients: Vec<Recipient>,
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
            recipients: Recipient::all_of(&destination),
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

    pub fn is_silenced(&self, labels: &Labels, time_ms: i64) -> bool {
        self.silenced_by(labels, time_ms).next().is_some()
    }

    /// Returns whether silences select `labels` without a gap from `start_ms` to `end_ms`, inclusive.
    pub fn is_silenced_throughout(&self, labels: &Labels, start_ms: i64, end_ms: i64) -> bool {
        let mut gaps = self.silence_ends(labels, start_ms, end_ms).chain([start_ms]);
        gaps.all(|time_ms| self.is_silenced(labels, time_ms))
    }

    /// Yields the ends of the silences of `labels` that are after `start_ms`, and not after `end_ms`.
    pub(super) fn silence_ends(
        &self,
        labels: &Labels,
        start_ms: i64,
        end_ms: i64,
    ) -> impl Iterator<Item = i64> {
        self.silences.values().filter_map(move |(silence, selector)| {
            // A silence that was ended before its start has had no effect.
            let has_ended = silence.start_ms.max(start_ms) < silence.end_ms && silence.end_ms <= end_ms;
            (has_ended && selector.matches(labels)).then_some(silence.end_ms)
        })
    }

    /// Returns the first time after `now_ms` at which a silence begins or ends; `i64::MAX` if there is none.
    pub fn next_change_ms(&self, now_ms: i64) -> i64 {
        let times = self.silences.values().flat_map(|(silence, _)| [silence.start_ms, silence.end_ms]);
        times.filter(|time_ms| *time_ms > now_ms).fold(i64::MAX, i64::min)
    }

    /// Returns whether any destination would be told about an alert at a time.
    pub(super) fn wants(&self, labels: &Labels, time_ms: i64) -> bool {
        self.has_route(labels) && !self.is_silenced(labels, time_ms)
    }

    pub(super) fn has_route(&self, labels: &Labels) -> bool {
        self.routes.values().any(|route| self.selects(route, labels))
    }

    /// A built-in alert lacks the labels of the series that a selector may ask for, so all get one that none selects.
    pub(super) fn selects(&self, route: &Route, labels: &Labels) -> bool {
        let matches = |route: &Route| route.selector.matches(labels);
        matches(route) || !labels.get(HEALTH_LABEL).is_empty() && !self.routes.values().any(matches)
    }
}
