//! Turns a message into a notification: adds the current annotations, the clues and the links.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use oteld_api::analysis::{Clues, Symptom};
use oteld_columnar::model::Tenant;
use oteld_env::Priority;
use oteld_query::analysis::diagnosis::Subject;
use oteld_query::promql::Labels;
use oteld_rules::notification::{Destination, Entry, Episode, Message, Stage};
use oteld_rules::{AlertState, Language, SLO_LABEL};
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::{Instant, timeout};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::render::{Evidence, Linked, Notification, NotifiedAlert};
use super::transport::DeliveryError;
use crate::alerting::ruler::links::Links;
use crate::alerting::ruler::scheduler::Queue;
use crate::alerting::ruler::{Ruler, timestamp};
use crate::read::api::clues::{convert_symptom, find_clues};
use crate::tenancy::TenantView;

/// A notification is late by at most this much because of its clues.
const CLUES_TIMEOUT: Duration = Duration::from_secs(10);
/// Clues are shared by the destinations and attempts of this period.
const CLUES_VALIDITY: Duration = Duration::from_secs(60);
/// A message has clues for this many services or operations.
const CLUE_SUBJECTS_MAX: usize = 3;
/// The clues are about the last 15 minutes, but about no more than 5 minutes before the alert fired.
const WINDOW_MS_MAX: i64 = 15 * 60_000;
const LEAD_MS: i64 = 5 * 60_000;

/// The recent clues by tenant and subject.
#[derive(Default)]
pub(in crate::alerting::ruler) struct ClueCache(Mutex<BTreeMap<(String, Subject), Arc<CachedClues>>>);

struct CachedClues {
    created: Instant,
    /// The revision of the tombstones at that time. Clues quote rows.
    deletions: u64,
    found: OnceCell<FoundClues>,
}

#[derive(Clone)]
struct FoundClues {
    clues: Clues,
    /// The examined time, in the form of the console's parameter `range`.
    range: String,
}

impl ClueCache {
    fn entry(&self, tenant: &str, subject: &Subject, deletions: u64) -> Arc<CachedClues> {
        let mut entries = self.0.lock();
        entries.retain(|_, entry| entry.created.elapsed() < CLUES_VALIDITY && entry.deletions == deletions);
        let new = || Arc::new(CachedClues { created: Instant::now(), deletions, found: OnceCell::new() });
        entries.entry((tenant.to_owned(), subject.clone())).or_insert_with(new).clone()
    }
}

/// What the rules currently say about the alerts of one name.
#[derive(Default)]
struct Current {
    query: Option<(Language, String)>,
    /// The annotations of the firing alerts, and the query of the rule of each.
    firing: BTreeMap<Labels, (Labels, (Language, String))>,
}

/// Returns what the clues of an alert must explain.
fn subject_of(Episode { labels, annotations, .. }: &Episode) -> Subject {
    let label = |name| Some(labels.get(name).to_owned()).filter(|value| !value.is_empty());
    let Some(service) = label("service_name").or_else(|| label("service")) else {
        return Subject::default();
    };
    let symptom = Symptom::named(annotations.get(Symptom::ANNOTATION)).map(convert_symptom);
    Subject { service: Some(service), operation: label("span_name"), symptom }
}

