//! Finds the services that sent steadily and have stopped, for the built-in alert. All times are Unix milliseconds.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use oteld_query::QueryError;
use oteld_query::promql::Labels;
use oteld_query::senders::{SendersRequest, Signal};

use crate::evaluate::Backend;
use crate::group::Rule;
use crate::health::{self, Finding};
use crate::state::{Alert, BATCH_MS_MAX, RuleState, rfc3339};
use crate::stored_alerts::StoredAlerts;

const MINUTE_MS: i64 = 60_000;
const DAY_MS: i64 = 24 * 60 * MINUTE_MS;
/// A service is steady if it has sent throughout this time. A job that runs every day is thus not, unless it runs for longer.
const STEADY_MS: i64 = 60 * MINUTE_MS;
/// The same for a service that sent nothing in the day before.
const NEW_STEADY_MS: i64 = 15 * MINUTE_MS;
/// A front that starts to watch also notices the silences that began this much earlier.
const CATCH_UP_MS: i64 = 10 * MINUTE_MS;
/// After this time, a service is taken for retired.
const ALERT_MS_MAX: i64 = DAY_MS;

const SERVICE: &str = "service";
const SIGNAL: &str = "signal";

/// What counts as steady, and as stopped.
struct Cadence {
    /// A steady service has rows in each interval of this length.
    slot_ms: i64,
    silence_ms: i64,
}

impl Cadence {
    /// Metrics follow a timer. Other rows follow events, so only a long pause after frequent rows is no chance.
    fn of(signal: Signal) -> Self {
        match signal {
            Signal::Metrics => Cadence { slot_ms: 90_000, silence_ms: 4 * MINUTE_MS },
            Signal::Logs | Signal::Traces => Cadence { slot_ms: MINUTE_MS, silence_ms: 15 * MINUTE_MS },
        }
    }
}

/// The services that an evaluation has found to have rows from `since_ms` on.
#[derive(Clone)]
struct Listing {
    since_ms: i64,
    services: BTreeSet<String>,
}

/// The services that have disappeared in one evaluation, and have not returned.
#[derive(Clone)]
struct Pause {
    /// They had rows from this time on, but none from `since_ms` on.
    listed_ms: i64,
    since_ms: i64,
    services: BTreeSet<String>,
    /// Those that count as stopped only after [`BATCH_MS_MAX`].
    batching: BTreeSet<String>,
}

/// What the previous evaluations have found about one signal.
#[derive(Clone)]
struct SignalWatch {
    listing: Listing,
    pauses: Vec<Pause>,
    /// The services that have filled a pause with late rows, each with the [`Listing::since_ms`] of its return.
    batching: BTreeMap<String, i64>,
}

impl SignalWatch {
    fn new(listing: Listing) -> Self {
        SignalWatch { listing, pauses: Vec::new(), batching: BTreeMap::new() }
    }

    /// Returns the findings about the services that count as stopped from `current` on.
    async fn advance(
        &mut self,
        rows: &Rows<'_, impl Backend>,
        current: Listing,
    ) -> Result<Vec<Finding>, QueryError> {
        let since_ms = current.since_ms;
        let slot_ms = Cadence::of(rows.signal).slot_ms;
        self.batching.retain(|_, returned_ms| since_ms - *returned_ms < STEADY_MS);
        for pause in &mut self.pauses {
            let returned = &pause.services & &current.services;
            pause.services = &pause.services - &returned;
            for service in rows.in_each_slot(returned, pause.since_ms..pause.since_ms + slot_ms).await? {
                self.batching.insert(service, since_ms);
            }
        }

        // Each with the times of its pause.
        let mut silent = Vec::new();
        for pause in self.pauses.extract_if(.., |pause| since_ms - pause.since_ms >= BATCH_MS_MAX) {
            silent.push((&pause.services & &pause.batching, pause.listed_ms..pause.since_ms));
        }
        let services = &self.listing.services - &current.services;
        let listed_ms = self.listing.since_ms;
        let (batching, others): (BTreeSet<_>, BTreeSet<_>) =
            services.iter().cloned().partition(|service| self.batching.contains_key(service));
        silent.push((others, listed_ms..since_ms));
        self.pauses.push(Pause { listed_ms, since_ms, services, batching });
        self.listing = current;

        let mut findings = Vec::new();
        for (services, time_ms) in silent {
            let stopped = rows.steady(services, time_ms.start).await?;
            findings.extend(stopped.iter().map(|service| finding(service, rows.signal, time_ms.end)));
        }
        Ok(findings)
    }
}

/// Compares the senders of consecutive evaluations. A service whose rows always arrive late is in none, and raises nothing.
#[derive(Default)]
pub(crate) struct SenderWatch {
    signals: BTreeMap<Signal, SignalWatch>,
}

