//! Turns a message into a notification: adds the current annotations, the clues and the links.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use oteld_query::analysis::diagnosis::Subject;
use oteld_query::promql::Labels;
use oteld_rules::notification::{Destination, Entry, Message, Route, Stage};
use oteld_rules::{AlertState, Language, SLO_LABEL};
use tokio::time::{Instant, timeout_at};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::clues::{CLUES_DELAY_MAX, latest_subjects, subject_of};
use super::names::{Pairs, portable_names};
use super::render::{Evidence, Notification, NotifiedAlert};
use super::transport::{CONNECTIONS_MAX, DeliveryError};
use crate::alerting::ruler::links::{Links, unless_default};
use crate::alerting::ruler::{Ruler, TENANT_LABEL};

/// The caller of a test waits for its outcome, by default for 30 s.
const TEST_TIMEOUT: Duration = Duration::from_secs(25);

/// What the rules currently say about the alerts of one name.
#[derive(Default)]
struct Current {
    query: Option<(Language, String)>,
    /// The annotations of the firing alerts, and the query of the rule of each.
    firing: BTreeMap<Labels, (Labels, (Language, String))>,
}

impl Ruler {
    pub(super) async fn compose(
        self: &Arc<Self>,
        tenant: &str,
        name: &str,
        destination: &Destination,
        message: &Message,
    ) -> Notification {
        let links = self.links(tenant, &destination.options.external_url);
        let evidence = self.evidence(tenant, message, &links).await;
        let current = self.current(tenant, &message.name);
        let alert = |Entry { key, stage, episode, .. }: &Entry| {
            let firing = current.firing.get(&episode.labels).filter(|_| episode.ended_at_ms.is_none());
            let query = firing.map(|(_, query)| query).or(current.query.as_ref());
            let slo = episode.labels.get(SLO_LABEL);
            let source_url = if slo == message.name {
                links.page("slos", &[("name", slo)])
            } else {
                query.and_then(|(language, text)| links.query(*language, text, &[]))
            };
            let fingerprint = xxh3_64_with_seed(tenant.as_bytes(), key.fingerprint);
            let clues = evidence.get(&subject_of(&episode.labels, &episode.annotations));
            NotifiedAlert {
                id: xxh3_64_with_seed(&key.started_at_ms.to_le_bytes(), fingerprint),
                fingerprint,
                stage: *stage,
                labels: self.outgoing_labels(tenant, &episode.labels),
                annotations: firing.map_or(&episode.annotations, |(annotations, _)| annotations).clone(),
                started_at_ms: key.started_at_ms,
                ended_at_ms: episode.ended_at_ms,
                source_url,
                is_erased: episode.is_erased,
                evidence: clues.filter(|_| firing.is_some()).cloned().unwrap_or_default(),
            }
        };
        let selector = format!("{{alertname={}}}", serde_json::Value::from(&*message.name));
        Notification {
            id: message.id,
            tenant: tenant.to_owned(),
            destination: name.to_owned(),
            name: message.name.clone(),
            alerts: message.entries.iter().map(alert).collect(),
            external_url: links.base().to_owned(),
            alerts_url: links.page("alerts", &[("alertname", &message.name)]),
            silence_url: links.page("alerts", &[("silence", &selector)]),
        }
    }

