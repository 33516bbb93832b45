//! Sends the messages that are due, one at a time to each recipient.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use oteld_cluster::state::AlertingItem;
use oteld_env::{Backoff, Random, mutant};
use oteld_rules::notification::Message;
use tokio::time::{Instant, sleep_until, timeout};
use tracing::{info, warn};

use super::scan::{Due, LaneId, Scanner};
use super::transport::{CONNECTIONS_MAX, request_interval};
use crate::alerting::ruler::{Catalog, Ruler};

/// The changes within this time after a scan share the next one.
const SCAN_PAUSE_MIN: Duration = Duration::from_millis(10);
/// The number of a recipient's messages whose clues are searched for at once.
const PREPARED_MESSAGES_MAX: usize = 32;
/// A message waits this long for the file of the ledgers, so that its ids survive a crash. A broken disk must not stop it.
const SAVE_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));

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

    /// Returns the message that is in turn, among those that wait least for their clues. `prepare` starts their searches, so
    /// that the delays do not add up. `messages` are sorted by name.
    fn select(
        &self,
        mut messages: Vec<Message>,
        prepare: impl Fn(&Message) -> Option<Instant>,
    ) -> Option<Message> {
        let now = Instant::now();
        let previous = messages.partition_point(|message| message.name <= self.last_name);
        messages.rotate_left(previous);
        let candidates = messages.into_iter().take(PREPARED_MESSAGES_MAX);
        candidates.min_by_key(|message| prepare(message).max(Some(now)))
    }

    /// Marks the lane as busy with `message`, unless it must wait. Returns whether it did.
    fn begin(&mut self, destination: Option<&AlertingItem>, message: &Message) -> bool {
        if self.is_busy {
            return false;
        }
        if self.destination.as_ref() != destination {
            *self = Lane::new(destination);
        }
        if Instant::now() < self.not_before {
            return false;
        }
        self.is_busy = true;
        self.last_name.clone_from(&message.name);
        true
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
        let mut scanner = Scanner::default();
        let mut lanes = BTreeMap::<LaneId, Lane>::new();
        let mut attempts = FuturesUnordered::new();
        let mut states = self.states.subscribe();
        let mut ledgers = self.ledgers.subscribe();
        let mut catalogs = self.catalog.subscribe();
        let mut assignments = self.ownership.changes();
        let mut earliest = Instant::now();
        loop {
            let checked = Instant::now();
            let outdated = if checked < earliest { BTreeSet::new() } else { scanner.outdated(self) };
            let mut due = Vec::new();
            if !outdated.is_empty() {
                // No attempt ends between the scan and the start of the next, which would repeat its message.
                let ruler = self.clone();
                let tenants = outdated.clone();
                (due, scanner) =
                    self.env.tasks.blocking(move || (scanner.scan(&ruler, &tenants), scanner)).await;
                earliest = Instant::now() + SCAN_PAUSE_MIN;
            }
            let now = Instant::now();
            let due_ids = BTreeSet::from_iter(due.iter().map(|due| &due.id));
            lanes.retain(|id, lane| {
                let may_be_due = scanner.has(&id.tenant) && !outdated.contains(&id.tenant);
                lane.is_busy || now < lane.not_before || may_be_due || due_ids.contains(id)
            });
            // The recipients of a destination take turns.
            due.sort_by_key(|due| lanes.get(&due.id).map(|lane| lane.not_before));
            for Due { id, catalog, messages } in due {
                let destination = catalog.destination(&id.tenant, &id.destination);
                let has_connection = busy_count(&lanes, &id) < CONNECTIONS_MAX;
                let lane = lanes.entry(id.clone()).or_insert_with(|| Lane::new(destination));
                let message = lane.select(messages, |message| self.prepare_clues(&id.tenant, message));
                if let Some(message) =
                    message.filter(|message| has_connection && lane.begin(destination, message))
                {
                    attempts.push(async move {
                        let outcome = self.attempt(&id, &catalog, &message).await;
                        (id, outcome)
                    });
                } else if now < lane.not_before {
                    scanner.repeat_at(&id.tenant, lane.not_before);
                }
            }

            // A change during the pause after a scan is noticed at its end.
            let wake = if checked < earliest { earliest } else { scanner.next_check(self.now_ms()) };
            tokio::select! {
                biased;
                Some((id, outcome)) = attempts.next() => {
                    lanes.get_mut(&id).expect("a busy lane is retained").end(outcome, &self.env.random);
                    scanner.repeat_at(&id.tenant, Instant::now());
                }
                () = sleep_until(wake) => {}
                _ = states.changed(), if scanner.has_tenants() => {}
                _ = ledgers.changed() => {}
                _ = catalogs.changed() => {}
                _ = assignments.changed() => {}
            }
        }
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

#[cfg(test)]
mod tests {
    use oteld_rules::notification::Recipient;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn messages_take_turns_unless_they_await_their_clues() {
        let message = |name: &str| Message {
            id: 0,
            recipient: Recipient { id: 0, address: None },
            name: name.to_owned(),
            entries: Vec::new(),
        };
        let lane = Lane { last_name: "a".to_owned(), ..Lane::new(None) };
        let selected = |seconds: [u64; 3]| {
            let prepare = |of: &Message| {
                Some(Instant::now() + Duration::from_secs(seconds[usize::from(of.name.as_bytes()[0] - b'a')]))
            };
            lane.select(["a", "b", "c"].map(message).into(), prepare).unwrap().name
        };
        assert_eq!([[0, 0, 0], [0, 1, 0], [1, 3, 2]].map(selected), ["b", "c", "a"]);
    }
}
