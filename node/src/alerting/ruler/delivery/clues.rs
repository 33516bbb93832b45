//! Searches for the clues of alerts in the background, and shares them between all receivers.
//!
//! A search first explains the errors of the alert's own service, which is cheap. The cause in any other service needs a
//! [`Survey`] of the whole tenant, which the alerts of a storm share.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use oteld_api::analysis::{Clues, Symptom};
use oteld_columnar::model::Tenant;
use oteld_env::Priority;
use oteld_query::analysis::diagnosis::Subject;
use oteld_query::promql::Labels;
use oteld_query::{QueryError, QueryErrorKind};
use oteld_rules::Language;
use parking_lot::Mutex;
use tokio::sync::{SetOnce, watch};
use tokio::time::{Instant, sleep, timeout_at};

use super::render::{Evidence, Linked};
use crate::alerting::ruler::Ruler;
use crate::alerting::ruler::links::{Links, encode_range};
use crate::alerting::ruler::scheduler::{Queue, Work};
use crate::quota::FairQueue;
use crate::read::api::Context;
use crate::read::api::clues::{Search, Survey, convert_symptom};
use crate::tenancy::TenantView;

/// A search ends after this time, with the clues that it has. It outlasts the wait of an alert, for its later messages.
const CLUES_TIMEOUT: Duration = Duration::from_secs(10);
/// Leaves a search the time to follow the lead of its survey.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(8);
/// A survey serves new alerts for this many times as long as it took, which bounds the share of the CPU for all.
const SURVEY_REUSE_FACTOR: u32 = 10;
/// An alert waits at most this long for its clues, so that it reaches its receiver within 5 s of its evaluation.
const CLUES_DELAY_MAX: Duration = Duration::from_secs(3);
/// The same if it has a cause already, and only awaits better clues.
const BETTER_CLUES_DELAY_MAX: Duration = Duration::from_secs(2);
const BUSY: &str = "the front is busy with the clues of other alerts";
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
    pub(in crate::alerting::ruler) fn of(
        labels: &Labels,
        annotations: &Labels,
        late_since_ms: Option<i64>,
    ) -> Self {
        let late_ms = late_since_ms.map(|time_ms| time_ms - time_ms.rem_euclid(LEAD_MS));
        Topic { subject: subject_of(labels, annotations), late_ms }
    }

    /// Returns the time to examine.
    fn window_ms(&self, fired_at_ms: i64, now_ms: i64) -> Range<i64> {
        let end_ms = self.late_ms.map_or(now_ms, |late_ms| now_ms.min(late_ms - LEAD_MS + WINDOW_MS_MAX));
        (self.late_ms.unwrap_or(fired_at_ms).min(end_ms) - LEAD_MS).max(end_ms - WINDOW_MS_MAX)..end_ms
    }
}

pub(in crate::alerting::ruler) struct ClueCache {
    /// The recent searches by tenant and topic.
    searches: Mutex<BTreeMap<(String, Topic), Arc<ClueSearch>>>,
    /// Each is owned by its task.
    surveys: Mutex<Vec<Weak<SharedSurvey>>>,
    /// A tenant runs one survey at a time, without the permits that the cheap queries need.
    survey_permits: FairQueue<String>,
}

impl ClueCache {
    pub(in crate::alerting::ruler) fn new(concurrency_max: usize) -> Self {
        let survey_permits = FairQueue::new(concurrency_max.div_ceil(2));
        ClueCache { searches: Mutex::default(), surveys: Mutex::default(), survey_permits }
    }
}

/// The rows that a search or a survey reads.
#[derive(Clone)]
struct Scope {
    tenant: String,
    window_ms: Range<i64>,
    /// The revision of the tombstones at its start. Clues quote rows.
    deletions: u64,
}

impl Scope {
    fn is_close_to(&self, other: &Scope) -> bool {
        let is_close =
            |own_ms: i64, other_ms: i64| own_ms.abs_diff(other_ms) <= CLUES_VALIDITY.as_millis() as u64;
        (&self.tenant, self.deletions) == (&other.tenant, other.deletions)
            && is_close(self.window_ms.start, other.window_ms.start)
            && is_close(self.window_ms.end, other.window_ms.end)
    }

    fn window_unix_nano(&self) -> Range<u64> {
        self.window_ms.start.max(0) as u64 * 1_000_000..self.window_ms.end.max(0) as u64 * 1_000_000
    }
}

type SurveyOutcome = Arc<SetOnce<Result<Survey, QueryError>>>;

struct SharedSurvey {
    scope: Scope,
    outcome: SurveyOutcome,
}

pub(in crate::alerting::ruler) struct ClueSearch {
    started: Instant,
    scope: Scope,
    subject: Subject,
    progress: watch::Sender<Progress>,
}

