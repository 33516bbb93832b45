//! Sends alerts to Alertmanager's API v2.
//!
//! There is no queue. Each request is built from the current state, so a retry never delivers an outdated resolution, and
//! firing alerts are resent even while evaluations fail or hang.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use oteld_env::{Backoff, Env};
use oteld_query::promql::Labels;
use oteld_rules::{Alert, Group, Rule};
use oteld_types::policy::Secret;
use reqwest::{Client, StatusCode, Url};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::catalog::GroupId;
use super::links::unless_default;
use super::metrics::Counters;
use super::states::Snapshot;
use super::{Ruler, timestamp};
use crate::config::{ConfigError, RulesConfig};
use crate::tenancy::TENANT_HEADER;
use crate::tls::{error_chain, http_client, read_secret};

const ALERTS_PER_REQUEST: usize = 256;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));
/// Bounds of the time between two scans for groups to send.
const SCAN_INTERVAL_MIN: Duration = Duration::from_millis(100);
const SCAN_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// A firing alert expires after this many resend intervals, as in Prometheus.
const VALIDITY_INTERVALS: i64 = 4;
/// Keeps equal alerts of different tenants apart. The default tenant has no such label.
pub(crate) const TENANT_LABEL: &str = "oteld_tenant";

pub(super) struct Alertmanager {
    /// The URL of the alerts endpoint, without credentials.
    pub name: String,
    url: Url,
    http: Client,
    token: Option<Secret>,
}

struct SendError {
    message: String,
    /// Whether Alertmanager rejected the content or the tenant. Other groups may still succeed.
    is_rejection: bool,
}

impl Alertmanager {
    pub(super) fn from_config(env: &Env, config: &RulesConfig) -> Result<Vec<Self>, ConfigError> {
        if config.alertmanagers.is_empty() {
            return Ok(Vec::new());
        }
        let key = "rules.alertmanager_token_file";
        let mut token = None;
        if !config.alertmanager_token_file.is_empty() {
            let text = read_secret(env, key, &config.alertmanager_token_file)?;
            let empty = || ConfigError::Invalid { key: key.into(), reason: "the file is empty".into() };
            token = Some(Secret::in_file(&String::from_utf8_lossy(&text)).next().ok_or_else(empty)?);
        }
        let http =
            http_client(env, "rules.alertmanager_ca_file", &config.alertmanager_ca_file, REQUEST_TIMEOUT)?;
        let alertmanagers = config.alertmanager_urls()?.into_iter().map(|mut url| {
            let prefix = url.path().trim_end_matches('/').trim_end_matches("/api/v2/alerts").to_owned();
            url.set_path(&format!("{prefix}/api/v2/alerts"));
            let name = url.origin().ascii_serialization() + url.path();
            Alertmanager { name, url, http: http.clone(), token: token.clone() }
        });
        Ok(alertmanagers.collect())
    }

    async fn post(&self, tenant: &str, alerts: &[Value], counters: &Counters) -> Result<(), SendError> {
        let mut request = self.http.post(self.url.clone()).header(TENANT_HEADER, tenant).json(alerts);
        if let Some(token) = &self.token {
            request = request.bearer_auth(token.expose());
        }
        let error = match request.send().await {
            Ok(response) if response.status().is_success() => {
                counters.sent_alerts.fetch_add(alerts.len() as u64, Relaxed);
                return Ok(());
            }
            Ok(mut response) => {
                let status = response.status();
                let body = response.chunk().await.ok().flatten().unwrap_or_default();
                let is_rejection = status.is_client_error() && status != StatusCode::TOO_MANY_REQUESTS;
                SendError {
                    message: format!("{status}: {:.300}", String::from_utf8_lossy(&body).trim()),
                    is_rejection,
                }
            }
            Err(error) => SendError { message: error_chain(&error.without_url()), is_rejection: false },
        };
        counters.send_failures.fetch_add(1, Relaxed);
        Err(error)
    }
}

/// The last attempt to send the alerts of a group.
struct Delivery {
    /// The [`Snapshot::sequence`] of the state; `None` if the attempt must be repeated.
    sequence: Option<u64>,
    time: Instant,
    error: Option<String>,
}

impl Ruler {
    /// Sends the alerts of the owned groups after each evaluation, and at least once per `rules.resend_interval`.
    pub(super) async fn notify(&self, alertmanager: &Alertmanager) {
        let mut states = self.states.subscribe();
        let mut deliveries = BTreeMap::<GroupId, Delivery>::new();
        let mut backoff = RETRY_BACKOFF;
        let mut was_failing = false;
        loop {
            if self.send_due(alertmanager, &mut deliveries).await {
                backoff.reset();
                sleep(SCAN_INTERVAL_MIN).await;
                _ = timeout(SCAN_INTERVAL_MAX, states.changed()).await;
            } else {
                sleep(backoff.next_delay(&self.env.random)).await;
            }
            let error = deliveries.values().find_map(|delivery| delivery.error.as_ref());
            match (error, std::mem::replace(&mut was_failing, error.is_some())) {
                (Some(error), false) => {
                    warn!(alertmanager = alertmanager.name, error, "cannot send alerts; retrying")
                }
                (None, true) => {
                    info!(alertmanager = alertmanager.name, "no alerts are waiting to be sent any longer")
                }
                _ => {}
            }
        }
    }

