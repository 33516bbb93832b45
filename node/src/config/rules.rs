//! The configuration of rule evaluation and of the connection to Alertmanager. See `docs/rules.md`.

use std::time::Duration;

use reqwest::Url;
use serde::{Deserialize, Serialize};

use super::{ConfigError, units};

/// Any front may evaluate any group, so all fronts need the same values.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RulesConfig {
    /// The base URLs of all instances of Alertmanager. Each receives every alert.
    pub alertmanagers: Vec<String>,
    pub alertmanager_token_file: String,
    pub alertmanager_ca_file: String,
    /// Certificate authorities for the destinations of tenants, in addition to the system's.
    pub destination_ca_file: String,
    /// Whether a destination may have a link-local address, such as that of a cloud's metadata service.
    pub allow_link_local: bool,
    /// The URL at which users reach the query port, for links in alerts.
    pub external_url: String,
    /// `name=value` pairs to add to the alerts that are sent.
    pub external_labels: Vec<String>,
    /// The default of a group's `interval`.
    #[serde(with = "units::duration")]
    pub interval: Duration,
    /// The default of a group's `query_offset`.
    #[serde(with = "units::duration")]
    pub query_offset: Duration,
    /// The time after which Alertmanager gets an unchanged alert again.
    #[serde(with = "units::duration")]
    pub resend_interval: Duration,
    /// Maximum number of concurrent rule queries. A tenant that has none running may exceed it by one.
    pub concurrency_max: usize,
    /// Limit on the memory of the alerts of all tenants.
    #[serde(with = "units::size")]
    pub alert_bytes_max: u64,
}

impl Default for RulesConfig {
    fn default() -> Self {
        RulesConfig {
            alertmanagers: Vec::new(),
            alertmanager_token_file: String::new(),
            alertmanager_ca_file: String::new(),
            destination_ca_file: String::new(),
            allow_link_local: false,
            external_url: String::new(),
            external_labels: Vec::new(),
            interval: Duration::from_mins(1),
            query_offset: Duration::ZERO,
            resend_interval: Duration::from_mins(1),
            concurrency_max: 8,
            alert_bytes_max: 256 << 20,
        }
    }
}

impl RulesConfig {
    /// Parses `alertmanagers`. The URLs may contain credentials.
    pub fn alertmanager_urls(&self) -> Result<Vec<Url>, ConfigError> {
        self.alertmanagers.iter().map(|url| http_url("rules.alertmanagers", url)).collect()
    }

    pub(super) fn check(&self) -> Result<(), ConfigError> {
        let invalid = |key: &str, reason: String| Err(ConfigError::Invalid { key: key.into(), reason });
        self.alertmanager_urls()?;
        // Alertmanager discards a whole request if one link is invalid.
        if !self.external_url.is_empty() {
            http_url("rules.external_url", &self.external_url)?;
        }
        if let Some(label) =
            self.external_labels.iter().find(|label| label.find('=').is_none_or(|at| at == 0))
        {
            return invalid("rules.external_labels", format!("`{label}` is not of the form name=value"));
        }
        // An alert expires after four resend intervals, and must outlast a failover.
        for (key, value, seconds_min) in [
            ("rules.interval", self.interval, 1),
            ("rules.query_offset", self.query_offset, 0),
            ("rules.resend_interval", self.resend_interval, 10),
        ] {
            if !(seconds_min..=86_400).contains(&value.as_secs()) {
                return invalid(key, format!("must be between {seconds_min}s and 24h"));
            }
        }
        Ok(())
    }
}

fn http_url(key: &str, text: &str) -> Result<Url, ConfigError> {
    // The text could contain a password.
    let reason = "expected a URL that starts with http:// or https://".to_owned();
    let url = Url::parse(text).ok().filter(|url| ["http", "https"].contains(&url.scheme()));
    url.ok_or(ConfigError::Invalid { key: key.into(), reason })
}
