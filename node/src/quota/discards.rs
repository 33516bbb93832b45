//! Counts the writes that a front rejects or deduplicates, by tenant, signal and reason. Keeps the latest example of
//! each sender, and logs rejections at a bounded rate (`docs/tenants.md`).

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use oteld_api::admin::access::{DiscardCount, DiscardExample};
use oteld_columnar::model::{Signal, Tenant};
use tokio::time::Instant;

use super::{IDLE_TIMEOUT, OTHER_TENANTS, Tenants};

/// Limit on the combinations of tenant, signal and reason. Further ones are counted under [`OTHER_TENANTS`].
const ENTRIES_MAX: usize = 8192;
/// Limits on the examples of all entries and of one. They are part of a node's status, which other nodes poll.
const EXAMPLES_MAX: usize = 256;
const ENTRY_EXAMPLES_MAX: usize = 16;
/// Limits on the texts of an example, in bytes.
const MESSAGE_BYTES_MAX: usize = 512;
const NAME_BYTES_MAX: usize = 96;

/// Each entry is logged at most once in this interval, and all entries together at most [`LOG_LINES_MAX`] times.
const LOG_INTERVAL: Duration = Duration::from_mins(1);
const LOG_LINES_MAX: u32 = 60;

/// Why a request or some of its items were not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiscardReason {
    /// The request is invalid, or its content is not understood.
    Malformed,
    /// The content type or compression is not supported.
    UnsupportedFormat,
    /// The body did not arrive.
    Incomplete,
    /// The idempotency key was used with another body.
    Conflict,
    TooLarge,
    /// The front's memory budget is exhausted.
    Overloaded,
    /// The tenant exceeds its rate, or its share of the front.
    RateLimit,
    /// No quorum responded, or the front is not ready.
    Unavailable,
    /// This and the following reasons apply to items. The rest of their request is stored.
    InvalidItem,
    /// The time is too far from the front's clock.
    OutOfRange,
    /// The time is before the retention period.
    Expired,
    /// A deletion request or a retention rule selects the items.
    Deleted,
    SeriesLimit,
    ResourceLimit,
    /// The items were stored before, and are acknowledged again.
    Duplicate,
}

impl DiscardReason {
    /// The value of the `reason` label.
    pub fn name(self) -> &'static str {
        match self {
            Self::Malformed => "malformed",
            Self::UnsupportedFormat => "unsupported_format",
            Self::Incomplete => "incomplete",
            Self::Conflict => "conflict",
            Self::TooLarge => "too_large",
            Self::Overloaded => "overloaded",
            Self::RateLimit => "rate_limit",
            Self::Unavailable => "unavailable",
            Self::InvalidItem => "invalid_item",
            Self::OutOfRange => "out_of_range",
            Self::Expired => "expired",
            Self::Deleted => "deleted",
            Self::SeriesLimit => "series_limit",
            Self::ResourceLimit => "resource_limit",
            Self::Duplicate => "duplicate",
        }
    }
}

/// A request, or some of its items, that were not stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Discard {
    pub reason: DiscardReason,
    /// The number of points, log records or spans; 0 if the whole request failed.
    pub items: u64,
    /// The service of the first item, after redaction; empty if it is unknown.
    pub service: String,
    /// The explanation for the client.
    pub message: String,
}

impl Discard {
    /// Describes the failure of a whole request.
    pub fn of_request(reason: DiscardReason, message: impl Into<String>) -> Self {
        Discard { reason, items: 0, service: String::new(), message: message.into() }
    }
}

type Key = (Tenant, Signal, DiscardReason);

/// The discards of all tenants on one front.
#[derive(Default)]
pub(super) struct DiscardTable {
    entries: BTreeMap<Key, Entry>,
    /// The latest example of each sender, the newest first.
    examples: VecDeque<(Key, DiscardExample)>,
    /// The start of the current log interval, and the number of lines in it.
    log_budget: Option<(Instant, u32)>,
}

struct Entry {
    requests: u64,
    items: u64,
    updated: Instant,
    logged: Option<Instant>,
}