#[derive(Default)]
struct Progress {
    clues: Clues,
    /// Counts the changes of `clues`.
    revision: u32,
    has_ended: bool,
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
    fn new(scope: Scope, subject: Subject) -> Self {
        ClueSearch { started: Instant::now(), scope, subject, progress: watch::Sender::default() }
    }

    fn publish(&self, clues: Clues, has_ended: bool) {
        self.progress.send_modify(|progress| {
            let revision = progress.revision + u32::from(progress.clues != clues);
            *progress = Progress { clues, revision, has_ended };
        });
    }

    /// Returns the time until which an alert waits for more clues, if it can wait for `limit`.
    pub(in crate::alerting::ruler) fn awaited_until(&self, limit: Duration) -> Instant {
        let progress = self.progress.borrow();
        let delay = match progress.clues.cause {
            _ if progress.has_ended => Duration::ZERO,
            Some(_) => BETTER_CLUES_DELAY_MAX,
            None => CLUES_DELAY_MAX,
        };
        self.started + delay.min(limit)
    }

    /// Returns a number that changes with the clues.
    pub(in crate::alerting::ruler) fn revision(&self) -> u32 {
        self.progress.borrow().revision
    }

    pub(in crate::alerting::ruler) fn has_ended(&self) -> bool {
        self.progress.borrow().has_ended
    }

    /// Returns whether the clues could quote rows that have been deleted since.
    pub(in crate::alerting::ruler) fn is_outdated(&self, ruler: &Ruler) -> bool {
        self.scope.deletions != ruler.deletions_revision()
    }

    /// Waits for the clues. If there are none in time, returns a link to the service instead.
    pub(super) async fn timely_evidence(&self, links: &Links) -> Evidence {
        let mut changes = self.progress.subscribe();
        while Instant::now() < self.awaited_until(Duration::MAX) {
            _ = timeout_at(self.awaited_until(Duration::MAX), changes.changed()).await;
        }
        let evidence = self.evidence(links);
        let Some(service) =
            self.subject.service.as_deref().filter(|_| evidence.is_empty() && !self.has_ended())
        else {
            return evidence;
        };
        let url = links.page("services", &[("service", service)]);
        let text = "the search has not ended in time".to_owned();
        vec![Linked { key: "clues_warning", title: "Clues are missing", text, url }]
    }

    /// Returns the clues that have been found so far.
    pub(in crate::alerting::ruler) fn evidence(&self, links: &Links) -> Evidence {
        let clues = self.progress.borrow().clues.clone();
        let range = encode_range(self.scope.window_ms.start, self.scope.window_ms.end);
        linked(clues, &range, self.subject.service.as_deref(), links)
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
        let now = Instant::now();
        let mut searches = self.clues.searches.lock();
        searches
            .retain(|_, search| now < search.started + CLUES_VALIDITY && search.scope.deletions == deletions);
        let start = || {
            let window_ms = topic.window_ms(fired_at_ms, self.now_ms());
            let scope = Scope { tenant: tenant.to_owned(), window_ms, deletions };
            let search = Arc::new(ClueSearch::new(scope, topic.subject.clone()));
            self.env.tasks.spawn(Priority::Query.scope(self.clone().run_search(search.clone())));
            search
        };
        searches.entry((tenant.to_owned(), topic.clone())).or_insert_with(start).clone()
    }

    fn deletions_revision(&self) -> u64 {
        self.local.view.state().tombstones.version.revision
    }

    fn context_of(&self, scope: &Scope) -> Context {
        Context::new(&self.data.read, &TenantView::whole(Tenant::new(&scope.tenant)))
    }

    async fn run_search(self: Arc<Self>, shared: Arc<ClueSearch>) {
        let ClueSearch { started, scope, subject, .. } = &*shared;
        let survey = self.shared_survey(scope);
        let context = self.context_of(scope);
        let deadline = *started + CLUES_TIMEOUT;
        let publish = |clues: Clues| shared.publish(clues, false);
        let mut search = Search::new(&context, subject, scope.window_unix_nano(), deadline, &publish);
        let queue = Queue { tenant: scope.tenant.clone(), work: Work::Clues };
        let steps = async {
            let permit = timeout_at(deadline, self.scheduler.acquire(&queue)).await.ok()?;
            Box::pin(search.follow_own_errors()).await;
            drop(permit);
            let survey = survey.wait().await;
            let _permit = timeout_at(deadline, self.scheduler.acquire(&queue)).await.ok()?;
            Box::pin(search.follow_survey(survey)).await;
            Some(())
        };
        if steps.await.is_none() {
            search.warn(BUSY.to_owned());
        }
        shared.publish(search.clues(), true);
    }

