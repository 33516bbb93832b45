//! Updates the ledgers of the tenants that this front owns, and lists their due messages.
//!
//! A scan reads all alerts of a tenant, so it runs only after a change that can cause a message. An evaluation whose alerts keep
//! their states is no such change.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use oteld_env::mutant;
use oteld_env::mutant::PLANTED;
use oteld_rules::RuleKind;
use oteld_rules::notification::{Entry, Ledger, Message, Observer, Policy, Route, RuleOutcome, Stage};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use crate::alerting::ruler::catalog::GroupId;
use crate::alerting::ruler::{Catalog, Ruler};

/// Bounds the delay after a step of the wall clock.
const CHECK_INTERVAL_MS: i64 = 1000;
/// The time between two observations while the ledger and the alerts disagree, as during the grace period of an episode.
const UNSETTLED_INTERVAL_MS: i64 = 500;
/// The same otherwise. Episodes expire without any change.
const SETTLED_INTERVAL_MS: i64 = 5 * 60_000;

/// A recipient, by the names of its tenant and its destination, and its own id.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LaneId {
    pub tenant: String,
    pub destination: String,
    pub recipient: u64,
}

/// The messages that one recipient should get now.
pub(super) struct Due {
    pub id: LaneId,
    pub catalog: Arc<Catalog>,
    /// Sorted by the name of their alerts.
    pub messages: Vec<Message>,
}

#[derive(Default)]
pub(super) struct Scanner {
    catalog: Arc<Catalog>,
    /// The sequence of the latest group state that has been compared with its digest.
    state_sequence: u64,
    tenants: BTreeMap<String, TenantScan>,
}

/// What the latest scan of a tenant has read, and for how long its result holds.
struct TenantScan {
    observer: Observer,
    alert_digests: BTreeMap<GroupId, u64>,
    episode_digest: u64,
    ledger_sequence: u64,
    /// The Unix milliseconds in which another observation would change nothing.
    observed_ms: Range<i64>,
    /// The Unix milliseconds in which no further message becomes due.
    listed_ms: Range<i64>,
    repeat_at: Option<Instant>,
}

impl Scanner {
    /// Returns the tenants that need a scan. It reads only the groups that have changed since its previous call.
    pub(super) fn outdated(&mut self, ruler: &Ruler) -> BTreeSet<String> {
        let catalog = ruler.catalog();
        let now_ms = ruler.now_ms();
        let has_destinations =
            |tenant: &str| catalog.policies.get(tenant).is_some_and(|of| !of.routes.is_empty());
        ruler.ledgers.send_if_modified(|table| table.retain(has_destinations, now_ms));
        let is_owned =
            |tenant: &str| has_destinations(tenant) && ruler.ownership.owns(xxh3_64(tenant.as_bytes()));
        self.tenants.retain(|tenant, _| is_owned(tenant));
        for tenant in catalog.policies.keys() {
            if !self.tenants.contains_key(tenant) && is_owned(tenant) {
                self.tenants
                    .insert(tenant.clone(), TenantScan::new(ruler.config.interval.as_millis() as i64));
            }
        }
        if !Arc::ptr_eq(&catalog, &self.catalog) {
            self.tenants.values_mut().for_each(|scan| scan.observed_ms = Range::default());
            self.catalog = catalog.clone();
        }

        let changes = ruler.states.borrow().changes_after(self.state_sequence);
        for snapshot in changes {
            self.state_sequence = snapshot.sequence;
            let tenant = &snapshot.id.tenant;
            let Some(scan) = self.tenants.get_mut(tenant).filter(|scan| !scan.observed_ms.is_empty()) else {
                continue;
            };
            let known = ruler.ledgers.borrow().get(tenant);
            let digest = known.ledger.alert_digest(snapshot.state.rules.values(), &catalog.policy(tenant));
            if scan.alert_digests.get(&snapshot.id).is_some_and(|scanned| *scanned != digest) {
                scan.observed_ms = Range::default();
            }
        }

        let now = Instant::now();
        let outdated = self.tenants.iter().filter(|(tenant, scan)| {
            !scan.observed_ms.contains(&now_ms)
                || !scan.listed_ms.contains(&now_ms)
                || scan.repeat_at.is_some_and(|time| time <= now)
                || scan.ledger_sequence != ruler.ledgers.borrow().get(tenant).sequence
        });
        outdated.map(|(tenant, _)| tenant.clone()).collect()
    }

