//! The workloads of a soak test, which give every background job new work for as long as it runs.
//!
//! Tiering, rollups and tail sampling apply only to old data. Three tenants therefore replay the past, one window per round,
//! and move their retention and sampling policies along with it.

use std::cell::RefCell;
use std::ops::Range;
use std::time::Duration;

use oteld_api::admin::deletion::DELETIONS_PATH;
use oteld_api::admin::sampling::SAMPLING_PATH;
use oteld_api::admin::{COMPARE_PATH, RETENTION_PATH};
use oteld_api::rules::CHANGE_RULES_PATH;
use oteld_types::{Signal, Window};
use serde_json::json;

use super::client::{Client, Count, POD_SERIES, Span};
use super::{
    DAY, DELETION, HOUR, LivenessFailure, MINUTE, ROLLUPS, RULES, SAMPLING, SERVICES, deletion,
    describe_failures, expiry, rules,
};
use crate::clients::{Phase, Shared};

const CHURN: &str = "churn";
const DEFAULT: &str = "default";
const SECOND: u64 = MINUTE / 60;

const ROUND: Duration = Duration::from_secs(30);
/// Erasure flushes the memtables and clears the caches, which should have time to fill.
const DELETION_ROUND: Duration = Duration::from_mins(3);

/// The number of spans per window. Every fourth has failed.
const WINDOW_SPANS: u64 = 200;
/// The number of windows of spans that are checked. Retention deletes the older ones.
const RETAINED_WINDOWS: u64 = 8;

/// Each scrape has the series of `PODS` pods, of which `NEW_PODS` replace earlier ones.
const SCRAPE_INTERVAL: Duration = Duration::from_secs(15);
const PODS: u64 = 100;
const NEW_PODS: u64 = 25;

/// Runs the workloads for `time`, and then until all jobs have caught up. Returns the liveness failures.
pub(in crate::clients) async fn run(shared: &Shared, time: Duration) -> Vec<String> {
    let catch_up_max = shared.plan.recover_max;
    let writes = RefCell::default();
    let client = |tenant| Client::new(shared, &writes, tenant, catch_up_max);
    let start = shared.begun_unix_nano();
    let outcomes = tokio::join!(
        expiry::run(client(DEFAULT)),
        churn(client(CHURN)),
        rollups(Replay::new(client(ROLLUPS), time, ROUND)),
        tail_sampling(Replay::new(client(SAMPLING), time, ROUND)),
        deletions(Replay::new(client(DELETION), time, DELETION_ROUND)),
        evaluate_rules(client(RULES), start..start + time.as_nanos() as u64 + HOUR),
    );
    describe_failures::<6>(outcomes.into())
}

/// Removes the rules in the end, because replicas that keep receiving samples could not be compared.
async fn evaluate_rules(client: Client<'_>, time_unix_nano: Range<u64>) -> Result<(), LivenessFailure> {
    rules::run(client, time_unix_nano).await?;
    client.change(CHANGE_RULES_PATH, json!({ "tenant": client.tenant, "prune": true })).await
}

/// Replaces a quarter of the series with every scrape.
async fn churn(client: Client<'_>) -> Result<(), LivenessFailure> {
    let mut first = 0;
    loop {
        let time = client.shared.env.clock.now_unix_nanos() / SECOND * SECOND;
        client.write_pods(first..first + PODS, time).await?;
        client.shared.sleep_in_work(SCRAPE_INTERVAL).await;
        let points = Count::promql("points of a scrape", "sum(count_over_time(requests%5B1s%5D))", time);
        if client.shared.phase() != Phase::Work {
            return client.until(&points, PODS * POD_SERIES).await;
        }
        client.check(&points, PODS * POD_SERIES).await;
        first += NEW_PODS;
    }
}

async fn rollups(mut replay: Replay<'_>) -> Result<(), LivenessFailure> {
    let client = replay.client;
    let midnight = (client.shared.begun_unix_nano() / DAY + 1) * DAY;
    let days = (midnight - replay.first.start_unix_nano()) / DAY + 1;
    let query = format!("sum(count_over_time(load%5B{days}d%5D))");
    let count = Count::promql("points according to the rollups", &query, midnight);
    client
        .change(RETENTION_PATH, json!({ "signal": "rollups-1h", "keep": "10y", "tenant": client.tenant }))
        .await?;
    while let Some(window) = replay.next().await {
        client.write_points(window.start_unix_nano() + MINUTE).await?;
        client.check(&count, replay.rounds * SERVICES).await;
    }

    // A comparison of the replicas flushes them, after which the days are built.
    client.read(&format!("{COMPARE_PATH}?before_unix_nano=1")).await;
    let written = replay.first.start_unix_nano() / DAY..=(replay.retained().end - 1) / DAY;
    client.until(&Count::of_rollup_days(), written.count() as u64).await?;
    client.until(&count, replay.rounds * SERVICES).await
}