impl Ruler {
    pub(super) async fn compose(
        &self,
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
            NotifiedAlert {
                id: xxh3_64_with_seed(&key.started_at_ms.to_le_bytes(), fingerprint),
                fingerprint,
                stage: *stage,
                labels: self.outgoing_labels(tenant, &episode.labels),
                annotations: firing.map_or(&episode.annotations, |(annotations, _)| annotations).clone(),
                started_at_ms: key.started_at_ms,
                ended_at_ms: episode.ended_at_ms,
                source_url,
                evidence: evidence.get(&subject_of(episode)).filter(|_| firing.is_some()).cloned(),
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

    /// Sends a message about a fictitious alert, and does not retry it.
    ///
    /// # Errors
    /// If the destination does not accept it.
    pub(crate) async fn send_test(
        &self,
        tenant: &str,
        name: &str,
        destination: &Destination,
    ) -> Result<(), DeliveryError> {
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
            evidence: None,
        };
        let notification = Notification {
            id,
            tenant: tenant.to_owned(),
            destination: name.to_owned(),
            name: NAME.to_owned(),
            alerts: vec![alert],
            external_url: links.base().to_owned(),
            alerts_url: links.page("alerts", &[]),
            silence_url: None,
        };
        self.transport.send(&destination.channel, &notification).await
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
    async fn evidence(&self, tenant: &str, message: &Message, links: &Links) -> BTreeMap<Subject, Evidence> {
        let mut subjects = BTreeMap::new();
        for entry in message.entries.iter().rev().filter(|entry| entry.episode.ended_at_ms.is_none()) {
            if subjects.len() < CLUE_SUBJECTS_MAX {
                subjects.entry(subject_of(&entry.episode)).or_insert(entry.key.started_at_ms);
            }
        }
        let mut searches = Vec::new();
        for (subject, fired_at_ms) in &subjects {
            searches.push(self.cached_clues(tenant, subject, *fired_at_ms));
        }
        let found = join_all(searches).await;
        let mut evidence = BTreeMap::new();
        for (subject, found) in subjects.into_keys().zip(found) {
            let clues = linked(found, subject.service.as_deref(), links);
            evidence.insert(subject, clues);
        }
        evidence
    }

    async fn cached_clues(&self, tenant: &str, subject: &Subject, fired_at_ms: i64) -> FoundClues {
        let entry = self.clues.entry(tenant, subject, self.local.view.state().tombstones.version.revision);
        entry.found.get_or_init(|| self.search_clues(tenant, subject, fired_at_ms)).await.clone()
    }

    async fn search_clues(&self, tenant: &str, subject: &Subject, fired_at_ms: i64) -> FoundClues {
        let now_ms = self.now_ms();
        let start_ms = (fired_at_ms.min(now_ms) - LEAD_MS).max(now_ms - WINDOW_MS_MAX);
        let window = start_ms.max(0) as u64 * 1_000_000..now_ms.max(0) as u64 * 1_000_000;
        let started = Instant::now();
        let failed = |cause: String| Clues { warnings: vec![cause], ..Clues::default() };
        let queue = Queue { tenant: tenant.to_owned(), is_console: false };
        let clues = match timeout(CLUES_TIMEOUT, self.scheduler.acquire(&queue)).await {
            Ok(_permit) => {
                let time_left = CLUES_TIMEOUT.saturating_sub(started.elapsed());
                let tenant = TenantView::whole(Tenant::new(tenant));
                let search = Box::pin(find_clues(&self.data.read, &tenant, subject, window, time_left));
                Priority::Query.scope(search).await.unwrap_or_else(|error| failed(error.message))
            }
            Err(_) => failed("the front is busy with the queries of rules".to_owned()),
        };
        FoundClues { clues, range: format!("{}/{}", timestamp(start_ms), timestamp(now_ms)) }
    }
}

/// Adds a link to each clue.
fn linked(FoundClues { clues, range }: FoundClues, asked_service: Option<&str>, links: &Links) -> Evidence {
    let Clues { service, cause, traits, spans_query, trace, log, warnings } = clues;
    let range = ("range", range.as_str());
    let mut clues = Vec::new();
    if let Some(text) = cause {
        // Nothing ties an anomaly to an alert that names no service.
        let (key, title) = match asked_service {
            Some(_) => ("cause", "Likely cause"),
            None => ("anomaly", "Anomaly at the same time"),
        };
        let service = asked_service.or(service.as_deref()).unwrap_or("");
        clues.push(Linked { key, title, text, url: links.page("services", &[("service", service), range]) });
    }
    if !traits.is_empty() {
        let url = spans_query.and_then(|query| links.query(Language::TraceQl, &query, &[range]));
        clues.push(Linked { key: "traits", title: "Affected spans", text: traits.join("; "), url });
    }
    if let Some(trace) = trace {
        let title = if trace.is_failed { "Failed trace" } else { "Slow trace" };
        let url = links.page(&format!("traces/{}", trace.trace_id), &[]);
        clues.push(Linked { key: "trace", title, text: trace.trace_id, url });
    }
    if let Some(log) = log {
        let url = links.query(Language::LogQl, &log.query, &[range]);
        clues.push(Linked { key: "log", title: "Log line", text: log.line, url });
    }
    if let Some(text) = warnings.into_iter().next().filter(|_| asked_service.is_some()) {
        clues.push(Linked { key: "clues_warning", title: "Clues may be missing", text, url: None });
    }
    clues
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_anomaly_is_a_cause_only_for_an_alert_of_a_service() {
        for (service, expected) in [(Some("shop"), "cause"), (None, "anomaly")] {
            let clues = Clues { cause: Some("shop: 100 failed spans".to_owned()), ..Clues::default() };
            let evidence = linked(FoundClues { clues, range: String::new() }, service, &Links::default());
            assert_eq!(Vec::from_iter(evidence.iter().map(|clue| clue.key)), [expected]);
        }
    }
}
