//! Workloads for derived data: rollups, service statistics, tail sampling, rules and deletions.
//!
//! Each has its own tenant and one writer, which retries a write until it is acknowledged. The writer therefore knows the
//! value of every query, and any response without a warning must have it.

pub(super) mod alerts;
mod client;
pub(super) mod continuous;
mod deletion;
mod expiry;
pub(super) mod policies;
mod rules;
mod restored;

use std::cell::RefCell;

use oteld_api::admin::sampling::SAMPLING_PATH;
use oteld_api::admin::{COMPARE_PATH, RETENTION_PATH};
use oteld_env::clock::SIMULATION_EPOCH_NANOS;
use oteld_types::Window;
use serde_json::json;

use self::client::{ALL_TIMES, Client, Count, Span};
use super::Shared;
use super::backup::BackupError;
use super::exchange::{HttpResponse, RequestError};

/// The start of the simulation, which is midnight.
const TODAY: u64 = SIMULATION_EPOCH_NANOS;
const MINUTE: u64 = 60_000_000_000;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

const ROLLUPS: &str = "rollups";
const STATISTICS: &str = "statistics";
const SAMPLING: &str = "sampling";
const DELETION: &str = "deletion";
const RULES: &str = "rules";

/// The number of services of a write of points, which spreads it over the shards.
const SERVICES: u64 = 16;
/// The number of windows to tail sample. Each has one failed trace and three others.
const SAMPLED_WINDOWS: u64 = 24;
const SAMPLED_SPANS: u64 = 4 * SAMPLED_WINDOWS;
/// The number of windows that get one span and no late ones. Only a verification repairs their lost statistics.
const SETTLED_WINDOWS: u64 = 8;
const SETTLED_END: u64 = TODAY - 3 * Window::NANOS;
/// The number of minutes that keep receiving late spans. All spans of a minute start at the same time.
const LATE_MINUTES: u64 = 4;

/// The reason a workload could not finish. A wrong value is instead recorded as a violation.
#[derive(Debug, thiserror::Error)]
enum LivenessFailure {
    #[error("cannot post to {path}: {last:?}")]
    NotAcknowledged { path: String, last: Result<HttpResponse, RequestError> },
    #[error("cannot read the number of {what}")]
    CountUnreadable { what: &'static str },
    #[error("cannot read items before they expire: {0}")]
    ExpiringItemsUnreadable(String),
    #[error("cannot back up: the settings were not acknowledged during the faults")]
    SettingsNotAcknowledged,
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error("cannot read the restored rows of tenant {tenant}")]
    RestoredRowsUnreadable { tenant: &'static str },
    #[error("tenant {tenant} did not reach this state in time: {what}")]
    NotReached { tenant: &'static str, what: &'static str },
}

/// Runs the workloads until the faults have ended and all jobs have caught up. Returns the liveness failures.
pub(super) async fn run(shared: &Shared) -> Vec<String> {
    let catch_up_max = shared.plan.recover_max;
    let writes = RefCell::default();
    let client = |tenant| Client::new(shared, &writes, tenant, catch_up_max);
    let outcomes = tokio::join!(
        rollups(client(ROLLUPS)),
        statistics(client(STATISTICS)),
        tail_sampling(client(SAMPLING)),
        deletion::run(client(DELETION)),
        rules::run(client(RULES), TODAY..TODAY + 60 * MINUTE),
        restored::run(client(RULES))
    );
    describe_failures::<6>(outcomes.into())
}

fn describe_failures<const N: usize>(outcomes: [Result<(), LivenessFailure>; N]) -> Vec<String> {
    outcomes.into_iter().filter_map(Result::err).map(|failure| failure.to_string()).collect()
}

/// Counts the points of two days, of which the second keeps receiving late ones.
async fn rollups(client: Client<'_>) -> Result<(), LivenessFailure> {
    let count = Count::of_rollups();
    client.write_points(TODAY - 3 * DAY).await?;
    client.write_points(TODAY - 2 * DAY).await?;
    client
        .change(RETENTION_PATH, json!({ "signal": "rollups-1h", "keep": "1y", "tenant": client.tenant }))
        .await?;
    let mut writes = 2;
    while client.pause().await {
        if client.shared.one_in(15) {
            client.write_points(TODAY - 2 * DAY + writes * 17 * MINUTE).await?;
            writes += 1;
        }
        client.check(&count, writes * SERVICES).await;
    }

    // A comparison of the replicas flushes them, after which the days are built.
    client.read(COMPARE_PATH).await;
    client.until(&Count::of_rollup_days(), 2).await?;
    client.until(&count, writes * SERVICES).await
}

/// Keeps adding late spans to a few minutes.
async fn statistics(client: Client<'_>) -> Result<(), LivenessFailure> {
    let settled = |id| Span { id, start_unix_nano: SETTLED_END - id * Window::NANOS, has_failed: false };
    client.write_spans(&Vec::from_iter((1..=SETTLED_WINDOWS).map(settled))).await?;
    let mut spans = SETTLED_WINDOWS;
    while client.pause().await {
        spans += 1;
        let start = TODAY - 2 * Window::NANOS + client.shared.env.random.in_range(0..LATE_MINUTES) * MINUTE
            - 2 * MINUTE;
        client.write_spans(&[Span { id: spans, start_unix_nano: start, has_failed: false }]).await?;
        client.check(&Count::of_statistics(ALL_TIMES), spans).await;
        check_views(client, spans).await;
    }
    client.until(&Count::of_stored_statistics(), spans).await
}

/// Reads the tenant's `spans` through a selector that hides them, or together with a tenant that has none.
async fn check_views(client: Client<'_>, spans: u64) {
    let count = Count::of_spans(ALL_TIMES);
    if client.shared.one_in(2) {
        Client { selector: Some("{service_name='other'}"), ..client }.check(&count, 0).await;
    } else {
        Client { second_tenant: Some(ROLLUPS), ..client }.check(&count, spans).await;
    }
}

/// Has old windows sampled, which must keep the failed traces and the statistics of all.
async fn tail_sampling(client: Client<'_>) -> Result<(), LivenessFailure> {
    let start = |id: u64| TODAY - (2 + id / 4) * Window::NANOS + (30 + id % 4) * MINUTE;
    let span = |id| Span { id: id + 1, start_unix_nano: start(id), has_failed: id % 4 == 0 };
    client.write_spans(&Vec::from_iter((0..SAMPLED_SPANS).map(span))).await?;
    let policy = json!({ "tail": { "after_seconds": 3600, "others": { "probability": 0 } } });
    client
        .change(
            SAMPLING_PATH,
            json!({ "tenant": client.tenant, "policy": policy, "may_delete": true, "is_immediate": true }),
        )
        .await?;

    while client.pause().await {
        check_sampling(client).await;
    }
    until_sampled(client).await
}

async fn check_sampling(client: Client<'_>) {
    client.check(&Count::of_failed_spans(ALL_TIMES), SAMPLED_WINDOWS).await;
    client.check(&Count::of_statistics(ALL_TIMES), SAMPLED_SPANS).await;
}

async fn until_sampled(client: Client<'_>) -> Result<(), LivenessFailure> {
    client.until(&Count::of_spans(ALL_TIMES), SAMPLED_WINDOWS).await?;
    client.until(&Count::of_failed_spans(ALL_TIMES), SAMPLED_WINDOWS).await?;
    client.until(&Count::of_statistics(ALL_TIMES), SAMPLED_SPANS).await?;
    client.until(&Count::of_stored_statistics(), SAMPLED_SPANS).await
}
