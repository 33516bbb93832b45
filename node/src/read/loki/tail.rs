//! Live log tailing over a WebSocket, used by Grafana's "Live" mode and `logcli query --tail`.
//!
//! A tail polls the cluster with ordinary queries, so it sees lines ingested by any front. It starts with the
//! newest `limit` lines since `start`. It then sends each new line once, in time order within a message, if
//! the timestamp is at most `LATENESS_MAX` in the past or `CLOCK_SKEW_MAX` in the future. Lines that arrive
//! later are only visible to queries. If lines arrive too fast, only the newest are sent. `dropped_entries`
//! reports such gaps, and gaps caused by unavailable shards.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::Extension;
use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::extract::ws::{CloseFrame, Message, WebSocket, WebSocketUpgrade, close_code};
use axum::response::Response;
use axum::routing::{MethodRouter, get};
use http::{HeaderMap, StatusCode, Uri};
use oteld_columnar::model::RequestId;
use oteld_columnar::model::Tenant;
use oteld_query::logql::{self, Direction, Entry, Labels, Plan, QueryParameters, QueryResult, QueryTime};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout, timeout_at};

use super::error::LokiError;
use super::parameters::{Parameters, QUERY_SINCE_NANOS};
use super::respond;
use crate::auth::{SUBPROTOCOL_NAME, is_cross_origin};
use crate::read::execute::logql::execute;
use crate::read::leaf_client::{LeafOptions, ReadState};
use crate::tenancy::RequestContext;

/// Maximum concurrent tails per front. Each tail polls the cluster outside the query concurrency limit.
const TAILS_MAX: usize = 64;

/// Delay between two polls of a live tail.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Maximum ingestion delay of a log line that a tail still delivers.
const LATENESS_MAX: Duration = Duration::from_secs(10);

/// How far into the future a tail queries, to allow for clock skew of log producers.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(10);

/// Maximum value of the `delay_for` parameter, as in Loki.
const DELAY_MAX: Duration = Duration::from_secs(5);

/// Maximum duration of a tail; the client must then reconnect.
const TAIL_MAX: Duration = Duration::from_secs(3600);

/// How long a tail tolerates failed or partial queries before it closes or reports a gap.
const OUTAGE_MAX: Duration = Duration::from_secs(30);

/// Timeout for sending one WebSocket message.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);

/// Idle time after which a WebSocket ping is sent, so that proxies keep the connection open.
const PING_AFTER: Duration = Duration::from_secs(20);

/// Maximum size of an incoming WebSocket message. Clients send only control frames.
const MESSAGE_BYTES_MAX: usize = 4096;

/// Returns the `tail` route, with the slots that limit concurrent tails.
pub(super) fn route() -> MethodRouter<ReadState> {
    get(tail).layer(Extension(Arc::new(Slots::default())))
}

/// The tenants of the running tails. A tail holds the strong reference.
#[derive(Default)]
struct Slots(Mutex<Vec<Weak<Tenant>>>);

impl Slots {
    /// Returns `None` if the tenant already has as many slots as remain free, so that it cannot take them all.
    fn acquire(&self, tenant: &Tenant) -> Option<Arc<Tenant>> {
        let mut slots = self.0.lock();
        slots.retain(|slot| slot.strong_count() > 0);
        let own = slots.iter().filter_map(Weak::upgrade).filter(|holder| **holder == *tenant).count();
        let slot = (own < TAILS_MAX - slots.len()).then(|| Arc::new(tenant.clone()))?;
        slots.push(Arc::downgrade(&slot));
        Some(slot)
    }
}

