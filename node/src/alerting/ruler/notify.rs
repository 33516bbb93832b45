//! Sends alerts to Alertmanager's API v2.
//!
//! There is no queue. Each request is built from the current state, so a retry never delivers an outdated resolution, and
//! firing alerts are resent even while evaluations fail or hang.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use oteld_env::{Backoff, Env};
use oteld_types::policy::Secret;
use reqwest::{Client, StatusCode, Url};
use serde::Serialize;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::announcements::{Announcement, Announcements};
use super::catalog::{Catalog, GroupId};
use super::delivery::{ClueSearch, annotations_with, ascii_names, retry_after};
use super::links::GraphedAlert;
use super::resends::{Resends, Version};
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
    retry_after: Duration,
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

    async fn send(&self, ruler: &Ruler, tenant: &str, alerts: &[Posted]) -> Result<(), SendError> {
        let mut outcome = self.post(ruler, tenant, alerts).await;
        // Alertmanager rejects names in other scripts before version 0.27, and in its classic mode.
        if outcome.as_ref().is_err_and(|error| error.is_rejection) {
            let in_ascii = Vec::from_iter(alerts.iter().map(Posted::in_ascii));
            if in_ascii != alerts {
                outcome = self.post(ruler, tenant, &in_ascii).await;
            }
        }
        match outcome {
            Ok(()) => ruler.counters.sent_alerts.fetch_add(alerts.len() as u64, Relaxed),
            Err(_) => ruler.counters.send_failures.fetch_add(1, Relaxed),
        };
        outcome
    }

    async fn post(&self, ruler: &Ruler, tenant: &str, alerts: &[Posted]) -> Result<(), SendError> {
        let mut request = self.http.post(self.url.clone()).header(TENANT_HEADER, tenant).json(alerts);
        if let Some(token) = &self.token {
            request = request.bearer_auth(token.expose());
        }
        let mut response = request.send().await.map_err(|error| SendError {
            message: error_chain(&error.without_url()),
            is_rejection: false,
            retry_after: Duration::ZERO,
        })?;
        let status = response.status();
        if status.is_success() {
            return Ok(());
        }
        let retry_after = retry_after(response.headers(), ruler.now_ms());
        let body = response.chunk().await.ok().flatten().unwrap_or_default();
        Err(SendError {
            message: format!("{status}: {:.300}", String::from_utf8_lossy(&body).trim()),
            is_rejection: status.is_client_error() && status != StatusCode::TOO_MANY_REQUESTS,
            retry_after,
        })
    }
}

/// An alert in a request.
#[derive(Clone, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
struct Posted {
    labels: BTreeMap<String, String>,
    annotations: BTreeMap<String, String>,
    starts_at: String,
    ends_at: String,
    #[serde(rename = "generatorURL", skip_serializing_if = "Option::is_none")]
    generator_url: Option<String>,
}

impl Posted {
    fn in_ascii(&self) -> Self {
        Posted {
            labels: ascii_names(&self.labels),
            annotations: ascii_names(&self.annotations),
            ..self.clone()
        }
    }
}

/// The attempts to send the alerts of a group.
#[derive(Default)]
struct Delivery {
    announcements: Announcements,
    resends: Resends,
    /// The sequence of the last attempt's state; `None` if there is a later one, or the attempt must be repeated.
    sequence: Option<u64>,
    time: Option<Instant>,
    /// The searches that were running during that attempt, with the revisions of their clues.
    awaited: Vec<(Arc<ClueSearch>, u32)>,
    error: Option<String>,
}

impl Delivery {
    fn is_current(&self, now: Instant, resend_interval: Duration) -> bool {
        self.sequence.is_some()
            && self.time.is_some_and(|time| now < time + resend_interval)
            && self.awaited.iter().all(|(search, revision)| search.revision() == *revision)
    }
}

