//! Live log tailing over a WebSocket, used by Grafana's "Live" mode and `logcli query --tail`.
//!
//! A tail starts with the newest `limit` lines since `start`. It then asks the change logs at which times lines have arrived
//! through any front, and sends each line once, in time order within a message. If it cannot tell which lines are new, or they
//! arrive too fast, `dropped_entries` has their number in its label `skipped`. The label `incomplete` says why lines may be
//! missing without a number. Each message has a `position`, from which the parameter of that name continues.

use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::Extension;
use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::extract::ws::{CloseFrame, Message, WebSocket, WebSocketUpgrade, close_code};
use axum::response::Response;
use axum::routing::{MethodRouter, get};
use chrono::DateTime;
use http::{HeaderMap, StatusCode, Uri};
use oteld_columnar::model::{Signal, Tenant};
use oteld_query::QueryError;
use oteld_query::logql::{Direction, Entry, Labels, Plan, QueryParameters, QueryResult, QueryTime};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout, timeout_at};

use super::error::LokiError;
use super::parameters::{Parameters, QUERY_SINCE_NANOS};
use super::respond;
use super::tail_cursor::{BUCKET_NANOS, Cursor, Page};
use super::tail_position::Position;
use crate::auth::{SUBPROTOCOL_NAME, is_cross_origin};
use crate::read::execute::change_feed::ChangeFeed;
use crate::read::execute::logql::{execute, plan};
use crate::read::leaf_client::{LeafOptions, QueryOutcome, ReadState};
use crate::tenancy::RequestContext;

/// Maximum concurrent tails per front. Each tail polls the cluster outside the query concurrency limit.
const TAILS_MAX: usize = 64;

/// Delay between two polls of a live tail.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Lines with older timestamps are an import.
const AGE_MAX: Duration = Duration::from_hours(2);

/// A position expires when its count covers this much. It also bounds the steps of a count.
const POSITION_AGE_MAX: Duration = Duration::from_mins(150);

/// The longest delay of the first message by the count of the stored lines.
const FIRST_COUNT_TIMEOUT: Duration = Duration::from_secs(5);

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

/// Idle time after which a message without lines renews the position, and keeps the connection open in proxies.
const IDLE_MAX: Duration = Duration::from_secs(20);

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
    let invalid = || LokiError::bad("`position` must be that of a message of a tail");
    let position = parameters.get("position").map(|text| Position::parse(text).ok_or_else(invalid));
    let origin = Origin { start: times.start, limit: parameters.limit()?, position: position.transpose()? };
    let mut plan = plan(&parameters.state, text.clone(), query).await?;
    let Plan::Entries(request) = &mut plan else {
        return Err(LokiError::bad("only log queries can be tailed"));
    };
    if !request.query.subqueries().is_empty() {
        return Err(LokiError::bad(
            "a semi-join cannot be tailed, because spans arrive later than their logs",
        ));
    }
    // The client's limit applies only to the initial lines.
    request.limit = parameters.state.limits.entries_max;
    let busy = || {
        LokiError::status(
            StatusCode::SERVICE_UNAVAILABLE,
            format!(
                "too many concurrent tail requests (limit: {TAILS_MAX}, and half of that for one tenant)"
            ),
        )
    };
    let slot = slots.acquire(parameters.tenant.strictest(|_| None)).ok_or_else(busy)?;
    let follower = Follower {
        context,
        parameters,
        text,
        plan,
        delay_nanos: delay,
        feed: ChangeFeed::new(Signal::Logs),
        origin,
        cursor: None,
        complete_at: Some(Instant::now()),
        _slot: slot,
    };
    let upgrade = upgrade.protocols([SUBPROTOCOL_NAME]).max_message_size(MESSAGE_BYTES_MAX);
    Ok(upgrade.on_upgrade(|socket| follower.follow(socket)))
}

fn nanos(duration: Duration) -> u64 {
    duration.as_nanos() as u64
}

/// What the client wants in the first message.
struct Origin {
    start: u64,
    limit: usize,
    /// It replaces the other fields.
    position: Option<Position>,
}

/// The content of a message.
struct News {
    /// Oldest first.
    lines: Vec<Entry>,
    skipped: u64,
    /// Why further lines may be missing.
    incomplete: Option<String>,
}

