//! Tests time-based retention: every replica deletes a window once it has expired by a majority of the
//! clocks.

#![allow(clippy::disallowed_methods, reason = "a real cluster in a real directory")]
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test that fails says where")]

mod world;

use std::collections::BTreeSet;

use oteld_api::admin::{ConfirmTime, Verdict};
use world::{Cluster, HOUR_NANOS, now};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_windows_go_on_all_replicas_and_stay_gone() {
    let mut cluster = Cluster::start("4h").await;
    let started = now();
    let (old, young) = (started - 3 * HOUR_NANOS, started + 2 * HOUR_NANOS);
    let both = ["old", "young"].map(str::to_owned).into();
    for (time, text) in [(old, "old"), (young, "young")] {
        assert_eq!(cluster.write(time, text).await, None);
    }
    assert_eq!(cluster.lines().await, both);
    let before = cluster.floors();
    assert!(before.iter().all(|floor| *floor <= started - 4 * HOUR_NANOS), "{before:?}");

    // A single fast clock, even the leader's, has no effect: the retention floor follows the majority.
    cluster.clocks[0].set_offset_nanos(1000 * 24 * HOUR_NANOS as i64);
    for index in [1, 2] {
        cluster.clocks[index].set_offset_nanos(5 * HOUR_NANOS as i64);
    }
    cluster.floors_reach(old + 1).await;
    let expected = now() + HOUR_NANOS;
    assert!(cluster.floors().iter().all(|floor| *floor <= expected), "{:?}", cluster.floors());
    assert_eq!(cluster.lines().await, BTreeSet::from(["young".to_owned()]));

    // The front reports the rejection once it knows the new floor. Resending the request is harmless.
    let told = world::until("a late record is rejected", async || cluster.write(old, "late").await).await;
    assert_eq!(told, "1 rejected: older than the tenant's retention period");

    // The restart resets the clocks; expired data must not reappear.
    cluster.restart().await;
    assert_eq!(cluster.lines().await, BTreeSet::from(["young".to_owned()]));
    for rows in cluster.stop_and_read().await {
        assert!(rows.len() == 1 && rows[0].contains("young"), "{rows:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_long_downtime_the_cluster_is_healthy_and_an_operator_resumes_retention() {
    let cluster = Cluster::start("4h").await;
    let started = now();
    cluster.floors_reach(1).await;
    cluster.clocks.iter().for_each(|clock| clock.set_offset_nanos(20 * HOUR_NANOS as i64));
    world::until("retention pauses in a healthy cluster", async || {
        let status = cluster.status().await;
        (status.verdict == Verdict::Healthy && status.notes.concat().contains("confirm-time")).then_some(())
    })
    .await;
    let confirm = |unix_nano, may_delete| cluster.confirm_time(ConfirmTime { unix_nano, may_delete });
    assert_eq!(confirm(started, true).await, 409, "the operator's clock disagrees");
    assert_eq!(confirm(started + 20 * HOUR_NANOS, false).await, 409, "it deletes data");
    assert!(cluster.floors().iter().all(|floor| *floor < started), "{:?}", cluster.floors());
    assert_eq!(confirm(started + 20 * HOUR_NANOS, true).await, 200);
    cluster.floors_reach(started).await;
}
