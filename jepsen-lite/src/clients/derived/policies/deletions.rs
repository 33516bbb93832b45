//! Tenants that delete rows by query, lift the deletions, and restore earlier backups.

use oteld_api::admin::RETENTION_PATH;
use oteld_api::admin::deletion::DELETIONS_PATH;
use oteld_types::Window;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::super::client::{Acknowledgement, Client, Count, PATIENCE, PAUSE};
use super::super::deletion::until_erased;
use super::super::{DAY, LivenessFailure, MINUTE, SERVICES, TODAY};
use super::ERASED_USER;
use super::model::{Coverage, Row};
use super::tenant::Tenant;
use crate::clients::backup;

const USERS: u64 = 3;

/// Returns a row of each user, in the first nanoseconds of a minute.
fn rows_at(minute_unix_nano: u64) -> Vec<Row> {
    (0..USERS).map(|user| Row { time_unix_nano: minute_unix_nano + user, user }).collect()
}

fn user_in_minute(user: u64, minute_unix_nano: u64) -> Coverage {
    Coverage { time_unix_nano: minute_unix_nano..minute_unix_nano + MINUTE, user: Some(user) }
}

/// Lifts a deletion as soon as it is erased.
async fn lift(tenant: &Tenant<'_>, deletion: &Acknowledgement) -> Result<(), LivenessFailure> {
    until_erased(tenant.client).await?;
    let deadline = Instant::now() + PATIENCE;
    while !tenant.try_lift(deletion).await {
        if Instant::now() >= deadline {
            return Err(LivenessFailure::NotReached {
                tenant: tenant.client.tenant,
                what: "a deletion is lifted",
            });
        }
        sleep(PAUSE).await;
    }
    Ok(())
}

/// Writes a minute after another. In some, it deletes a user, and later lifts that and sends the same request again.
pub(super) async fn correct(tenant: &Tenant<'_>) -> Result<(), LivenessFailure> {
    let client = tenant.client;
    let mut minute = TODAY - 3 * Window::NANOS;
    let mut liftable: Vec<(Acknowledgement, u64)> = Vec::new();
    while client.pause().await {
        if client.shared.one_in(4) {
            minute += MINUTE;
            let has_failed = tenant.write(&rows_at(minute)).await?;
            if client.shared.one_in(2) {
                let user = client.shared.env.random.in_range(0..USERS);
                let deletion = tenant.delete(&user_in_minute(user, minute)).await?;
                // Only the front that acknowledged the deletion is certain to know it.
                let late = [Row { time_unix_nano: minute + USERS, user }];
                if tenant.try_write(&deletion.front, &late).await == Some(0) {
                    client.record_violation(
                        "D3",
                        &format!("had {late:?} acknowledged, which a deletion covers"),
                    );
                }
                // After a lift, a delayed attempt would be a new write or deletion.
                if !has_failed && !deletion.was_repeated {
                    liftable.push((deletion, minute));
                }
            }
        } else if let Some((deletion, minute)) = liftable.first()
            && client.shared.one_in(3)
            && tenant.try_lift(deletion).await
        {
            tenant.check().await;
            tenant.write(&rows_at(*minute)).await?;
            liftable.remove(0);
        }
        tenant.check().await;
    }
    tenant.verify().await
}

/// Takes a backup. After the faults, deletes two users, lifts that, writes one of them again, and restores the backup.
pub(super) async fn restore_over_lifts(tenant: &Tenant<'_>) -> Result<(), LivenessFailure> {
    let shared = tenant.client.shared;
    let minutes = [1, 2].map(|number| TODAY - 4 * Window::NANOS + number * MINUTE);
    for minute in minutes {
        tenant.write(&rows_at(minute)).await?;
    }
    let backup = backup::create(shared).await?;
    tenant.watch().await;

    let deletions = [
        tenant.delete(&user_in_minute(0, minutes[0])).await?,
        tenant.delete(&user_in_minute(0, minutes[1])).await?,
    ];
    if deletions.iter().any(|deletion| deletion.was_repeated) {
        // Let the other attempts end.
        sleep(tenant.client.catch_up_max / 2).await;
    }
    for deletion in &deletions {
        lift(tenant, deletion).await?;
    }
    tenant.write(&rows_at(minutes[1])).await?;
    tenant.verify().await?;
    backup::restore_rows(shared, &backup, tenant.client.tenant).await?;
    tenant.verify().await
}

/// Keeps writing late rows of the [`ERASED_USER`], some of them ahead of their time, and deletes them after the faults.
pub(super) async fn erase(tenant: &Tenant<'_>) -> Result<(), LivenessFailure> {
    let client = tenant.client;
    let ahead = TODAY + 4 * Window::NANOS;
    let both = |time_unix_nano| {
        [Row { time_unix_nano, user: ERASED_USER }, Row { time_unix_nano: time_unix_nano + 1, user: 0 }]
    };
    tenant.write(&both(ahead)).await?;
    let mut minute = 0;
    while client.pause().await {
        minute += 1;
        tenant.write(&both(TODAY - (5 + minute % 4) * Window::NANOS + minute * MINUTE)).await?;
    }
    tenant.delete(&Coverage { time_unix_nano: 0..TODAY + DAY, user: Some(ERASED_USER) }).await?;
    until_erased(client).await?;
    tenant.verify().await
}

/// Deletes one day of two series while their rollups are being built.
pub(super) async fn delete_rollups(client: Client<'_>) -> Result<(), LivenessFailure> {
    let days = [TODAY - 3 * DAY, TODAY - 2 * DAY];
    for day in days {
        client.write_points(day + MINUTE).await?;
    }
    client
        .change(RETENTION_PATH, json!({ "signal": "rollups-1h", "keep": "1y", "tenant": client.tenant }))
        .await?;
    let count = Count::of_rollups();
    while client.pause().await && !client.shared.one_in(25) {}
    client.check(&count, 2 * SERVICES).await;
    let request = json!({
        "tenant": client.tenant,
        "signal": "metrics",
        "query": r#"load{job=~"0|1"}"#,
        "start_unix_nano": days[1],
        "end_unix_nano": days[1] + DAY,
    });
    client.change(DELETIONS_PATH, request).await?;
    while client.pause().await {
        if client.shared.one_in(5) {
            client.check(&count, 2 * SERVICES - 2).await;
        }
    }
    client.until(&count, 2 * SERVICES - 2).await
}
