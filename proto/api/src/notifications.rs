//! Destinations, silences and the history of alerts (`docs/notifications.md`). Times are RFC 3339, and durations are written
//! as in rule files, such as `30m`.
//!
//! | method and path | scope | body | response body |
//! |---|---|---|---|
//! | `GET /api/v1/destinations` | `read` | | [`Destinations`], without targets and error texts |
//! | `GET /api/v1/admin/destinations/{tenant}` | `admin` | | [`Destinations`] |
//! | `PUT /api/v1/admin/destinations/{tenant}/{name}` | `admin` | [`SaveDestination`] | |
//! | `DELETE /api/v1/admin/destinations/{tenant}/{name}` | `admin` | | |
//! | `POST /api/v1/admin/destinations/{tenant}/{name}/test` | `admin` | | [`ChangeResponse`](crate::admin::ChangeResponse); 502 if it fails |
//! | `GET /api/v1/silences` | `read` | | [`Silences`] |
//! | `POST /api/v1/silences` | `edit` | [`CreateSilence`] | [`Silence`] |
//! | `DELETE /api/v1/silences/{id}` | `edit` | | |
//! | `GET /api/v1/alert-history` | `read` | | [`AlertHistory`] |

use std::collections::BTreeMap;

use oteld_types::policy::Secret;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::data::Time;

pub const DESTINATIONS_PATH: &str = "/api/v1/destinations";
/// The start of the paths that only administrators may use. Their request bodies have secrets.
pub const ADMIN_DESTINATIONS_PREFIX: &str = "/api/v1/admin/destinations/";
pub const ADMIN_DESTINATIONS_PATH: &str = "/api/v1/admin/destinations/{tenant}";
pub const DESTINATION_PATH: &str = "/api/v1/admin/destinations/{tenant}/{name}";
pub const TEST_DESTINATION_PATH: &str = "/api/v1/admin/destinations/{tenant}/{name}/test";
pub const SILENCES_PATH: &str = "/api/v1/silences";
pub const SILENCE_PATH: &str = "/api/v1/silences/{id}";
pub const ALERT_HISTORY_PATH: &str = "/api/v1/alert-history";

/// How a destination is reached. No response contains it, except the settings of a backup.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "type", rename_all = "lowercase", deny_unknown_fields)]
pub enum Channel {
    /// Posts the [payload of Alertmanager](https://prometheus.io/docs/alerting/latest/configuration/#webhook_config). The URL
    /// can have a user and a password.
    Webhook {
        url: Secret,
        bearer_token: Option<Secret>,
        /// A JSON document to post instead, whose strings are templates, such as `{"content": "{{ .title }}"}`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        body_template: Option<Secret>,
    },
    /// Posts to an incoming webhook of Slack, Mattermost or another server that accepts Slack's messages.
    Slack {
        url: Secret,
    },
    /// Posts an Adaptive Card to a Workflows webhook of Microsoft Teams.
    Teams {
        url: Secret,
    },
    /// Triggers and resolves alerts through PagerDuty's Events API v2.
    PagerDuty {
        /// The integration key of a service.
        routing_key: Secret,
        /// The default is `https://events.pagerduty.com/v2/enqueue`.
        url: Option<Secret>,
    },
    Email(Email),
}