    /// Sends the groups that are due, the longest waiting first. Returns false as soon as Alertmanager is unavailable.
    async fn send_due(
        &self,
        alertmanager: &Alertmanager,
        deliveries: &mut BTreeMap<GroupId, Delivery>,
    ) -> bool {
        let catalog = self.catalog();
        deliveries.retain(|id, _| catalog.groups.contains_key(id) && self.owns(id));
        let mut groups = Vec::from_iter(&catalog.groups);
        groups.sort_by_cached_key(|(id, _)| deliveries.get(id).map(|delivery| delivery.time));
        for (id, group) in groups {
            let snapshot = self.states.borrow().get(id);
            let Some(snapshot) = snapshot.filter(|_| self.owns(id)) else { continue };
            let is_current = |last: &Delivery| {
                last.sequence == Some(snapshot.sequence) && last.time.elapsed() < self.config.resend_interval
            };
            if deliveries.get(id).is_some_and(is_current) {
                continue;
            }
            let error = self.send_group(alertmanager, group, &snapshot).await.err();
            let sequence = error.as_ref().is_none_or(|error| error.is_rejection).then_some(snapshot.sequence);
            deliveries.insert(
                id.clone(),
                Delivery { sequence, time: Instant::now(), error: error.map(|error| error.message) },
            );
            if sequence.is_none() {
                return false;
            }
        }
        true
    }

    async fn send_group(
        &self,
        alertmanager: &Alertmanager,
        group: &Group,
        snapshot: &Snapshot,
    ) -> Result<(), SendError> {
        let tenant = &snapshot.id.tenant;
        let mut alerts = BTreeMap::<&Labels, (&Rule, &Alert)>::new();
        for (key, rule) in group.keyed_rules() {
            let Some(state) = snapshot.state.rules.get(&key) else { continue };
            for (labels, alert) in state.notifications(snapshot.is_own) {
                // If two rules produce the same alert, the firing one wins.
                if alert.resolved_at_ms.is_none() || !alerts.contains_key(labels) {
                    alerts.insert(labels, (rule, alert));
                }
            }
        }
        let mut outcome = Ok(());
        for batch in Vec::from_iter(alerts).chunks(ALERTS_PER_REQUEST) {
            let body = Vec::from_iter(
                batch.iter().map(|(labels, (rule, alert))| self.notification(tenant, rule, labels, alert)),
            );
            match alertmanager.post(tenant, &body, &self.counters).await {
                Err(error) if error.is_rejection => outcome = Err(error),
                other => other?,
            }
        }
        outcome
    }

    fn notification(&self, tenant: &str, rule: &Rule, labels: &Labels, alert: &Alert) -> Value {
        let expiry_ms = self.now_ms() + VALIDITY_INTERVALS * self.config.resend_interval.as_millis() as i64;
        let mut notification = json!({
            "labels": self.outgoing_labels(tenant, labels),
            "annotations": legacy_names(alert.annotations.iter()),
            "startsAt": timestamp(alert.fired_at_ms.unwrap_or(alert.active_at_ms)),
            "endsAt": timestamp(alert.resolved_at_ms.unwrap_or(expiry_ms)),
        });
        if let Some(url) = self.links(tenant, "").query(rule.language, &rule.expression, &[]) {
            notification["generatorURL"] = url.into();
        }
        notification
    }

    /// Returns the labels with which an alert leaves the cluster.
    pub(super) fn outgoing_labels(&self, tenant: &str, labels: &Labels) -> BTreeMap<String, String> {
        let tenant = [(TENANT_LABEL, unless_default(tenant))];
        let mut labels = legacy_names(self.external.labels.iter().chain(labels.iter()).chain(tenant));
        labels.retain(|_, value| !value.is_empty());
        labels
    }
}

/// Replaces the characters that Alertmanager before 0.27 rejects in names. If names repeat, the last value wins.
pub(super) fn legacy_names<'a>(pairs: impl Iterator<Item = (&'a str, &'a str)>) -> BTreeMap<String, String> {
    let legacy = |name: &str| {
        let prefix = if name.starts_with(|c: char| c.is_ascii_digit()) { "_" } else { "" };
        prefix.to_owned() + &name.replace(|c: char| !c.is_ascii_alphanumeric(), "_")
    };
    pairs.map(|(name, value)| (legacy(name), value.to_owned())).collect()
}