impl Ruler {
    /// Sends the due alerts of the owned groups after each evaluation, and at least once per `rules.resend_interval`.
    pub(super) async fn notify(self: &Arc<Self>, alertmanager: &Alertmanager) {
        let mut states = self.states.subscribe();
        let mut catalogs = self.catalog.subscribe();
        let mut assignments = self.ownership.changes();
        let mut deliveries = BTreeMap::<GroupId, Delivery>::new();
        let mut sequence = 0;
        let mut backoff = RETRY_BACKOFF;
        let mut was_failing = false;
        loop {
            // Only a change of the groups or of their owners concerns more than the latest states.
            let is_reassigned = assignments.borrow_and_update().has_changed();
            let is_redefined = catalogs.borrow_and_update().has_changed();
            let catalog = self.catalog();
            let is_owned = |id: &GroupId| catalog.groups.contains_key(id) && self.owns(id);
            if is_reassigned || is_redefined {
                deliveries.retain(|id, _| is_owned(id));
                sequence = 0;
            }
            let changes = self.states.borrow().changes_after(sequence);
            for snapshot in changes {
                sequence = snapshot.sequence;
                if is_owned(&snapshot.id) {
                    let delivery = deliveries.entry(snapshot.id.clone()).or_default();
                    delivery.sequence.take_if(|sent| *sent != sequence);
                }
            }

            if let Err(retry_after) = self.send_due(alertmanager, &catalog, &mut deliveries).await {
                // After a longer pause, the alerts could expire.
                let retry_after = retry_after.min(self.config.resend_interval);
                sleep(backoff.next_delay(&self.env.random).max(retry_after)).await;
            } else {
                backoff.reset();
                sleep(SCAN_INTERVAL_MIN).await;
                if deliveries.values().all(|delivery| delivery.sequence.is_some()) {
                    _ = timeout(SCAN_INTERVAL_MAX, states.changed()).await;
                }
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

    /// Sends the groups that are due, the longest waiting first. As soon as Alertmanager is unavailable, fails with its
    /// `Retry-After`.
    async fn send_due(
        self: &Arc<Self>,
        alertmanager: &Alertmanager,
        catalog: &Catalog,
        deliveries: &mut BTreeMap<GroupId, Delivery>,
    ) -> Result<(), Duration> {
        let now = Instant::now();
        let due = deliveries.iter().filter(|(_, of)| !of.is_current(now, self.config.resend_interval));
        for (_, id) in BTreeSet::from_iter(due.map(|(id, delivery)| (delivery.time, id.clone()))) {
            let snapshot = self.states.borrow().get(&id).filter(|_| self.owns(&id));
            let (Some(group), Some(snapshot)) = (catalog.groups.get(&id), snapshot) else {
                deliveries.remove(&id);
                continue;
            };
            let delivery = deliveries.entry(id.clone()).or_default();
            delivery.sequence = None;
            // An alert that begins and ends during the wait would never be sent as firing.
            let delay = Duration::from_millis(self.interval_ms(group) as u64 / 4);
            if delivery.announcements.await_clues(delay) {
                continue;
            }
            let announcements = delivery.announcements.update(self, group, &snapshot);
            if delivery.announcements.await_clues(delay) {
                continue;
            }
            delivery.awaited = delivery.announcements.running_searches();
            let error = self.send_changes(alertmanager, &id.tenant, &announcements, delivery).await.err();
            let pause = error.as_ref().filter(|error| !error.is_rejection).map(|error| error.retry_after);
            delivery.sequence = pause.is_none().then_some(snapshot.sequence);
            delivery.time = Some(Instant::now());
            delivery.error = error.map(|error| error.message);
            pause.map_or(Ok(()), Err)?;
        }
        Ok(())
    }

    /// Sends those alerts of a group that have changed, or are due for a resend.
    async fn send_changes(
        &self,
        alertmanager: &Alertmanager,
        tenant: &str,
        announcements: &[Announcement<'_>],
        delivery: &mut Delivery,
    ) -> Result<(), SendError> {
        let current = BTreeSet::from_iter(announcements.iter().map(|announcement| announcement.labels));
        delivery.resends.retain(|labels| current.contains(labels));
        let mut alerts = Vec::new();
        let mut versions = Vec::new();
        for announcement in announcements {
            let search = delivery.announcements.search(announcement);
            let version = Version {
                fired_at_ms: announcement.alert.fired_at_ms,
                resolved_at_ms: announcement.alert.resolved_at_ms,
                clues_revision: search.map_or(0, ClueSearch::revision),
            };
            if delivery.resends.is_due(announcement.labels, version, self.config.resend_interval) {
                alerts.push(self.posted(tenant, announcement, search));
                versions.push((announcement.labels, version));
            }
        }
        let outcome = self.send_group(alertmanager, tenant, &alerts).await;
        for (labels, version) in versions {
            delivery.resends.record(labels, version, outcome.is_ok());
        }
        outcome
    }

    async fn send_group(
        &self,
        alertmanager: &Alertmanager,
        tenant: &str,
        alerts: &[Posted],
    ) -> Result<(), SendError> {
        let mut outcome = Ok(());
        for batch in alerts.chunks(ALERTS_PER_REQUEST) {
            match alertmanager.send(self, tenant, batch).await {
                Err(error) if error.is_rejection => outcome = Err(error),
                other => other?,
            }
        }
        outcome
    }

    fn posted(&self, tenant: &str, announcement: &Announcement<'_>, search: Option<&ClueSearch>) -> Posted {
        let Announcement { rule, labels, alert } = announcement;
        let expiry_ms = self.now_ms() + VALIDITY_INTERVALS * self.config.resend_interval.as_millis() as i64;
        let links = self.links(tenant, "");
        let evidence = search.map(|search| search.evidence(&links)).unwrap_or_default();
        let graphed = GraphedAlert {
            labels,
            annotations: &alert.annotations,
            started_at_ms: alert.fired_at_ms.unwrap_or(alert.active_at_ms),
            ended_at_ms: alert.resolved_at_ms,
        };
        Posted {
            labels: self.outgoing_labels(tenant, labels),
            annotations: annotations_with(&alert.annotations, &evidence),
            starts_at: timestamp(graphed.started_at_ms),
            ends_at: timestamp(alert.resolved_at_ms.unwrap_or(expiry_ms)),
            generator_url: links.graph(rule, &graphed, self.now_ms()),
        }
    }
}
