//! Finds the messages that are due in the tenants that this front owns, and sends one at a time to each destination.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use oteld_env::Backoff;
use oteld_rules::RuleKind;
use oteld_rules::notification::{Message, Observer, RuleOutcome};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};
use xxhash_rust::xxh3::xxh3_64;

use super::transport::DeliveryError;
use crate::alerting::ruler::{Catalog, Ruler};

const SCAN_INTERVAL: Duration = Duration::from_millis(500);
/// A message waits this long for the file of the ledgers, so that its ids survive a crash. A broken disk must not stop it.
const SAVE_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));

/// A destination, by the names of its tenant and itself.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Recipient {
    tenant: String,
    destination: String,
}

/// The messages that one destination should get now.
struct Due {
    recipient: Recipient,
    catalog: Arc<Catalog>,
    /// Sorted by the name of their alerts.
    messages: Vec<Message>,
}

/// The attempts to reach one destination.
struct Lane {
    is_busy: bool,
    backoff: Backoff,
    not_before: Instant,
    /// The alert name of the previous attempt. The names take turns, so that a rejected message does not block the others.
    last_name: String,
}

impl Lane {
    fn new() -> Self {
        Lane { is_busy: false, backoff: RETRY_BACKOFF, not_before: Instant::now(), last_name: String::new() }
    }

    /// Selects the message to send now, and marks the lane as busy.
    fn begin(&mut self, messages: Vec<Message>) -> Option<Message> {
        if self.is_busy || Instant::now() < self.not_before {
            return None;
        }
        let next = messages.iter().position(|message| message.name > self.last_name).unwrap_or(0);
        let message = messages.into_iter().nth(next)?;
        self.is_busy = true;
        self.last_name.clone_from(&message.name);
        Some(message)
    }
}

impl Ruler {
    /// Delivers notifications. A cluster without destinations causes no work.
    pub(in crate::alerting::ruler) async fn deliver(self: &Arc<Self>) {
        // The file of the ledgers can outlive the destinations.
        let mut catalog = self.catalog.subscribe();
        if catalog.wait_for(|catalog| catalog.has_destinations() || catalog.erasure_id > 0).await.is_ok() {
            self.load_ledgers().await;
            tokio::join!(self.save_ledgers(), self.dispatch());
        }
    }

    async fn dispatch(self: &Arc<Self>) {
        let mut observers = BTreeMap::new();
        let mut lanes = BTreeMap::<Recipient, Lane>::new();
        let mut attempts = FuturesUnordered::new();
        loop {
            // No attempt ends between the scan and the start of the next, which would repeat its message.
            let ruler = self.clone();
            let due;
            (due, observers) = self.env.tasks.blocking(move || (ruler.scan(&mut observers), observers)).await;
            lanes.retain(|recipient, lane| lane.is_busy || due.iter().any(|due| due.recipient == *recipient));
            for Due { recipient, catalog, messages } in due {
                if let Some(message) =
                    lanes.entry(recipient.clone()).or_insert_with(Lane::new).begin(messages)
                {
                    attempts.push(self.attempt(recipient, catalog, message));
                }
            }

            let mut pause = std::pin::pin!(sleep(SCAN_INTERVAL));
            loop {
                tokio::select! {
                    biased;
                    Some((recipient, is_delivered)) = attempts.next() => {
                        let lane = lanes.entry(recipient).or_insert_with(Lane::new);
                        lane.is_busy = false;
                        if is_delivered {
                            lane.backoff.reset();
                        } else {
                            lane.not_before = Instant::now() + lane.backoff.next_delay(&self.env.random);
                        }
                    }
                    () = &mut pause => break,
                }
            }
        }
    }

    /// Updates the ledgers of the tenants that this front owns, and returns their due messages.
    fn scan(&self, observers: &mut BTreeMap<String, Observer>) -> Vec<Due> {
        let catalog = self.catalog();
        let now_ms = self.now_ms();
        let has_destinations = |tenant: &str| !catalog.policy(tenant).routes.is_empty();
        self.ledgers.send_if_modified(|table| table.retain(has_destinations, now_ms));
        let is_owned =
            |tenant: &str| has_destinations(tenant) && self.ownership.owns(xxh3_64(tenant.as_bytes()));
        observers.retain(|tenant, _| is_owned(tenant));

        let mut due = Vec::new();
        for (tenant, policy) in catalog.policies.iter().filter(|(tenant, _)| is_owned(tenant)) {
            let groups = catalog.of_tenant(tenant).map(|(id, group)| (group, self.states.borrow().get(id)));
            let groups = Vec::from_iter(groups);
            let mut rules = Vec::new();
            for (group, snapshot) in &groups {
                for (key, rule) in group.keyed_rules().filter(|(_, rule)| rule.kind == RuleKind::Alerting) {
                    let state = snapshot.as_ref().and_then(|snapshot| snapshot.state.rules.get(&key));
                    rules.push(RuleOutcome { name: &rule.name, interval_ms: self.interval_ms(group), state });
                }
            }
            let new_observer = || Observer::new(self.config.interval.as_millis() as i64);
            let observer = observers.entry(tenant.clone()).or_insert_with(new_observer);
            self.change_ledger(tenant, |ledger| observer.observe(ledger, &rules, policy, now_ms));

            let known = self.ledgers.borrow().get(tenant);
            for (name, route) in &policy.routes {
                let messages = known.ledger.due(route, policy, now_ms);
                let recipient = Recipient { tenant: tenant.clone(), destination: name.clone() };
                due.extend((!messages.is_empty()).then(|| Due {
                    recipient,
                    catalog: catalog.clone(),
                    messages,
                }));
            }
        }
        due
    }

    /// Sends a message once, and records the outcome in the ledger. Returns whether it was delivered.
    async fn attempt(
        self: &Arc<Self>,
        recipient: Recipient,
        catalog: Arc<Catalog>,
        message: Message,
    ) -> (Recipient, bool) {
        let Recipient { tenant, destination } = &recipient;
        let sequence = self.ledgers.borrow().sequence;
        _ = timeout(SAVE_TIMEOUT, self.saved_ledgers.subscribe().wait_for(|saved| *saved >= sequence)).await;

        let policy = catalog.policy(tenant);
        let route = &policy.routes[destination];
        let notification = self.compose(tenant, destination, &route.destination, &message).await;
        // Gathering the evidence can take seconds, in which the destination may have been removed or replaced.
        let current = self.catalog_at(self.local.view.state().changed_at).await;
        if current.destination(tenant, destination) != catalog.destination(tenant, destination) {
            return (recipient, false);
        }
        let outcome = self.transport.send(&route.destination.channel, &notification).await;
        let was_failing = self.ledgers.borrow().get(tenant).ledger.failure(message.destination).is_some();
        let is_delivered = matches!(outcome, Ok(()) | Err(DeliveryError::Partial(_)));
        let now_ms = self.now_ms();
        if is_delivered {
            self.counters.notifications.fetch_add(1, Relaxed);
            self.change_ledger(tenant, |ledger| ledger.record_delivery(&message, now_ms));
        }
        match outcome {
            Ok(()) if was_failing => {
                info!(tenant, destination, "the destination accepts notifications again")
            }
            Ok(()) => {}
            Err(error) => {
                self.counters.notification_failures.fetch_add(1, Relaxed);
                let cause = error.to_string();
                self.change_ledger(tenant, |ledger| {
                    ledger.record_failure(message.destination, &cause, now_ms)
                });
                if !was_failing {
                    warn!(tenant, destination, %error, is_retried = !is_delivered, "cannot send a notification");
                }
            }
        }
        (recipient, is_delivered)
    }
}
