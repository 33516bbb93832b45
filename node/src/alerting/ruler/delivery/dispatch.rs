//! Finds the messages that are due in the tenants that this front owns, and sends one at a time to each recipient.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use oteld_cluster::state::AlertingItem;
use oteld_env::mutant::PLANTED;
use oteld_env::{Backoff, Random, mutant};
use oteld_rules::RuleKind;
use oteld_rules::notification::{Entry, Ledger, Message, Observer, Policy, Route, RuleOutcome, Stage};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};
use xxhash_rust::xxh3::xxh3_64;

use super::transport::{CONNECTIONS_MAX, request_interval};
use crate::alerting::ruler::{Catalog, Ruler};

const SCAN_INTERVAL: Duration = Duration::from_millis(500);
/// A scan starts one message for each recipient, so the next follows this soon after a delivery.
const BURST_SCAN_DELAY: Duration = Duration::from_millis(25);
/// A message waits this long for the file of the ledgers, so that its ids survive a crash. A broken disk must not stop it.
const SAVE_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));

/// A recipient, by the names of its tenant and its destination, and its own id.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct LaneId {
    tenant: String,
    destination: String,
    recipient: u64,
}

/// The messages that one recipient should get now.
struct Due {
    id: LaneId,
    catalog: Arc<Catalog>,
    /// Sorted by the name of their alerts.
    messages: Vec<Message>,
}

/// The end of an attempt.
#[derive(Default)]
struct Outcome {
    is_delivered: bool,
    /// The time for which the receiver wants no request.
    pause: Duration,
}

/// The attempts to reach one recipient.
struct Lane {
    /// The stored form of the destination. Its next version need not wait for the failures of this one.
    destination: Option<AlertingItem>,
    is_busy: bool,
    backoff: Backoff,
    not_before: Instant,
    /// The alert name of the previous attempt. The names take turns, so that a rejected message does not block the others.
    last_name: String,
}

impl Lane {
    fn new(destination: Option<&AlertingItem>) -> Self {
        Lane {
            destination: destination.cloned(),
            is_busy: false,
            backoff: RETRY_BACKOFF,
            not_before: Instant::now(),
            last_name: String::new(),
        }
    }

    /// Selects the message to send now, and marks the lane as busy.
    fn begin(&mut self, destination: Option<&AlertingItem>, messages: Vec<Message>) -> Option<Message> {
        if self.is_busy {
            return None;
        }
        if self.destination.as_ref() != destination {
            *self = Lane::new(destination);
        }
        if Instant::now() < self.not_before {
            return None;
        }
        let next = messages.iter().position(|message| message.name > self.last_name).unwrap_or(0);
        let message = messages.into_iter().nth(next)?;
        self.is_busy = true;
        self.last_name.clone_from(&message.name);
        Some(message)
    }

    fn end(&mut self, Outcome { is_delivered, mut pause }: Outcome, random: &Random) {
        if is_delivered {
            self.backoff.reset();
        } else {
            pause = pause.max(self.backoff.next_delay(random));
        }
        self.is_busy = false;
        self.not_before = Instant::now() + pause;
    }
}

/// Counts the attempts that are under way for the destination of `id`.
fn busy_count(lanes: &BTreeMap<LaneId, Lane>, id: &LaneId) -> usize {
    let siblings = LaneId { recipient: 0, ..id.clone() }..=LaneId { recipient: u64::MAX, ..id.clone() };
    lanes.range(siblings).filter(|(_, lane)| lane.is_busy).count()
}