    /// Returns a running or recent survey of about the same rows, or starts one.
    fn shared_survey(self: &Arc<Self>, scope: &Scope) -> SurveyOutcome {
        let mut surveys = self.clues.surveys.lock();
        surveys.retain(|survey| survey.strong_count() > 0);
        if let Some(known) = surveys.iter().filter_map(Weak::upgrade).rfind(|of| of.scope.is_close_to(scope))
        {
            return known.outcome.clone();
        }
        let outcome = SurveyOutcome::default();
        let survey = Arc::new(SharedSurvey { scope: scope.clone(), outcome: outcome.clone() });
        surveys.push(Arc::downgrade(&survey));
        self.env.tasks.spawn(Priority::Query.scope(self.clone().run_survey(survey)));
        outcome
    }

    async fn run_survey(self: Arc<Self>, shared: Arc<SharedSurvey>) {
        let started = Instant::now();
        let deadline = started + SURVEY_TIMEOUT;
        let scope = &shared.scope;
        let outcome = match timeout_at(deadline, self.clues.survey_permits.acquire(&scope.tenant, 1)).await {
            Ok(_permit) => Survey::run(&self.context_of(scope), scope.window_unix_nano(), deadline).await,
            Err(_) => Err(QueryError::new(QueryErrorKind::Timeout, BUSY)),
        };
        _ = shared.outcome.set(outcome);
        drop(self);
        sleep(CLUES_VALIDITY.min(started.elapsed() * SURVEY_REUSE_FACTOR)).await;
    }
}

/// Adds a link to each clue. `range` is the examined time, in the form of the console's parameter.
fn linked(clues: Clues, range: &str, asked_service: Option<&str>, links: &Links) -> Evidence {
    let Clues { service, cause, traits, spans_query, trace, log, warnings } = clues;
    let range = ("range", range);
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

    fn scope(tenant: &str, window_seconds: Range<i64>, deletions: u64) -> Scope {
        Scope {
            tenant: tenant.to_owned(),
            window_ms: window_seconds.start * 1000..window_seconds.end * 1000,
            deletions,
        }
    }

    fn search() -> ClueSearch {
        ClueSearch::new(
            scope("a", 0..1, 0),
            Subject { service: Some("shop".to_owned()), ..Subject::default() },
        )
    }

    #[tokio::test(start_paused = true)]
    async fn hanging_searches_together_leave_two_of_five_seconds() {
        let started = Instant::now();
        for search in [search(), search(), search()] {
            assert_eq!(search.timely_evidence(&Links::default()).await[0].key, "clues_warning");
        }
        assert_eq!(started.elapsed().as_secs(), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn early_clues_do_not_depend_on_the_end_of_their_search() {
        for (has_ended, seconds) in [(false, 2), (true, 1)] {
            let search = search();
            let links = Links::default();
            let publish = async {
                sleep(Duration::from_secs(1)).await;
                search.publish(
                    Clues { cause: Some("shop: 1 error".to_owned()), ..Clues::default() },
                    has_ended,
                );
            };
            let (evidence, ()) = tokio::join!(search.timely_evidence(&links), publish);
            assert_eq!(Vec::from_iter(evidence.iter().map(|clue| clue.key)), ["cause"]);
            assert_eq!(search.started.elapsed().as_secs(), seconds);
        }
    }

    #[test]
    fn survey_is_shared_only_for_about_the_same_rows() {
        let others = [
            scope("a", 50..350, 1),
            scope("b", 0..300, 1),
            scope("a", 0..300, 2),
            scope("a", 0..400, 1),
            scope("a", -600..300, 1),
        ];
        assert_eq!(
            others.map(|other| scope("a", 0..300, 1).is_close_to(&other)),
            [true, false, false, false, false]
        );
    }

    #[test]
    fn clues_of_a_late_alert_are_about_its_episode() {
        let minutes = |late: Option<i64>| {
            let topic = Topic::of(&Labels::default(), &Labels::default(), late.map(|minute| minute * 60_000));
            let window_ms = topic.window_ms(60 * 60_000, 61 * 60_000);
            [window_ms.start, window_ms.end].map(|time_ms| time_ms / 60_000)
        };
        assert_eq!([None, Some(22), Some(58)].map(minutes), [[55, 61], [15, 30], [50, 61]]);
    }

    #[test]
    fn an_anomaly_is_a_cause_only_for_an_alert_of_a_service() {
        for (service, expected) in [(Some("shop"), "cause"), (None, "anomaly")] {
            let clues = Clues { cause: Some("shop: 100 failed spans".to_owned()), ..Clues::default() };
            let evidence = linked(clues, "", service, &Links::default());
            assert_eq!(Vec::from_iter(evidence.iter().map(|clue| clue.key)), [expected]);
        }
    }
}