impl Channel {
    /// Returns whether version 0.2.0 lacks this kind of channel.
    pub fn is_recent(&self) -> bool {
        match self {
            Channel::Webhook { body_template, .. } => body_template.is_some(),
            Channel::Slack { .. } | Channel::Email(_) => false,
            Channel::Teams { .. } | Channel::PagerDuty { .. } => true,
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Email {
    /// Addresses such as `team@example.org` or `Team <team@example.org>`.
    pub to: Vec<String>,
    pub from: String,
    /// The name or IP address of the SMTP server.
    pub host: String,
    /// The default is 587 for `starttls`, 465 for `tls`, and 25 for `none`.
    pub port: Option<u16>,
    #[serde(default)]
    pub security: SmtpSecurity,
    pub username: Option<String>,
    pub password: Option<Secret>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum SmtpSecurity {
    /// Upgrades the connection to TLS, and fails if the server cannot.
    #[default]
    StartTls,
    /// Uses TLS from the first byte.
    Tls,
    /// Sends plain text. A password is allowed only for a server on the same machine.
    None,
}

/// Which alerts a destination receives, and how often.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct DeliveryOptions {
    /// A selector of alerts, such as `{severity="critical"}`. An empty text selects all.
    pub selector: String,
    /// Whether the end of an alert is announced too.
    pub send_resolved: bool,
    /// The shortest time between two messages about the alerts of one name.
    pub group_interval: String,
    /// The time after which alerts that still fire are announced again.
    pub repeat_interval: String,
    /// The URL of the query port, for links. It applies if the configuration has no `rules.external_url`.
    pub external_url: String,
}

impl Default for DeliveryOptions {
    fn default() -> Self {
        DeliveryOptions {
            selector: String::new(),
            send_resolved: true,
            group_interval: "1m".to_owned(),
            repeat_interval: "4h".to_owned(),
            external_url: String::new(),
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SaveDestination {
    /// If it is absent, an existing destination keeps its channel.
    pub channel: Option<Channel>,
    #[serde(default)]
    pub options: DeliveryOptions,
    /// Whether an existing destination of the same name may be replaced.
    #[serde(default)]
    pub replace: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Destinations {
    pub destinations: Vec<DestinationStatus>,
    /// Reasons why alerts may not be announced; usually empty.
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct DestinationStatus {
    pub name: String,
    /// `webhook`, `slack`, `teams`, `pagerduty` or `email`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The scheme, host and port of the URL, or the recipients and the server of an email. Only administrators get it.
    pub target: Option<String>,
    pub options: DeliveryOptions,
    /// The time of the latest message that it accepted, which can be a test.
    pub last_delivery_at: Option<String>,
    /// Why the latest attempt failed, for each address of an email; absent if it succeeded. Only administrators get the cause.
    pub error: Option<String>,
    /// The number of alerts whose start or end it has yet to receive.
    pub undelivered: usize,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateSilence {
    /// A selector of alerts, such as `{alertname="DiskFull", host=~"db-.*"}`. It is refused if all of its matchers are `=` or
    /// `=~`, and match a missing label.
    pub selector: String,
    /// The default is now.
    pub starts_at: Option<String>,
    pub duration: String,
    #[serde(default)]
    pub comment: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Silences {
    /// The latest end first. A silence is listed for at least a day after its end, unless a new one needs its space.
    pub silences: Vec<Silence>,
}

/// Keeps the alerts that it selects from all destinations, and from Alertmanager unless it already has them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Silence {
    pub id: String,
    pub selector: String,
    pub starts_at: String,
    pub ends_at: String,
    pub comment: String,
    /// `pending`, `active` or `expired`.
    pub state: String,
    /// The number of pending and firing alerts that the selector matches now.
    pub matching_alerts: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HistoryParameters {
    /// A selector of alerts, such as `{service_name="checkout"}`. The default selects all.
    pub selector: Option<String>,
    /// The start of the time range. The default is a day before the end.
    pub start: Option<Time>,
    /// The end of the time range. The default is now.
    pub end: Option<Time>,
    /// The maximum number of episodes. The default is 100.
    pub limit: Option<usize>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AlertHistory {
    /// The number of episodes in the time range, regardless of the limit.
    pub total: usize,
    /// The latest start first.
    pub episodes: Vec<AlertEpisode>,
}

/// A period in which an alert fired without interruption.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AlertEpisode {
    /// Includes `alertname`.
    pub labels: BTreeMap<String, String>,
    /// The time since which its condition held, which can precede the time range.
    pub active_at: String,
    /// The first and the last evaluation within the time range at which it fired.
    pub first_firing_at: String,
    pub last_firing_at: String,
    /// Whether it still fires now.
    pub is_firing: bool,
    /// Whether it may still fire, because its rule awaits its first evaluation, as after a restart.
    #[serde(default)]
    pub is_waiting: bool,
    /// Whether a silence selects it now if it still fires, and otherwise at its end. Expired silences are kept for a day.
    #[serde(default)]
    pub is_silenced: bool,
}
