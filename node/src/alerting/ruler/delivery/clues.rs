//! Searches for the clues of alerts in the background, and shares them between all receivers.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use oteld_api::analysis::{Clues, Symptom};
use oteld_columnar::model::Tenant;
use oteld_env::Priority;
use oteld_query::analysis::diagnosis::Subject;
use oteld_query::promql::Labels;
use oteld_rules::{Language, late_since_ms};
use parking_lot::Mutex;
use tokio::sync::SetOnce;
use tokio::time::{Instant, timeout_at};

use super::render::{Evidence, Linked};
use crate::alerting::ruler::Ruler;
use crate::alerting::ruler::links::{Links, encode_range};
use crate::alerting::ruler::scheduler::{Queue, Work};
use crate::read::api::clues::{convert_symptom, find_clues};
use crate::tenancy::TenantView;

/// A search ends after this time, with the clues that it has. It outlasts the wait of an alert, for its later messages.
const CLUES_TIMEOUT: Duration = Duration::from_secs(10);
/// An alert waits at most this long for its clues, so that it reaches its receiver within 5 s of its evaluation.
pub(in crate::alerting::ruler) const CLUES_DELAY_MAX: Duration = Duration::from_secs(3);
/// Clues are shared by the receivers and attempts of this period.
const CLUES_VALIDITY: Duration = Duration::from_secs(60);
/// The alerts of one name get clues for this many services or operations.
const CLUE_SUBJECTS_MAX: usize = 3;
/// The clues are about the last 15 minutes, but about no more than 5 minutes before the alert fired.
const WINDOW_MS_MAX: i64 = 15 * 60_000;
const LEAD_MS: i64 = 5 * 60_000;

/// What the clues of an alert must explain.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::alerting::ruler) struct Topic {
    subject: Subject,
    /// If the alert was found late, the time at which its condition held. It is rounded down, so that alerts share a search.
    late_ms: Option<i64>,
}

impl Topic {
    pub(in crate::alerting::ruler) fn of(labels: &Labels, annotations: &Labels) -> Self {
        let late_ms = late_since_ms(annotations).map(|time_ms| time_ms - time_ms.rem_euclid(LEAD_MS));
        Topic { subject: subject_of(labels, annotations), late_ms }
    }

    /// Returns the time to examine.
    fn window_ms(&self, fired_at_ms: i64, now_ms: i64) -> Range<i64> {
        let end_ms = self.late_ms.map_or(now_ms, |late_ms| now_ms.min(late_ms - LEAD_MS + WINDOW_MS_MAX));
        (self.late_ms.unwrap_or(fired_at_ms).min(end_ms) - LEAD_MS).max(end_ms - WINDOW_MS_MAX)..end_ms
    }
}

/// The recent searches by tenant and topic.
#[derive(Default)]
pub(in crate::alerting::ruler) struct ClueCache(Mutex<BTreeMap<(String, Topic), Arc<ClueSearch>>>);

pub(in crate::alerting::ruler) struct ClueSearch {
    started: Instant,
    /// The revision of the tombstones at that time. Clues quote rows.
    deletions: u64,
    subject: Subject,
    found: SetOnce<FoundClues>,
}

#[derive(Clone)]
struct FoundClues {
    clues: Clues,
    /// The examined time, in the form of the console's parameter `range`.
    range: String,
}

fn subject_of(labels: &Labels, annotations: &Labels) -> Subject {
    let label = |name| Some(labels.get(name).to_owned()).filter(|value| !value.is_empty());
    let Some(service) = label("service_name").or_else(|| label("service")) else {
        return Subject::default();
    };
    let symptom = Symptom::named(annotations.get(Symptom::ANNOTATION)).map(convert_symptom);
    Subject { service: Some(service), operation: label("span_name"), symptom }
}

/// Selects the topics that get clues, given the start and the topic of each alert. Returns their latest starts.
pub(in crate::alerting::ruler) fn latest_topics(mut alerts: Vec<(i64, Topic)>) -> BTreeMap<Topic, i64> {
    alerts.sort();
    let mut topics = BTreeMap::new();
    while topics.len() < CLUE_SUBJECTS_MAX
        && let Some((fired_at_ms, topic)) = alerts.pop()
    {
        topics.entry(topic).or_insert(fired_at_ms);
    }
    topics
}

impl ClueSearch {
    /// Waits until the search has ended, or has run for `limit`.
    pub(in crate::alerting::ruler) async fn wait(&self, limit: Duration) {
        _ = timeout_at(self.started + limit, self.found.wait()).await;
    }

    pub(in crate::alerting::ruler) fn has_ended(&self) -> bool {
        self.found.initialized()
    }

    /// Returns whether the clues could quote rows that have been deleted since.
    pub(in crate::alerting::ruler) fn is_outdated(&self, ruler: &Ruler) -> bool {
        self.deletions != ruler.deletions_revision()
    }