/// Has each window sampled, which must keep the failed traces and the statistics of all.
async fn tail_sampling(mut replay: Replay<'_>) -> Result<(), LivenessFailure> {
    let client = replay.client;
    while let Some(window) = replay.next().await {
        replay.write_spans(window).await?;
        let after_seconds = client.hours_since(window.end_unix_nano()) * 3600;
        let policy = json!({ "tail": { "after_seconds": after_seconds, "others": { "probability": 0 } } });
        client
            .change(SAMPLING_PATH, json!({ "tenant": client.tenant, "policy": policy, "may_delete": true, "is_immediate": true }))
            .await?;
        client.check(&Count::of_failed_spans(&replay.retained_query()), replay.spans() / 4).await;
        client.check(&Count::of_statistics(&replay.retained_query()), replay.spans()).await;
    }
    client.until(&Count::of_spans(&replay.retained_query()), replay.spans() / 4).await?;
    client.until(&Count::of_statistics(&replay.retained_query()), replay.spans()).await
}

/// Deletes the failed spans of each window.
async fn deletions(mut replay: Replay<'_>) -> Result<(), LivenessFailure> {
    let client = replay.client;
    while let Some(window) = replay.next().await {
        replay.write_spans(window).await?;
        let request = json!({
            "tenant": client.tenant,
            "signal": "traces",
            "query": "{ status = error }",
            "start_unix_nano": window.start_unix_nano(),
            "end_unix_nano": window.end_unix_nano(),
        });
        client.change(DELETIONS_PATH, request).await?;
        deletion::check(client, &replay.retained_query(), replay.spans() / 4 * 3).await;
    }
    deletion::until_erased(client).await?;
    client.until(&Count::of_spans(&replay.retained_query()), replay.spans() / 4 * 3).await
}

/// The progress of one tenant through the windows of the past.
struct Replay<'a> {
    client: Client<'a>,
    round: Duration,
    first: Window,
    /// The number of windows that have been started.
    rounds: u64,
    rounds_max: u64,
}

impl<'a> Replay<'a> {
    /// Starts early enough to end two days ago.
    fn new(client: Client<'a>, time: Duration, round: Duration) -> Self {
        let rounds_max = time.as_secs() / round.as_secs() + 1;
        let first = Window(Window::of(client.shared.begun_unix_nano() - 2 * DAY).0 - rounds_max);
        Replay { client, round, first, rounds: 0, rounds_max }
    }

    /// Waits for the next round, and returns its window; `None` once the faults have ended.
    async fn next(&mut self) -> Option<Window> {
        if self.rounds > 0 {
            self.client.shared.sleep_in_work(self.round).await;
            if self.client.shared.phase() != Phase::Work || self.rounds == self.rounds_max {
                return None;
            }
        }
        self.rounds += 1;
        Some(Window(self.first.0 + self.rounds - 1))
    }

    /// Returns the times, in Unix nanoseconds, of the windows whose spans have not expired.
    fn retained(&self) -> Range<u64> {
        let start = |round| Window(self.first.0 + round).start_unix_nano();
        start(self.rounds.saturating_sub(RETAINED_WINDOWS))..start(self.rounds)
    }

    /// Returns the query parameters that select those windows.
    fn retained_query(&self) -> String {
        let Range { start, end } = self.retained();
        format!("start={start}&end={end}")
    }

    /// Returns the number of spans that were written to those windows.
    fn spans(&self) -> u64 {
        self.rounds.min(RETAINED_WINDOWS) * WINDOW_SPANS
    }

    /// Writes the spans of the current window, and lets those of the oldest one expire.
    async fn write_spans(&self, window: Window) -> Result<(), LivenessFailure> {
        let client = self.client;
        let span = |number: u64| Span {
            id: self.rounds * WINDOW_SPANS + number,
            start_unix_nano: window.start_unix_nano() + 30 * MINUTE + number * SECOND,
            has_failed: number.is_multiple_of(4),
        };
        client.write_spans(&Vec::from_iter((0..WINDOW_SPANS).map(span))).await?;
        client.set_retention(client.tenant, Signal::Traces, client.hours_since(self.retained().start)).await
    }
}