    /// Updates the ledgers of `tenants`, and returns their due messages.
    pub(super) fn scan(&mut self, ruler: &Ruler, tenants: &BTreeSet<String>) -> Vec<Due> {
        let mut due = Vec::new();
        for (tenant, scan) in self.tenants.iter_mut().filter(|(tenant, _)| tenants.contains(*tenant)) {
            let now_ms = ruler.now_ms();
            let mut known = ruler.ledgers.borrow().get(tenant);
            if !scan.observed_ms.contains(&now_ms) || scan.episode_digest != known.ledger.episode_digest() {
                scan.observe(ruler, &self.catalog, tenant, now_ms);
                known = ruler.ledgers.borrow().get(tenant);
            }
            // The episodes that another front has added since the observation need another.
            let is_observed = scan.episode_digest == known.ledger.episode_digest();
            scan.repeat_at = (!is_observed).then(Instant::now);
            scan.ledger_sequence = known.sequence;
            due.extend(scan.list(&known.ledger, &self.catalog, tenant, now_ms));
        }
        due
    }

    pub(super) fn has(&self, tenant: &str) -> bool {
        self.tenants.contains_key(tenant)
    }

    pub(super) fn has_tenants(&self) -> bool {
        !self.tenants.is_empty()
    }

    /// Has the messages of a tenant listed again, at `time` or earlier.
    pub(super) fn repeat_at(&mut self, tenant: &str, time: Instant) {
        if let Some(scan) = self.tenants.get_mut(tenant) {
            scan.repeat_at = Some(scan.repeat_at.map_or(time, |known| known.min(time)));
        }
    }

    /// Returns the time at which a tenant can be outdated without a change.
    pub(super) fn next_check(&self, now_ms: i64) -> Instant {
        let ends_ms = self.tenants.values().map(|scan| scan.observed_ms.end.min(scan.listed_ms.end));
        let delay_ms = ends_ms.fold(now_ms + CHECK_INTERVAL_MS, i64::min) - now_ms;
        let time = Instant::now() + Duration::from_millis(delay_ms.max(1) as u64);
        self.tenants.values().filter_map(|scan| scan.repeat_at).fold(time, Instant::min)
    }
}

impl TenantScan {
    fn new(default_interval_ms: i64) -> Self {
        TenantScan {
            observer: Observer::new(default_interval_ms),
            alert_digests: BTreeMap::new(),
            episode_digest: 0,
            ledger_sequence: 0,
            observed_ms: Range::default(),
            listed_ms: Range::default(),
            repeat_at: None,
        }
    }

    fn observe(&mut self, ruler: &Ruler, catalog: &Catalog, tenant: &str, now_ms: i64) {
        let policy = catalog.policy(tenant);
        let groups = catalog.of_tenant(tenant).map(|(id, group)| (id, group, ruler.states.borrow().get(id)));
        let groups = Vec::from_iter(groups);
        let mut rules = Vec::new();
        for (_, group, snapshot) in &groups {
            for (key, rule) in group.keyed_rules().filter(|(_, rule)| rule.kind == RuleKind::Alerting) {
                let state = snapshot.as_ref().and_then(|snapshot| snapshot.state.rules.get(&key));
                rules.push(RuleOutcome { rule, interval_ms: ruler.interval_ms(group), state });
            }
        }
        ruler.change_ledger(tenant, |ledger| {
            self.observer.observe(ledger, &rules, &policy, now_ms);
            self.episode_digest = ledger.episode_digest();
        });

        let known = ruler.ledgers.borrow().get(tenant);
        self.alert_digests.clear();
        for (id, _, snapshot) in &groups {
            let states = snapshot.iter().flat_map(|snapshot| snapshot.state.rules.values());
            self.alert_digests.insert((*id).clone(), known.ledger.alert_digest(states, &policy));
        }
        let interval_ms =
            if self.observer.is_settled() { SETTLED_INTERVAL_MS } else { UNSETTLED_INTERVAL_MS };
        self.observed_ms = now_ms..policy.next_change_ms(now_ms).min(now_ms + interval_ms);
    }

    fn list(&mut self, ledger: &Ledger, catalog: &Arc<Catalog>, tenant: &str, now_ms: i64) -> Vec<Due> {
        let policy = catalog.policy(tenant);
        self.listed_ms = now_ms..i64::MAX;
        let mut due = Vec::new();
        for (name, route) in &policy.routes {
            for recipient in &route.recipients {
                let mut messages = ledger.due(route, recipient, &policy, now_ms);
                // Otherwise the end of the recipient's attempt causes the next scan.
                if messages.is_empty() {
                    let next_ms = ledger.next_due_ms(route, recipient, &policy, now_ms);
                    self.listed_ms.end = self.listed_ms.end.min(next_ms);
                }
                if PLANTED {
                    messages.retain_mut(|message| survives_mutants(message, ledger, route, &policy));
                }
                let id =
                    LaneId { tenant: tenant.to_owned(), destination: name.clone(), recipient: recipient.id };
                due.extend((!messages.is_empty()).then(|| Due { id, catalog: catalog.clone(), messages }));
            }
        }
        due
    }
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