async fn tail(
    Extension(slots): Extension<Arc<Slots>>,
    Extension(context): Extension<RequestContext>,
    (headers, uri): (HeaderMap, Uri),
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
    parameters: Parameters,
) -> Result<Response, LokiError> {
    // Browsers do not apply the same-origin policy to WebSockets.
    if is_cross_origin(&headers, &uri) {
        return Err(LokiError::status(StatusCode::FORBIDDEN, "cross-origin tail requests are not allowed"));
    }
    let upgrade = upgrade.map_err(|error| {
        LokiError::bad(format!("tailing requires a WebSocket connection: {}", error.body_text()))
    })?;
    let delay = parameters.duration("delay_for")?.unwrap_or(0);
    if delay > nanos(DELAY_MAX) {
        return Err(LokiError::bad(format!("delay_for can't be greater than {}", DELAY_MAX.as_secs())));
    }
    let times = parameters.times(QUERY_SINCE_NANOS)?;
    let kind = QueryTime::Range { start_unix_nano: times.start, end_unix_nano: times.end, step_nanos: 1 };
    let query = QueryParameters { kind, limit: parameters.limit()?, direction: Direction::Backward };
    let text = parameters.query()?;
    let limits = parameters.state.limits.clone();
    let mut plan = parameters.state.env.tasks.blocking(move || logql::plan(&text, query, &limits)).await?;
    let Plan::Entries(request) = &mut plan else {
        return Err(LokiError::bad("only log queries can be tailed"));
    };
    if !request.query.subqueries().is_empty() {
        return Err(LokiError::bad(
            "a semi-join cannot be tailed, because spans arrive later than their logs",
        ));
    }
    let busy = || {
        LokiError::status(
            StatusCode::SERVICE_UNAVAILABLE,
            format!(
                "too many concurrent tail requests (limit: {TAILS_MAX}, and half of that for one tenant)"
            ),
        )
    };
    let slot = slots.acquire(parameters.tenant.strictest(|_| None)).ok_or_else(busy)?;
    let follower =
        Follower { context, parameters, plan, cursor: Cursor::new(times.start, delay), _slot: slot };
    let upgrade = upgrade.protocols([SUBPROTOCOL_NAME]).max_message_size(MESSAGE_BYTES_MAX);
    Ok(upgrade.on_upgrade(|socket| follower.follow(socket)))
}

fn nanos(duration: Duration) -> u64 {
    duration.as_nanos() as u64
}

/// State of one live tail connection.
struct Follower {
    context: RequestContext,
    parameters: Parameters,
    plan: Plan,
    cursor: Cursor,
    _slot: Arc<Tenant>,
}

impl Follower {
    /// Polls for new log lines and sends them until the client disconnects or the tail ends.
    async fn follow(mut self, mut socket: WebSocket) {
        let end = Instant::now() + TAIL_MAX;
        let mut answered = Instant::now();
        let mut sent = Instant::now();
        while Instant::now() < end {
            if !self.context.is_authorized() {
                return close(
                    socket,
                    close_code::POLICY,
                    "the credentials have expired, were revoked, or cannot be verified",
                )
                .await;
            }
            let message = match self.next_message().await {
                Ok(message) => {
                    answered = Instant::now();
                    message.map(|text| Message::Text(text.into()))
                }
                // No lines are lost: the next poll covers the same range.
                Err(_) if answered.elapsed() < OUTAGE_MAX => None,
                Err(error) => return close(socket, close_code::ERROR, &error.to_string()).await,
            };
            let ping = || (sent.elapsed() > PING_AFTER).then(|| Message::Ping(Default::default()));
            if let Some(message) = message.or_else(ping) {
                if !matches!(timeout(SEND_TIMEOUT, socket.send(message)).await, Ok(Ok(()))) {
                    return;
                }
                sent = Instant::now();
            }
            let next = Instant::now() + POLL_INTERVAL;
            while let Ok(logged) = timeout_at(next, socket.recv()).await {
                if matches!(logged, None | Some(Err(_) | Ok(Message::Close(_)))) {
                    return;
                }
            }
        }
        close(socket, close_code::AWAY, "reached the maximum tail duration of one hour; reconnect").await;
    }

    /// Queries the cluster and returns a message with the unsent lines; `None` if there is nothing to report.
    async fn next_message(&mut self) -> Result<Option<String>, LokiError> {
        let now = self.parameters.state.env.clock.now_unix_nanos();
        let Plan::Entries(request) = &mut self.plan else { return Ok(None) };
        request.time_unix_nano = self.cursor.times(now);
        let limit = request.limit;
        let tenant = &self.parameters.tenant;
        let found = execute(
            &self.parameters.state,
            tenant,
            LeafOptions::default(),
            self.plan.clone(),
            Ok::<_, LokiError>,
        )
        .await?;
        let QueryResult::Entries(entries) = found.value else { return Ok(None) };
        let is_truncated = entries.len() >= limit;
        let missing = (!found.incomplete.is_empty()).then(|| found.incomplete.join("; "));
        let (entries, dropped) = self.cursor.take(now, entries, is_truncated, missing);
        if let Plan::Entries(request) = &mut self.plan {
            // The client's limit applies only to the initial lines.
            request.limit = self.parameters.state.limits.entries_max;
        }
        if entries.is_empty() && dropped.is_none() {
            return Ok(None);
        }
        respond::tail(entries, self.parameters.categorized, dropped).map(Some)
    }
}