    /// Waits for the clues. If they take too long, returns a link to the service instead.
    pub(super) async fn timely_evidence(&self, links: &Links) -> Evidence {
        self.wait(CLUES_DELAY_MAX).await;
        let Some(service) = self.subject.service.as_deref().filter(|_| !self.has_ended()) else {
            return self.evidence(links);
        };
        let url = links.page("services", &[("service", service)]);
        let text = "the search has not ended in time".to_owned();
        vec![Linked { key: "clues_warning", title: "Clues are missing", text, url }]
    }

    /// Returns nothing while the search runs.
    pub(in crate::alerting::ruler) fn evidence(&self, links: &Links) -> Evidence {
        let found = self.found.get().cloned();
        found.map(|found| linked(found, self.subject.service.as_deref(), links)).unwrap_or_default()
    }
}

impl Ruler {
    /// Returns a recent search for the clues of `topic`, or starts one.
    pub(in crate::alerting::ruler) fn clue_search(
        self: &Arc<Self>,
        tenant: &str,
        topic: &Topic,
        fired_at_ms: i64,
    ) -> Arc<ClueSearch> {
        let deletions = self.deletions_revision();
        let mut searches = self.clues.0.lock();
        searches
            .retain(|_, search| search.started.elapsed() < CLUES_VALIDITY && search.deletions == deletions);
        let start = || {
            let subject = topic.subject.clone();
            let window_ms = topic.window_ms(fired_at_ms, self.now_ms());
            let search =
                Arc::new(ClueSearch { started: Instant::now(), deletions, subject, found: SetOnce::new() });
            self.env.tasks.spawn(self.clone().run_search(tenant.to_owned(), search.clone(), window_ms));
            search
        };
        searches.entry((tenant.to_owned(), topic.clone())).or_insert_with(start).clone()
    }

    fn deletions_revision(&self) -> u64 {
        self.local.view.state().tombstones.version.revision
    }

    async fn run_search(self: Arc<Self>, tenant: String, search: Arc<ClueSearch>, window_ms: Range<i64>) {
        _ = search.found.set(self.search_clues(&tenant, &search, window_ms).await);
    }

    async fn search_clues(&self, tenant: &str, search: &ClueSearch, window_ms: Range<i64>) -> FoundClues {
        let window = window_ms.start.max(0) as u64 * 1_000_000..window_ms.end.max(0) as u64 * 1_000_000;
        let deadline = search.started + CLUES_TIMEOUT;
        let failed = |cause: String| Clues { warnings: vec![cause], ..Clues::default() };
        let queue = Queue { tenant: tenant.to_owned(), work: Work::Clues };
        let clues = match timeout_at(deadline, self.scheduler.acquire(&queue)).await {
            Ok(_permit) => {
                let time_left = deadline.saturating_duration_since(Instant::now());
                let tenant = TenantView::whole(Tenant::new(tenant));
                let query =
                    Box::pin(find_clues(&self.data.read, &tenant, &search.subject, window, time_left));
                Priority::Query.scope(query).await.unwrap_or_else(|error| failed(error.message))
            }
            Err(_) => failed("the front is busy with the clues of other alerts".to_owned()),
        };
        FoundClues { clues, range: encode_range(window_ms.start, window_ms.end) }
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
        let url = links.page("services", &[("service", asked_service.unwrap_or("")), range]);
        clues.push(Linked { key: "clues_warning", title: "Clues may be missing", text, url });
    }
    clues
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn hanging_searches_together_leave_two_of_five_seconds() {
        let started = Instant::now();
        let subject = Subject { service: Some("shop".to_owned()), ..Subject::default() };
        let search = || ClueSearch { started, deletions: 0, subject: subject.clone(), found: SetOnce::new() };
        for search in [search(), search(), search()] {
            assert_eq!(search.timely_evidence(&Links::default()).await[0].key, "clues_warning");
        }
        assert_eq!(started.elapsed().as_secs(), 3);
    }

    #[test]
    fn clues_of_a_late_alert_are_about_its_episode() {
        let minutes = |late: &str| {
            let topic = Topic::of(&Labels::default(), &Labels::from_iter([("oteld_late", late)]));
            let window_ms = topic.window_ms(60 * 60_000, 61 * 60_000);
            [window_ms.start, window_ms.end].map(|time_ms| time_ms / 60_000)
        };
        let late = ["", "held at 1970-01-01T00:22:00Z, by", "held from 1970-01-01T00:58:00Z to"];
        assert_eq!(late.map(minutes), [[55, 61], [15, 30], [50, 61]]);
    }

    #[test]
    fn an_anomaly_is_a_cause_only_for_an_alert_of_a_service() {
        for (service, expected) in [(Some("shop"), "cause"), (None, "anomaly")] {
            let clues = Clues { cause: Some("shop: 100 failed spans".to_owned()), ..Clues::default() };
            let evidence = linked(FoundClues { clues, range: String::new() }, service, &Links::default());
            assert_eq!(Vec::from_iter(evidence.iter().map(|clue| clue.key)), [expected]);
        }
    }
}