impl Tenants {
    /// Counts a discard of a request from `client`, and logs it if that is due. `tenant` is `None` if the request names an
    /// invalid one.
    pub fn record_discard(
        &self,
        tenant: Option<&Tenant>,
        signal: Signal,
        discard: &Discard,
        client: &str,
        time_unix_nano: u64,
    ) {
        let tenant = tenant.cloned().unwrap_or_else(|| Tenant::new(OTHER_TENANTS));
        // Messages and headers can quote the request.
        let redactor = self.redactor(&tenant, &self.state(&tenant));
        let redact = |text: &str, bytes_max| {
            let masked = redactor.as_ref().ok().and_then(|of| of.as_ref()?.mask(text.as_bytes()));
            printable(&String::from_utf8_lossy(masked.as_deref().unwrap_or(text.as_bytes())), bytes_max)
        };
        let example = match &redactor {
            Ok(_) => DiscardExample {
                time_unix_nano,
                service: printable(&discard.service, NAME_BYTES_MAX),
                client: redact(client, NAME_BYTES_MAX),
                message: redact(&discard.message, MESSAGE_BYTES_MAX),
                requests: 1,
            },
            // Without the rules, no text of the request is safe to keep.
            Err(error) => DiscardExample {
                time_unix_nano,
                message: printable(&error.0, MESSAGE_BYTES_MAX),
                requests: 1,
                ..Default::default()
            },
        };
        let to_log = self.discards.lock().add(
            (tenant.clone(), signal, discard.reason),
            discard.items,
            example.clone(),
        );
        if let Some(DiscardCount { signal, reason, requests, items, .. }) = to_log {
            let DiscardExample { service, client, message, .. } = example;
            tracing::warn!(
                tenant = %tenant.0, service, client, %signal, %reason, total_requests = requests, total_items = items,
                "rejected a write: {message}"
            );
        }
    }

    /// Returns the discards of each tenant that has any, ordered by signal and reason.
    pub fn discards(&self) -> BTreeMap<String, Vec<DiscardCount>> {
        self.discards.lock().by_tenant()
    }
}

impl DiscardTable {
    /// Counts a request with `items`. Returns the totals of its entry if they are to be logged.
    fn add(&mut self, mut key: Key, items: u64, example: DiscardExample) -> Option<DiscardCount> {
        if self.entries.len() >= ENTRIES_MAX && !self.entries.contains_key(&key) {
            key.0 = Tenant::new(OTHER_TENANTS);
        }
        let now = Instant::now();
        self.add_example(key.clone(), example);
        let new = Entry { requests: 0, items: 0, updated: now, logged: None };
        let entry = self.entries.entry(key.clone()).or_insert(new);
        entry.requests += 1;
        entry.items += items;
        entry.updated = now;

        self.log_budget.take_if(|(start, _)| now - *start >= LOG_INTERVAL);
        let (_, lines) = self.log_budget.get_or_insert((now, 0));
        let is_due = entry.logged.is_none_or(|logged| now - logged >= LOG_INTERVAL);
        // Senders retry while a front starts or lacks a quorum, and the cluster status reports why.
        let is_logged = !matches!(key.2, DiscardReason::Duplicate | DiscardReason::Unavailable);
        if !is_logged || !is_due || *lines == LOG_LINES_MAX {
            return None;
        }
        *lines += 1;
        entry.logged = Some(now);
        Some(entry.count(&key))
    }

    /// Replaces the example of the same sender. Otherwise, evicts the oldest one if there is no room.
    fn add_example(&mut self, key: Key, mut example: DiscardExample) {
        let of_entry = || self.examples.iter().enumerate().filter(|(_, (other, _))| *other == key);
        let previous = of_entry().find(|(_, (_, other))| other.has_same_sender(&example));
        example.requests += previous.map_or(0, |(_, (_, other))| other.requests);
        if let Some((index, _)) = previous.or_else(|| of_entry().nth(ENTRY_EXAMPLES_MAX - 1)) {
            self.examples.remove(index);
        }
        self.examples.push_front((key, example));
        self.examples.truncate(EXAMPLES_MAX);
    }

