//! Finds the services that sent steadily and have stopped, for the built-in alert. All times are Unix milliseconds.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use oteld_query::QueryError;
use oteld_query::promql::Labels;
use oteld_query::senders::{SendersRequest, Signal};

use crate::evaluate::Backend;
use crate::group::Rule;
use crate::health::{self, Finding};
use crate::state::{Alert, RuleState, rfc3339};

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
struct Sighting {
    since_ms: i64,
    services: BTreeSet<String>,
}

/// Compares the senders of consecutive evaluations. A service whose rows always arrive late is in none, and raises nothing.
#[derive(Default)]
pub(crate) struct SenderWatch {
    sightings: BTreeMap<Signal, Sighting>,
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
        // After an outage or a restart, senders are silent until they retry.
        let is_settled = state.has_current_data(time_ms) && !state.is_restoring(time_ms);
        let mut alerts = BTreeMap::new();
        let mut sightings = Vec::new();
        for signal in Signal::ALL {
            let rows = Rows { backend, signal };
            let since_ms = time_ms - Cadence::of(signal).silence_ms;
            let current = rows.sighting(since_ms).await?;
            alerts.extend(continued(state, signal, &current.services, time_ms));

            let previous = match self.sightings.entry(signal) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => entry.insert(rows.sighting(since_ms - CATCH_UP_MS).await?),
            };
            if is_settled {
                let stopped = rows.steady(&previous.services - &current.services, previous.since_ms).await?;
                let findings = stopped.iter().map(|service| finding(service, signal, since_ms));
                for (labels, alert) in health::alerts(rule, findings.collect(), time_ms) {
                    alerts.entry(labels).or_insert(alert);
                }
                sightings.push((signal, current));
            }
        }
        self.sightings.extend(sightings);
        Ok(alerts)
    }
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

    async fn sighting(&self, since_ms: i64) -> Result<Sighting, QueryError> {
        Ok(Sighting { since_ms, services: self.senders(since_ms..i64::MAX).await? })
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