/// Removes what the planted bugs lose from a message. Returns whether anything is left.
fn survives_mutants(message: &mut Message, ledger: &Ledger, route: &Route, policy: &Policy) -> bool {
    message.entries.retain(|Entry { key, stage, episode, .. }| {
        let is_lost = *stage == Stage::Firing
            && episode.ended_at_ms.is_some()
            && mutant("ended-episode-dropped")
            || policy.is_silenced(&episode.labels, key.started_at_ms) && mutant("silence-outlasts-its-end");
        !is_lost
    });
    let is_blocked = ledger.failures(route).is_some()
        && ledger.failure(&message.recipient).is_none()
        && mutant("failing-address-blocks-others");
    !is_blocked && !message.entries.is_empty()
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
        let mut lanes = BTreeMap::<LaneId, Lane>::new();
        let mut attempts = FuturesUnordered::new();
        loop {
            // No attempt ends between the scan and the start of the next, which would repeat its message.
            let ruler = self.clone();
            let mut due;
            (due, observers) = self.env.tasks.blocking(move || (ruler.scan(&mut observers), observers)).await;
            let due_ids = BTreeSet::from_iter(due.iter().map(|due| &due.id));
            lanes.retain(|id, lane| lane.is_busy || Instant::now() < lane.not_before || due_ids.contains(id));
            // The recipients of a destination take turns.
            due.sort_by_key(|due| lanes.get(&due.id).map(|lane| lane.not_before));
            for Due { id, catalog, messages } in due {
                self.prepare_clues(&id.tenant, &messages);
                let destination = catalog.destination(&id.tenant, &id.destination);
                let has_connection = busy_count(&lanes, &id) < CONNECTIONS_MAX;
                let lane = lanes.entry(id.clone()).or_insert_with(|| Lane::new(destination));
                if has_connection && let Some(message) = lane.begin(destination, messages) {
                    attempts.push(async move {
                        let outcome = self.attempt(&id, &catalog, &message).await;
                        (id, outcome)
                    });
                }
            }

            let mut pause = std::pin::pin!(sleep(SCAN_INTERVAL));
            loop {
                tokio::select! {
                    biased;
                    Some((id, outcome)) = attempts.next() => {
                        if outcome.is_delivered {
                            let deadline = pause.deadline().min(Instant::now() + BURST_SCAN_DELAY);
                            pause.as_mut().reset(deadline);
                        }
                        lanes.get_mut(&id).expect("a busy lane is retained").end(outcome, &self.env.random);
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
                    rules.push(RuleOutcome { rule, interval_ms: self.interval_ms(group), state });
                }
            }
            let new_observer = || Observer::new(self.config.interval.as_millis() as i64);
            let observer = observers.entry(tenant.clone()).or_insert_with(new_observer);
            self.change_ledger(tenant, |ledger| observer.observe(ledger, &rules, policy, now_ms));

            let known = self.ledgers.borrow().get(tenant);
            for (name, route) in &policy.routes {
                for recipient in &route.recipients {
                    let mut messages = known.ledger.due(route, recipient, policy, now_ms);
                    if PLANTED {
                        messages
                            .retain_mut(|message| survives_mutants(message, &known.ledger, route, policy));
                    }
                    let id =
                        LaneId { tenant: tenant.clone(), destination: name.clone(), recipient: recipient.id };
                    due.extend((!messages.is_empty()).then(|| Due {
                        id,
                        catalog: catalog.clone(),
                        messages,
                    }));
                }
            }
        }
        due
    }

    /// Sends a message once, and records the outcome in the ledger.
    async fn attempt(self: &Arc<Self>, id: &LaneId, catalog: &Catalog, message: &Message) -> Outcome {
        let LaneId { tenant, destination, .. } = id;
        let recipient = &message.recipient;
        let sequence = self.ledgers.borrow().sequence;
        _ = timeout(SAVE_TIMEOUT, self.saved_ledgers.subscribe().wait_for(|saved| *saved >= sequence)).await;

        let policy = catalog.policy(tenant);
        let route = &policy.routes[destination];
        let channel = &route.destination.channel;
        let notification = self.compose(tenant, destination, &route.destination, message).await;
        // Gathering the evidence can take seconds and a mail server minutes, in which the destination may be removed or replaced.
        self.catalog_at(self.local.view.state().changed_at).await;
        let mut catalogs = self.catalog.subscribe();
        let stored = catalog.destination(tenant, destination);
        let outcome = tokio::select! {
            biased;
            _ = catalogs.wait_for(|of| of.destination(tenant, destination) != stored) => return Outcome::default(),
            outcome = self.transport.send(channel, recipient, &notification) => outcome,
        };

        let outcome =
            outcome.or_else(
                |error| if mutant("rejected-message-counts-as-delivered") { Ok(()) } else { Err(error) },
            );
        let was_failing = self.ledgers.borrow().get(tenant).ledger.failure(recipient).is_some();
        let now_ms = self.now_ms();
        let Err(error) = outcome else {
            self.counters.notifications.fetch_add(1, Relaxed);
            self.change_ledger(tenant, |ledger| ledger.record_delivery(route, message, now_ms));
            if was_failing {
                info!(
                    tenant,
                    destination,
                    address = recipient.address,
                    "the destination accepts notifications again"
                );
            }
            return Outcome { is_delivered: true, pause: request_interval(channel) };
        };
        self.counters.notification_failures.fetch_add(1, Relaxed);
        self.change_ledger(tenant, |ledger| ledger.record_failure(recipient, &error.to_string(), now_ms));
        if !was_failing {
            warn!(tenant, destination, address = recipient.address, %error, "cannot send a notification; retrying");
        }
        Outcome { is_delivered: false, pause: request_interval(channel).max(error.retry_after()) }
    }
}