    fn by_tenant(&self) -> BTreeMap<String, Vec<DiscardCount>> {
        let mut examples = BTreeMap::<&Key, Vec<DiscardExample>>::new();
        self.examples
            .iter()
            .for_each(|(key, example)| examples.entry(key).or_default().push(example.clone()));
        let mut tenants = BTreeMap::<String, Vec<DiscardCount>>::new();
        for (key, entry) in &self.entries {
            let examples = examples.remove(key).unwrap_or_default();
            tenants
                .entry(key.0.0.to_string())
                .or_default()
                .push(DiscardCount { examples, ..entry.count(key) });
        }
        tenants
    }

    /// Removes the old entries of the tenants that are no longer active.
    pub(super) fn expire(&mut self, is_active: impl Fn(&Tenant) -> bool) {
        self.entries
            .retain(|(tenant, ..), entry| entry.updated.elapsed() < IDLE_TIMEOUT || is_active(tenant));
        self.examples.retain(|(key, _)| self.entries.contains_key(key));
    }
}

impl Entry {
    /// Returns the totals, without examples.
    fn count(&self, (_, signal, reason): &Key) -> DiscardCount {
        DiscardCount {
            signal: signal.name().to_owned(),
            reason: reason.name().to_owned(),
            requests: self.requests,
            items: self.items,
            examples: Vec::new(),
        }
    }
}

/// Truncates a client's text, and replaces its control characters, which could forge log lines or control a terminal.
pub(super) fn printable(text: &str, bytes_max: usize) -> String {
    let kept = text[..text.floor_char_boundary(bytes_max)].replace(char::is_control, " ");
    if text.len() > bytes_max { kept + "..." } else { kept }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    /// Adds a discard of two items, and returns whether it is logged.
    fn add(table: &mut DiscardTable, tenant: usize, reason: DiscardReason) -> bool {
        table
            .add((Tenant::new(&format!("{tenant:05}")), Signal::Logs, reason), 2, DiscardExample::default())
            .is_some()
    }

    #[tokio::test(start_paused = true)]
    async fn rejections_are_logged_once_a_minute_within_a_budget() {
        let mut table = DiscardTable::default();
        for _ in 0..2 {
            assert!(!add(&mut table, 0, DiscardReason::Duplicate));
            assert_eq!((0..100).filter(|_| add(&mut table, 0, DiscardReason::Expired)).count(), 1);
            assert!(add(&mut table, 0, DiscardReason::TooLarge));
            assert_eq!(
                (1..100).filter(|tenant| add(&mut table, *tenant, DiscardReason::Expired)).count(),
                58
            );
            advance(LOG_INTERVAL).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn table_is_bounded_and_loses_no_count() {
        let mut table = DiscardTable::default();
        for tenant in 0..ENTRIES_MAX + 100 {
            add(&mut table, tenant, DiscardReason::Expired);
            advance(Duration::from_millis(1)).await;
        }
        let tenants = table.by_tenant();
        let other = &tenants[OTHER_TENANTS][0];
        assert_eq!((tenants.len(), other.requests, other.items), (ENTRIES_MAX + 1, 100, 200));
        let examples = tenants.values().flatten().flat_map(|count| &count.examples).count();
        assert_eq!((examples, other.examples.len()), (EXAMPLES_MAX, 1));

        advance(IDLE_TIMEOUT).await;
        table.expire(|tenant| &*tenant.0 == "00007");
        assert_eq!(Vec::from_iter(table.by_tenant().into_keys()), ["00007"]);
    }

    #[tokio::test]
    async fn each_recent_sender_keeps_its_own_count() {
        let mut table = DiscardTable::default();
        for number in 0..100 {
            for service in ["steady".to_owned(), format!("pod-{number}")] {
                let example = DiscardExample { service, requests: 1, ..DiscardExample::default() };
                table.add((Tenant::default(), Signal::Logs, DiscardReason::Expired), 1, example);
            }
        }
        let examples = &table.by_tenant()["default"][0].examples;
        let counts = Vec::from_iter(examples.iter().map(|of| (&*of.service, of.requests)));
        assert_eq!(counts[..3], [("pod-99", 1), ("steady", 100), ("pod-98", 1)]);
        assert_eq!(counts.len(), ENTRY_EXAMPLES_MAX);
    }

    #[test]
    fn texts_are_truncated_and_lose_control_characters() {
        assert_eq!(printable("a\n\u{1b}[2Jé", 7), "a  [2J...");
    }
}
