//! Turns a message into a notification: adds the current annotations, the clues and the links.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use oteld_query::promql::Labels;
use oteld_rules::notification::{Destination, Entry, Episode, Message, Route, Stage};
use oteld_rules::{AlertState, Rule};
use tokio::time::{Instant, timeout_at};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::clues::{ClueSearch, Topic, latest_topics};
use super::names::{Pairs, portable_names};
use super::render::{Evidence, Notification, NotifiedAlert};
use super::transport::{CONNECTIONS_MAX, DeliveryError};
use crate::alerting::ruler::links::{GraphedAlert, Links, unless_default};
use crate::alerting::ruler::{Ruler, TENANT_LABEL};

/// The caller of a test waits for its outcome, by default for 30 s.
const TEST_TIMEOUT: Duration = Duration::from_secs(25);

/// What the rules currently say about the alerts of one name.
#[derive(Default)]
struct Current {
    first_rule: Option<Arc<Rule>>,
    /// The annotations of the firing alerts, and the rule of each.
    firing: BTreeMap<Labels, (Labels, Arc<Rule>)>,
}

fn topic_of(episode: &Episode) -> Topic {
    Topic::of(&episode.labels, &episode.annotations, episode.late_since_ms)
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
        let policy = self.catalog().policy(tenant);
        let now_ms = self.now_ms();
        let alert = |Entry { key, stage, episode, .. }: &Entry| {
            let firing = current.firing.get(&episode.labels).filter(|_| episode.ended_at_ms.is_none());
            let annotations = firing.map_or(&episode.annotations, |(annotations, _)| annotations);
            let rule = firing.map(|(_, rule)| rule).or(current.first_rule.as_ref());
            let graphed = GraphedAlert {
                labels: &episode.labels,
                annotations,
                started_at_ms: key.started_at_ms,
                ended_at_ms: episode.ended_at_ms,
            };
            let fingerprint = xxh3_64_with_seed(tenant.as_bytes(), key.fingerprint);
            let clues = evidence.get(&topic_of(episode));
            NotifiedAlert {
                id: xxh3_64_with_seed(&key.started_at_ms.to_le_bytes(), fingerprint),
                fingerprint,
                stage: *stage,
                labels: self.outgoing_labels(tenant, &episode.labels),
                annotations: annotations.clone(),
                started_at_ms: key.started_at_ms,
                ended_at_ms: episode.ended_at_ms,
                source_url: rule.and_then(|rule| links.graph(rule, &graphed, now_ms)),
                is_silenced: episode.ended_at_ms.is_none() && policy.is_silenced(&episode.labels, now_ms),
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
            is_silenced: false,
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
                let rule = Arc::new(rule.clone());
                let alerts = snapshot.state.rules.get(&key).into_iter().flat_map(|state| &state.alerts);
                for (labels, alert) in alerts.filter(|(_, alert)| alert.state() == AlertState::Firing) {
                    current.firing.insert(labels.clone(), (alert.annotations.clone(), rule.clone()));
                }
                current.first_rule.get_or_insert(rule);
            }
        }
        current
    }

    /// Starts the searches for the clues of a message, and returns the time until which it would wait for them.
    pub(super) fn prepare_clues(self: &Arc<Self>, tenant: &str, message: &Message) -> Option<Instant> {
        self.searches_of(tenant, message).iter().map(|(_, search)| search.awaited_until(Duration::MAX)).max()
    }

    /// Returns the searches for the alerts that began last.
    fn searches_of(self: &Arc<Self>, tenant: &str, message: &Message) -> Vec<(Topic, Arc<ClueSearch>)> {
        let open = message.entries.iter().filter(|entry| entry.episode.ended_at_ms.is_none());
        let alerts = open.map(|of| (of.key.started_at_ms, topic_of(&of.episode)));
        let searches = latest_topics(alerts.collect()).into_iter().map(|(topic, fired_ms)| {
            let search = self.clue_search(tenant, &topic, fired_ms);
            (topic, search)
        });
        searches.collect()
    }

    async fn evidence(
        self: &Arc<Self>,
        tenant: &str,
        message: &Message,
        links: &Links,
    ) -> BTreeMap<Topic, Evidence> {
        let mut evidence = BTreeMap::new();
        for (topic, search) in self.searches_of(tenant, message) {
            evidence.insert(topic, search.timely_evidence(links).await);
        }
        evidence
    }
}