impl SenderWatch {
    /// Returns the current alerts of `rule`, as pending ones.
    pub(crate) async fn alerts(
        &mut self,
        backend: &impl Backend,
        rule: &Rule,
        state: &mut RuleState,
        time_ms: i64,
    ) -> Result<BTreeMap<Labels, Alert>, QueryError> {
        if state.started_at_ms.is_none() {
            state.alerts = restored(backend, rule, time_ms).await?;
        }
        // After an outage or a restart, senders are silent until they retry.
        let is_settled = state.has_current_data(time_ms) && !state.is_restoring(time_ms);
        let mut alerts = BTreeMap::new();
        // A failed evaluation must leave the pauses to the next.
        let mut signals = self.signals.clone();
        for signal in Signal::ALL {
            let rows = Rows { backend, signal };
            let since_ms = time_ms - Cadence::of(signal).silence_ms;
            let current = rows.listing(since_ms).await?;
            alerts.extend(continued(state, signal, &current.services, time_ms));

            let mut watch = match signals.remove(&signal) {
                Some(watch) => watch,
                None => SignalWatch::new(rows.listing(since_ms - CATCH_UP_MS).await?),
            };
            if is_settled {
                for (labels, alert) in health::alerts(rule, watch.advance(&rows, current).await?, time_ms) {
                    alerts.entry(labels).or_insert(alert);
                }
            }
            signals.insert(signal, watch);
        }
        self.signals = signals;
        Ok(alerts)
    }
}

/// Returns the alerts that were firing when all fronts stopped, and whose services have sent nothing since.
async fn restored(
    backend: &impl Backend,
    rule: &Rule,
    time_ms: i64,
) -> Result<BTreeMap<Labels, Alert>, QueryError> {
    let mut silent = BTreeMap::<(Signal, i64), BTreeSet<String>>::new();
    let stored = StoredAlerts { backend, rule, time_ms, lookback_ms: ALERT_MS_MAX };
    for (labels, active_at_ms) in stored.firing().await? {
        if let Some(signal) = Signal::ALL.into_iter().find(|signal| signal.name() == labels.get(SIGNAL)) {
            silent.entry((signal, active_at_ms)).or_default().insert(labels.get(SERVICE).to_owned());
        }
    }
    let mut alerts = BTreeMap::<Labels, Alert>::new();
    for ((signal, active_at_ms), services) in silent {
        let sending = Rows { backend, signal }.senders(active_at_ms..i64::MAX).await?;
        let since_ms = active_at_ms - Cadence::of(signal).silence_ms;
        let findings = services.difference(&sending).map(|service| finding(service, signal, since_ms));
        alerts.extend(health::alerts(rule, findings.collect(), active_at_ms));
    }
    alerts.values_mut().for_each(|alert| alert.fired_at_ms = Some(alert.active_at_ms));
    Ok(alerts)
}

fn finding(service: &str, signal: Signal, since_ms: i64) -> Finding {
    let labels = Labels::from_iter([(SERVICE, service), (SIGNAL, signal.name())]);
    let summary = format!("{service} has stopped sending {} before {}", signal.name(), rfc3339(since_ms));
    Finding { labels, summary }
}

/// Returns the active alerts of `signal` whose service is not `sending`. Those that are too old end, and say why.
fn continued(
    state: &mut RuleState,
    signal: Signal,
    sending: &BTreeSet<String>,
    time_ms: i64,
) -> Vec<(Labels, Alert)> {
    let mut alerts = Vec::new();
    for (labels, alert) in &mut state.alerts {
        let is_own = labels.get(SIGNAL) == signal.name() && alert.absent_since_ms.is_none();
        if !is_own || sending.contains(labels.get(SERVICE)) {
            continue;
        }
        if time_ms - alert.active_at_ms < ALERT_MS_MAX {
            alerts.push((labels.clone(), alert.clone()));
        } else {
            alert.set_last_sample(Some(alert.active_at_ms - Cadence::of(signal).silence_ms));
        }
    }
    alerts
}

/// The rows of one signal.
struct Rows<'a, B> {
    backend: &'a B,
    signal: Signal,
}

impl<B: Backend> Rows<'_, B> {
    async fn senders(&self, time_ms: Range<i64>) -> Result<BTreeSet<String>, QueryError> {
        self.backend.senders(SendersRequest::new(self.signal, time_ms), &[]).await
    }

    async fn listing(&self, since_ms: i64) -> Result<Listing, QueryError> {
        Ok(Listing { since_ms, services: self.senders(since_ms..i64::MAX).await? })
    }

    /// Returns the `services` that were steady until `end_ms`.
    async fn steady(&self, services: BTreeSet<String>, end_ms: i64) -> Result<BTreeSet<String>, QueryError> {
        let start_ms = end_ms - STEADY_MS;
        let recent = self.in_each_slot(services, end_ms - NEW_STEADY_MS..end_ms).await?;
        if recent.is_empty() {
            return Ok(recent);
        }
        let known = self.senders(start_ms - DAY_MS..start_ms).await?;
        let lasting = self.in_each_slot(&recent & &known, start_ms..end_ms - NEW_STEADY_MS).await?;
        Ok(&(&recent - &known) | &lasting)
    }

    /// Returns the `services` that have rows in each slot of `time_ms`.
    async fn in_each_slot(
        &self,
        mut services: BTreeSet<String>,
        time_ms: Range<i64>,
    ) -> Result<BTreeSet<String>, QueryError> {
        let slot_ms = Cadence::of(self.signal).slot_ms;
        for start_ms in time_ms.step_by(slot_ms as usize) {
            if services.is_empty() {
                break;
            }
            services = &services & &self.senders(start_ms..start_ms + slot_ms).await?;
        }
        Ok(services)
    }
}