async fn close(mut socket: WebSocket, code: u16, reason: &str) {
    // A close frame has room for 123 bytes (RFC 6455, section 5.5).
    let reason: String = reason.chars().filter(char::is_ascii).take(123).collect();
    let frame = CloseFrame { code, reason: reason.into() };
    let _ = timeout(SEND_TIMEOUT, socket.send(Message::Close(Some(frame)))).await;
}

/// Position of a live tail, with the recently sent lines for deduplication.
struct Cursor {
    /// Start of the time range of the next poll.
    from_unix_nano: u64,
    delay_nanos: u64,
    sent: BTreeSet<(u64, (RequestId, u32))>,
    has_begun: bool,
    /// Time of the last poll with a complete result. Lines from unavailable shards are still delivered if the
    /// shards return within `OUTAGE_MAX`.
    complete_unix_nano: u64,
    /// True once the client has been notified of the current gap.
    is_gap_reported: bool,
}

impl Cursor {
    fn new(from_unix_nano: u64, delay_nanos: u64) -> Self {
        Cursor {
            from_unix_nano,
            delay_nanos,
            sent: BTreeSet::new(),
            has_begun: false,
            complete_unix_nano: 0,
            is_gap_reported: false,
        }
    }

    /// Returns the time range for the next poll.
    fn times(&self, now_unix_nano: u64) -> Range<u64> {
        let end = match self.delay_nanos {
            0 => now_unix_nano.saturating_add(nanos(CLOCK_SKEW_MAX)),
            delay => now_unix_nano.saturating_sub(delay),
        };
        self.from_unix_nano..end.max(self.from_unix_nano)
    }

