//! Tenants whose rows expire by a period, a rule or a size limit.

use oteld_api::admin::RETENTION_PATH;
use oteld_api::admin::deletion::DELETIONS_PATH;
use oteld_api::usage::SIZE_LIMIT_PATH;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::super::client::PAUSE;
use super::super::{DAY, LivenessFailure, MINUTE, TODAY};
use super::SIZE_LIMIT_NOTICE;
use super::model::{Coverage, Presence, Row};
use super::tenant::{Tenant, user_query};
use crate::history::evidence;

/// All these tenants have rows of the same days, so that they share segments.
pub(super) const DAYS_AGO: [u64; 4] = [1, 3, 5, 7];
/// The periods keep the first two of these days.
const PERIOD: &str = "4d";
const PERIOD_START: u64 = TODAY - 4 * DAY;

/// A tenant's few rows take less than this, even if each replica keeps every request in a segment of its own.
const GENEROUS_BYTES: u64 = 40_000;
/// The incompressible bytes of each line of a large tenant.
pub(super) const LARGE_LINE_BYTES: u64 = 12_000;

const EVERYTHING: Coverage = Coverage { time_unix_nano: 0..u64::MAX, user: None };

pub(super) fn rows_of(days_ago: u64) -> [Row; 2] {
    [0, 1].map(|user| Row { time_unix_nano: TODAY - days_ago * DAY + MINUTE + user, user })
}

fn period_request(tenant: &Tenant<'_>, keep: &str) -> Value {
    json!({ "signal": "logs", "keep": keep, "tenant": tenant.client.tenant, "may_delete": true })
}

fn limit_request(tenant: &Tenant<'_>, bytes_max: Option<u64>) -> Value {
    json!({ "tenant": tenant.client.tenant, "bytes_max": bytes_max, "is_confirmed": true })
}

/// Waits for a random time within the faults.
async fn hesitate(tenant: &Tenant<'_>) {
    while tenant.client.pause().await && !tenant.client.shared.one_in(25) {}
}

/// Sets a policy and undoes it. If the faults let that happen within the notice, no row may be missing.
async fn undo_within_notice(
    tenant: &Tenant<'_>,
    path: &str,
    set: &Value,
    undo: Value,
    coverage: &Coverage,
) -> Result<(), LivenessFailure> {
    let client = tenant.client;
    // The model is also that of backups, which restore the policy but not its removal.
    let before = tenant.model.borrow().clone();
    tenant.model.borrow_mut().release(coverage);
    let since = Instant::now();
    let set = client.acknowledgement(path, set, true).await?;
    sleep(SIZE_LIMIT_NOTICE / 2).await;
    client.change(path, undo).await?;
    // Clocks drift by up to 5 %.
    if !set.was_repeated && since.elapsed() < SIZE_LIMIT_NOTICE.mul_f64(0.9) {
        Tenant { model: before.into(), ..Tenant::new(client) }.verify().await?;
    }
    Ok(())
}

pub(super) async fn by_period(tenant: &Tenant<'_>) -> Result<(), LivenessFailure> {
    hesitate(tenant).await;
    let old = Coverage { time_unix_nano: 0..PERIOD_START, user: None };
    let set = period_request(tenant, PERIOD);
    undo_within_notice(tenant, RETENTION_PATH, &set, period_request(tenant, "forever"), &old).await?;
    tenant.set_policy(RETENTION_PATH, set, &old).await?;
    tenant.watch().await;
    tenant.until_gone("the period has applied", |time| time < PERIOD_START).await
}

pub(super) async fn by_rule(tenant: &Tenant<'_>) -> Result<(), LivenessFailure> {
    hesitate(tenant).await;
    let old = Coverage { time_unix_nano: 0..PERIOD_START, user: Some(1) };
    let rule =
        json!({ "tenant": tenant.client.tenant, "signal": "logs", "query": user_query(1), "keep": PERIOD });
    tenant.set_policy(DELETIONS_PATH, rule, &old).await?;
    tenant.watch().await;
    let covered = Vec::from_iter(DAYS_AGO.into_iter().flat_map(rows_of).filter(|row| old.has(row)));
    tenant
        .until_gone("the rule has applied", |time| covered.iter().any(|row| row.time_unix_nano == time))
        .await
}

/// Has a size limit that only the rows of its neighbours exceed.
pub(super) async fn within_limit(tenant: &Tenant<'_>) -> Result<(), LivenessFailure> {
    let since = Instant::now();
    tenant.client.change(SIZE_LIMIT_PATH, limit_request(tenant, Some(GENEROUS_BYTES))).await?;
    tenant.watch().await;
    sleep((2 * SIZE_LIMIT_NOTICE).saturating_sub(since.elapsed())).await;
    tenant.verify().await
}

/// Sets a size limit that nothing fits, and removes it within the notice, if the faults allow that. Then sets it again.
pub(super) async fn beyond_limit(tenant: &Tenant<'_>) -> Result<(), LivenessFailure> {
    let client = tenant.client;
    hesitate(tenant).await;
    let set = limit_request(tenant, Some(1));
    undo_within_notice(tenant, SIZE_LIMIT_PATH, &set, limit_request(tenant, None), &EVERYTHING).await?;
    client.change(SIZE_LIMIT_PATH, set).await?;
    tenant.watch().await;
    // After a catch-up, a segment may not count for an hour, which spares the newest windows. Any other one expires the oldest.
    tenant.until_gone("the size limit has applied", |time| time < TODAY - (DAYS_AGO[3] - 1) * DAY).await
}

/// Fills the disk with the rows of `large`, which share their segments with those of `small`. A period must then free it.
pub(super) async fn free_full_disk(small: &Tenant<'_>, large: &Tenant<'_>) -> Result<(), LivenessFailure> {
    /// The disk counts as full after so many failed writes in a row, and as freed after twice as many successful ones.
    const WRITES: u64 = 15;

    let client = large.client;
    let row = |days_ago: u64, number: u64| [Row { time_unix_nano: TODAY - days_ago * DAY + number, user: 0 }];
    let mut failures = 0;
    for number in 1.. {
        for tenant in [small, large] {
            let is_stored = tenant.try_write(client.some_front(), &row(7, number)).await.is_some();
            tenant
                .model
                .borrow_mut()
                .set(&row(7, number), if is_stored { Presence::Required } else { Presence::Unknown });
            failures = if is_stored && tenant.client.tenant == client.tenant {
                0
            } else {
                failures + u64::from(!is_stored)
            };
        }
        if failures >= WRITES {
            break;
        }
        sleep(PAUSE / 4).await;
    }
    client.shared.count(evidence::DISKS_FILLED);

    let mut at_once = period_request(large, PERIOD);
    at_once["is_immediate"] = true.into();
    large.set_policy(RETENTION_PATH, at_once, &EVERYTHING).await?;
    let deadline = Instant::now() + client.catch_up_max;
    let mut written = 0;
    while written < 2 * WRITES {
        if large.try_write(client.some_front(), &row(1, written)).await.is_some() {
            large.model.borrow_mut().set(&row(1, written), Presence::Required);
            written += 1;
        } else if Instant::now() >= deadline {
            client.record_violation(
                "P12",
                "cannot write, although a period has expired most rows on the full disk",
            );
            break;
        }
        sleep(PAUSE / 4).await;
    }
    small.verify().await?;
    large.verify().await
}