/// State of one live tail connection.
struct Follower {
    context: RequestContext,
    parameters: Parameters,
    text: String,
    plan: Plan,
    delay_nanos: u64,
    feed: ChangeFeed,
    origin: Origin,
    /// `None` before the first message.
    cursor: Option<Cursor>,
    /// When all shards last responded; `None` once the client has been told that they do not.
    complete_at: Option<Instant>,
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
            let message = match self.next_message(sent.elapsed() > IDLE_MAX).await {
                Ok(message) => {
                    answered = Instant::now();
                    message.map(|text| Message::Text(text.into()))
                }
                // No lines are lost: the next poll covers the same range.
                Err(_) if answered.elapsed() < OUTAGE_MAX => None,
                Err(error) => return close(socket, close_code::ERROR, &error.to_string()).await,
            };
            if let Some(message) = message {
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

    /// Queries the cluster and returns a message with the unsent lines; `None` if there is nothing to report, unless it `is_due`.
    async fn next_message(&mut self, is_due: bool) -> Result<Option<String>, LokiError> {
        let Parameters { state, tenant, .. } = &self.parameters;
        let now = state.env.clock.now_unix_nanos();
        let end = if self.delay_nanos == 0 { now + nanos(CLOCK_SKEW_MAX) } else { now - self.delay_nanos };
        let horizon = now.saturating_sub(nanos(AGE_MAX));
        let changed = self.feed.poll(state, tenant, horizon..u64::MAX).await;
        let is_first = self.cursor.is_none();
        let news = match self.cursor.take() {
            None => self.first_news(now, end).await?,
            Some(mut cursor) => {
                let problem = changed.as_ref().err().map(ToString::to_string);
                // The available shards have recent lines meanwhile. The feed reports all changes once it succeeds again.
                let recent = now - nanos(CLOCK_SKEW_MAX)..end;
                cursor.add_changes(changed.unwrap_or_else(|_| Vec::from([recent])));
                let news = self.further_news(&mut cursor, end, problem).await;
                self.cursor = Some(cursor);
                Some(news?)
            }
        };
        let (Some(News { lines, skipped, incomplete }), Some(cursor)) = (news, &self.cursor) else {
            return Ok(None);
        };

        let mut gap = Labels::from_iter((skipped > 0).then(|| ("skipped".to_owned(), skipped.to_string())));
        gap.extend(incomplete.map(|reason| ("incomplete".to_owned(), reason)));
        if lines.is_empty() && gap.is_empty() && !is_first && !is_due {
            return Ok(None);
        }
        let time_unix_nano = lines.first().map_or(now, |line| line.time_unix_nano);
        let dropped = (!gap.is_empty()).then_some((gap, time_unix_nano));
        respond::tail(lines, self.parameters.categorized, dropped, cursor.position(horizon).to_string())
            .map(Some)
    }

    /// Creates the cursor. Returns `None` if the client has a position, and should wait until the cluster can count its lines.
    async fn first_news(&mut self, now: u64, end: u64) -> Result<Option<News>, LokiError> {
        let horizon = now.saturating_sub(nanos(AGE_MAX));
        let position = self.origin.position.as_ref();
        let counted_from = position.map_or(horizon, |position| position.counted_from);
        let (cursor, mut news) = if (now.saturating_sub(nanos(POSITION_AGE_MAX))..end).contains(&counted_from)
        {
            let counted = timeout(FIRST_COUNT_TIMEOUT, self.begin_with_count(counted_from, end)).await;
            let may_wait = position.is_some() && self.complete_at.is_some_and(|at| at.elapsed() < OUTAGE_MAX);
            match counted {
                Ok(Ok(begun)) => begun,
                _ if may_wait => return Ok(None),
                Ok(Err(error)) => self.begin_without_count(now, end, &error.to_string()).await?,
                Err(_) => self.begin_without_count(now, end, "there are too many to count them").await?,
            }
        } else {
            self.begin_without_count(now, end, "the tail was interrupted for too long").await?
        };
        if position.is_none() {
            news.lines.retain(|line| line.time_unix_nano >= self.origin.start);
            news.lines.drain(..news.lines.len().saturating_sub(self.origin.limit));
        }
        self.cursor = Some(cursor);
        self.complete_at = Some(Instant::now());
        Ok(Some(news))
    }

    /// Counts the stored lines since `start`, so that the tail notices a late one among them.
    async fn begin_with_count(&self, start: u64, end: u64) -> Result<(Cursor, News), LokiError> {
        let position = self.origin.position.as_ref();
        let mut cursor = Cursor::new(start);
        let shown_from = if position.is_some() { start } else { start.min(self.origin.start) };
        let page = self.read_page(Some(&cursor), shown_from..end).await?.require_complete()?.value;
        let (lines, skipped) = cursor.begin(page, position);
        Ok((cursor, News { lines, skipped, incomplete: None }))
    }

    /// Follows only the times since the oldest line of one query.
    async fn begin_without_count(
        &self,
        now: u64,
        end: u64,
        cause: &str,
    ) -> Result<(Cursor, News), LokiError> {
        let position = self.origin.position.as_ref();
        let shown_from = position.map_or(self.origin.start, |position| position.listed_from).min(end - 1);
        let page = self.read_page(None, shown_from..end).await?.value;
        // A sender with a fast clock must not hide the lines of the others.
        let oldest = page.lines.last().filter(|_| page.is_truncated);
        let cut = oldest.map_or(shown_from, |oldest| now.min(oldest.time_unix_nano + 1));
        let start = cut.max(now.saturating_sub(nanos(AGE_MAX)));
        let mut cursor = Cursor::new(start);
        let (mut lines, _) = cursor.advance(vec![page]);
        lines.retain(|line| position.is_none_or(|position| position.lacks(line)));
        let time = DateTime::from_timestamp_nanos(start as i64).format("%F %T UTC");
        let incomplete = Some(format!("lines dated before {time} may be missing: {cause}"));
        Ok((cursor, News { lines, skipped: 0, incomplete }))
    }

    /// Reads the changed times. The cursor advances only if all queries succeed.
    async fn further_news(
        &mut self,
        cursor: &mut Cursor,
        end: u64,
        mut problem: Option<String>,
    ) -> Result<News, LokiError> {
        let mut pages = Vec::new();
        for times in cursor.unread(end) {
            let found = self.read_page(Some(&*cursor), times).await?;
            problem = problem.or((!found.incomplete.is_empty()).then(|| found.incomplete.join("; ")));
            pages.push(found.value);
        }
        let (lines, skipped) = cursor.advance(pages);
        if problem.is_none() {
            self.complete_at = Some(Instant::now());
        }
        let is_lasting = self.complete_at.take_if(|at| at.elapsed() > OUTAGE_MAX).is_some();
        Ok(News { lines, skipped, incomplete: problem.filter(|_| is_lasting) })
    }

    /// Reads the newest lines of `times`, and the counts that the cursor needs.
    async fn read_page(
        &self,
        cursor: Option<&Cursor>,
        times: Range<u64>,
    ) -> Result<QueryOutcome<Page>, LokiError> {
        let Plan::Entries(mut request) = self.plan.clone() else {
            return Err(QueryError::wrong_reply().into());
        };
        let limit = request.limit;
        request.time_unix_nano = times.clone();
        let found = self.run(Plan::Entries(request)).await?;
        let is_complete = found.incomplete.is_empty();
        let mut found = found.try_map(|result| match result {
            QueryResult::Entries(lines) => {
                Ok(Page { times, is_truncated: lines.len() >= limit, lines, is_complete, counts: Vec::new() })
            }
            _ => Err(QueryError::wrong_reply()),
        })?;
        let page = &mut found.value;
        if let Some(cursor) = cursor.filter(|_| is_complete)
            && let Some(times) = cursor.to_count(&page.times, &page.lines, page.is_truncated)
        {
            page.counts = self.count_lines(times).await?;
        }
        Ok(found)
    }

    /// Returns the number of lines in each bucket of `times`, by the last time of the bucket.
    async fn count_lines(&self, times: Range<u64>) -> Result<Vec<(u64, f64)>, LokiError> {
        // The line break ends any comment in the query.
        let text = format!("sum(count_over_time({}\n| drop __error__ [1s]))", self.text);
        let kind = QueryTime::Range {
            start_unix_nano: times.start + BUCKET_NANOS - 1,
            end_unix_nano: times.end - 1,
            step_nanos: BUCKET_NANOS,
        };
        let parameters = QueryParameters { kind, limit: 1, direction: Direction::Backward };
        let plan = plan(&self.parameters.state, text, parameters).await?;
        match self.run(plan).await?.require_complete()?.value {
            QueryResult::Matrix(series) => Ok(series.into_iter().flat_map(|series| series.values).collect()),
            _ => Err(QueryError::wrong_reply().into()),
        }
    }

    async fn run(&self, plan: Plan) -> Result<QueryOutcome<QueryResult>, LokiError> {
        execute(&self.parameters.state, &self.parameters.tenant, LeafOptions::default(), plan, Ok).await
    }
}

async fn close(mut socket: WebSocket, code: u16, reason: &str) {
    // A close frame has room for 123 bytes (RFC 6455, section 5.5).
    let reason: String = reason.chars().filter(char::is_ascii).take(123).collect();
    let frame = CloseFrame { code, reason: reason.into() };
    let _ = timeout(SEND_TIMEOUT, socket.send(Message::Close(Some(frame)))).await;
}

#[cfg(test)]
mod tests {
    use super::*;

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