    /// Advances the cursor past a poll's `entries` (newest first). `is_truncated` means that the limit was
    /// reached; `missing` is the reason for a partial result. Returns the unsent entries, oldest first, and
    /// the labels and timestamp of any gap.
    fn take(
        &mut self,
        asked_unix_nano: u64,
        entries: Vec<Entry>,
        is_truncated: bool,
        missing: Option<String>,
    ) -> (Vec<Entry>, Option<(Labels, u64)>) {
        let key = |entry: &Entry| (entry.time_unix_nano, entry.key);
        let shown_unix_nano = asked_unix_nano.saturating_sub(self.delay_nanos);
        let mut dropped = None;
        if let (true, Some(oldest)) = (is_truncated, entries.last()) {
            let time = oldest.time_unix_nano;
            if !self.has_begun {
                // Skip lines beyond the initial limit, but never advance past now: a fast clock must not hide
                // other producers' lines.
                self.from_unix_nano = self.from_unix_nano.max(time.saturating_add(1).min(shown_unix_nano));
            } else if !self.sent.contains(&key(oldest)) || time > shown_unix_nano {
                // Lines may have been truncated unseen if the oldest returned line is new or in the future.
                dropped = Some(((*oldest.stream).clone(), time));
            }
        }
        self.has_begun = true;
        let mut new: Vec<Entry> = entries.into_iter().filter(|entry| self.sent.insert(key(entry))).collect();
        new.reverse();
        let complete = match missing {
            None => {
                self.is_gap_reported = false;
                self.complete_unix_nano = shown_unix_nano;
                shown_unix_nano
            }
            Some(why) => {
                let longest = shown_unix_nano.saturating_sub(nanos(OUTAGE_MAX));
                if self.complete_unix_nano < longest && !self.is_gap_reported {
                    self.is_gap_reported = true;
                    dropped = Some((Labels::from([("incomplete".to_owned(), why)]), shown_unix_nano));
                }
                self.complete_unix_nano.max(longest)
            }
        };
        self.from_unix_nano = self.from_unix_nano.max(complete.saturating_sub(nanos(LATENESS_MAX)));
        self.sent = self.sent.split_off(&(self.from_unix_nano, (RequestId(0), 0)));
        (new, dropped)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    /// Simulates a poll at `now` over log lines with timestamps `times`, in seconds. Returns the delivered
    /// timestamps and any gap.
    fn poll(cursor: &mut Cursor, now: u64, times: &[u64], limit: usize) -> (Vec<u64>, Option<u64>) {
        poll_partial(cursor, now, times, limit, None)
    }

    /// Simulates a poll whose result is partial if `missing` is set.
    fn poll_partial(
        cursor: &mut Cursor,
        now: u64,
        times: &[u64],
        limit: usize,
        missing: Option<&str>,
    ) -> (Vec<u64>, Option<u64>) {
        let requested = cursor.times(now * SECOND);
        let entry = |(request, second): (usize, &u64)| Entry {
            time_unix_nano: second * SECOND,
            line: String::new(),
            stream: Arc::default(),
            metadata: Labels::new(),
            parsed: Labels::new(),
            key: (RequestId(request as u128), 0),
        };
        let mut entries: Vec<_> = times.iter().enumerate().map(entry).collect();
        entries.retain(|entry| requested.contains(&entry.time_unix_nano));
        entries.sort_by_key(|entry| std::cmp::Reverse((entry.time_unix_nano, entry.key)));
        entries.truncate(limit);
        let is_truncated = entries.len() == limit;
        let (new, dropped) = cursor.take(now * SECOND, entries, is_truncated, missing.map(str::to_owned));
        (
            new.iter().map(|entry| entry.time_unix_nano / SECOND).collect(),
            dropped.map(|(_, time)| time / SECOND),
        )
    }

    #[test]
    fn late_and_future_lines_are_delivered_once() {
        let mut cursor = Cursor::new(50 * SECOND, 0);
        let mut lines = vec![40, 60, 61, 99];
        assert_eq!(poll(&mut cursor, 100, &lines, 100), (vec![60, 61, 99], None));
        assert_eq!(poll(&mut cursor, 101, &lines, 100), (vec![], None));
        lines.extend([92, 101, 99, 108, 70]);
        assert_eq!(poll(&mut cursor, 101, &lines, 100), (vec![92, 99, 101, 108], None), "70 comes too late");
        for now in 102..140 {
            assert_eq!(poll(&mut cursor, now, &lines, 100), (vec![], None), "{now}");
        }
        assert!(cursor.sent.is_empty());
    }

    #[test]
    fn limit_bounds_the_backlog_and_drops_excess_lines() {
        let mut cursor = Cursor::new(0, 0);
        let mut lines: Vec<u64> = (90..100).collect();
        assert_eq!(poll(&mut cursor, 100, &lines, 3), (vec![97, 98, 99], None));
        assert_eq!(poll(&mut cursor, 100, &lines, 5), (vec![], None), "older lines do not come later");
        lines.extend([100, 100, 101, 101, 102]);
        assert_eq!(poll(&mut cursor, 102, &lines, 3), (vec![101, 101, 102], Some(101)));
    }

    #[test]
    fn fast_sender_clock_hides_no_lines() {
        let mut cursor = Cursor::new(0, 0);
        assert_eq!(poll(&mut cursor, 100, &[99, 105], 1), (vec![105], None));
        assert_eq!(poll(&mut cursor, 101, &[99, 105, 101], 10), (vec![101], None));
        assert_eq!(
            poll(&mut cursor, 102, &[99, 105, 101, 102], 1),
            (vec![], Some(105)),
            "102 is hidden, and told"
        );
    }

    #[test]
    fn lines_of_unavailable_shards_are_delivered_later() {
        let mut cursor = Cursor::new(0, 0);
        assert_eq!(poll(&mut cursor, 100, &[99], 10), (vec![99], None));
        for now in 101..120 {
            assert_eq!(
                poll_partial(&mut cursor, now, &[99], 10, Some("a shard is away")),
                (vec![], None),
                "{now}"
            );
        }
        assert_eq!(poll(&mut cursor, 120, &[99, 101], 10), (vec![101], None));
        let told: Vec<_> = (121..200)
            .filter_map(|now| poll_partial(&mut cursor, now, &[99, 101], 10, Some("a shard is away")).1)
            .collect();
        assert_eq!(told, [151], "the gap is reported once");
    }

    #[test]
    fn a_delay_holds_lines_back() {
        let mut cursor = Cursor::new(0, 5 * SECOND);
        assert_eq!(poll(&mut cursor, 100, &[94, 95, 96], 100), (vec![94], None));
        assert_eq!(poll(&mut cursor, 102, &[94, 95, 96], 100), (vec![95, 96], None));
    }

    #[test]
    fn one_tenant_cannot_take_all_slots_of_tails() {
        let slots = Slots::default();
        let take_all = |name| Vec::from_iter(std::iter::from_fn(|| slots.acquire(&Tenant::new(name))));
        let first = take_all("a");
        let second = take_all("b");
        assert_eq!([first.len(), second.len()], [32, 16]);
        drop(first);
        assert_eq!(take_all("c").len(), 24);
    }
}