    /// Sends a message about a fictitious alert to each recipient, and records the outcomes. It is not retried.
    ///
    /// # Errors
    /// If a recipient does not accept it.
    pub(crate) async fn send_test(
        &self,
        tenant: &str,
        name: &str,
        route: &Route,
    ) -> Result<(), DeliveryError> {
        let notification = &self.test_notification(tenant, name, &route.destination);
        let deadline = Instant::now() + TEST_TIMEOUT;
        let attempts = Vec::from_iter(route.recipients.iter().map(|recipient| async move {
            let attempt = self.transport.send(&route.destination.channel, recipient, notification);
            let outcome =
                timeout_at(deadline, attempt).await.unwrap_or(Err(DeliveryError::Timeout(TEST_TIMEOUT)));
            let cause = outcome.err().map(|error| error.to_string());
            self.change_ledger(tenant, |ledger| match &cause {
                None => ledger.record_success(recipient, self.now_ms()),
                Some(cause) => ledger.record_failure(recipient, cause, self.now_ms()),
            });
            cause.map(|cause| recipient.describe(&cause))
        }));
        let outcomes: Vec<_> = stream::iter(attempts).buffered(CONNECTIONS_MAX).collect().await;
        let causes = Vec::from_iter(outcomes.into_iter().flatten());
        if causes.is_empty() { Ok(()) } else { Err(DeliveryError::failed(causes.join("; "))) }
    }

    fn test_notification(&self, tenant: &str, name: &str, destination: &Destination) -> Notification {
        const NAME: &str = "TestNotification";
        let links = self.links(tenant, &destination.options.external_url);
        let id = self.random_id();
        let alert = NotifiedAlert {
            id,
            fingerprint: xxh3_64_with_seed(tenant.as_bytes(), 0),
            stage: Stage::Firing,
            labels: self.outgoing_labels(tenant, &Labels::from_iter([("alertname", NAME)])),
            annotations: Labels::from_iter([(
                "summary",
                format!("This is a test of the destination {name}."),
            )]),
            started_at_ms: self.now_ms(),
            ended_at_ms: None,
            source_url: None,
            is_erased: false,
            evidence: Evidence::new(),
        };
        Notification {
            id,
            tenant: tenant.to_owned(),
            destination: name.to_owned(),
            name: NAME.to_owned(),
            alerts: vec![alert],
            external_url: links.base().to_owned(),
            alerts_url: links.page("alerts", &[]),
            silence_url: None,
        }
    }

    /// Returns the labels with which an alert leaves the cluster.
    pub(in crate::alerting::ruler) fn outgoing_labels(&self, tenant: &str, labels: &Labels) -> Pairs {
        let mut outgoing = portable_names(&self.external.labels);
        outgoing.extend(portable_names(labels));
        outgoing.insert(TENANT_LABEL.to_owned(), unless_default(tenant).to_owned());
        outgoing.retain(|_, value| !value.is_empty());
        outgoing
    }

    fn current(&self, tenant: &str, name: &str) -> Current {
        let mut current = Current::default();
        let catalog = self.catalog();
        for (id, group) in catalog.of_tenant(tenant) {
            let snapshot = self.states.borrow().get(id).unwrap_or_default();
            for (key, rule) in group.keyed_rules().filter(|(_, rule)| rule.name == name) {
                let query = (rule.language, rule.expression.clone());
                let alerts = snapshot.state.rules.get(&key).into_iter().flat_map(|state| &state.alerts);
                for (labels, alert) in alerts.filter(|(_, alert)| alert.state() == AlertState::Firing) {
                    current.firing.insert(labels.clone(), (alert.annotations.clone(), query.clone()));
                }
                current.query.get_or_insert(query);
            }
        }
        current
    }

    /// Returns the evidence for the alerts that began last.
    async fn evidence(
        self: &Arc<Self>,
        tenant: &str,
        message: &Message,
        links: &Links,
    ) -> BTreeMap<Subject, Evidence> {
        let open = message.entries.iter().filter(|entry| entry.episode.ended_at_ms.is_none());
        let alerts =
            open.map(|of| (of.key.started_at_ms, subject_of(&of.episode.labels, &of.episode.annotations)));
        let subjects = latest_subjects(alerts.collect());
        let searches = Vec::from_iter(
            subjects.iter().map(|(subject, fired_ms)| self.clue_search(tenant, subject, *fired_ms)),
        );
        let mut evidence = BTreeMap::new();
        for (subject, search) in subjects.into_keys().zip(searches) {
            search.wait(CLUES_DELAY_MAX).await;
            evidence.insert(subject, search.evidence(links));
        }
        evidence
    }
}
