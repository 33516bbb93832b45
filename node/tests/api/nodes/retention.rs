//! Tests time-based retention: every replica deletes a window once it has expired by a majority of the
//! clocks.

use std::collections::BTreeSet;

use oteld::server::Node;
use oteld_api::admin::{CONFIRM_TIME_PATH, ConfirmTime, Verdict};
use oteld_env::Clock;

use super::cluster::{Cluster, SHARDS, stored_logs, until};

pub(super) const HOUR_NANOS: u64 = 3600 * 1_000_000_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_windows_are_permanently_deleted_on_all_replicas() {
    let mut cluster = Cluster::with_retention("4h").await;
    let started = now();
    let old = started - 3 * HOUR_NANOS;
    let young = started + 2 * HOUR_NANOS;
    let both = ["old", "young"].map(str::to_owned).into();
    for (time, text) in [(old, "old"), (young, "young")] {
        assert_eq!(cluster.write_at(time, text).await, None);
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
    let told = until("a late record is rejected", async || cluster.write_at(old, "late").await).await;
    assert_eq!(told, "1 rejected: older than the tenant's retention period or size limit");

    // The restart resets the clocks; expired data must not reappear.
    cluster.restart().await;
    assert_eq!(cluster.lines().await, BTreeSet::from(["young".to_owned()]));
    cluster.stop_front().await;
    for index in 0..3 {
        let rows = stored_logs(&cluster.stop_storage(index).await, 0..SHARDS).await;
        let rows = Vec::from_iter(rows.iter().map(|row| format!("{:?}", row.record.body)));
        assert!(rows.len() == 1 && rows[0].contains("young"), "{rows:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_downtime_keeps_health_but_pauses_retention() {
    let cluster = Cluster::with_retention("4h").await;
    let started = now();
    cluster.floors_reach(1).await;
    cluster.clocks.iter().for_each(|clock| clock.set_offset_nanos(20 * HOUR_NANOS as i64));
    until("retention pauses in a healthy cluster", async || {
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

/// Returns the real time, in Unix nanoseconds.
pub(super) fn now() -> u64 {
    Clock::real().now_unix_nanos()
}

impl Cluster {
    /// Writes a log record and returns the response's `partialSuccess` error message, if any.
    pub(super) async fn write_at(&self, time_unix_nano: u64, text: &str) -> Option<String> {
        let answer = self.log_request(time_unix_nano, text).send().await;
        let answer: serde_json::Value = answer.unwrap().error_for_status().unwrap().json().await.unwrap();
        answer["partialSuccess"]["errorMessage"].as_str().map(str::to_owned)
    }

    /// Confirms the time through the front, and returns the HTTP status.
    async fn confirm_time(&self, time: ConfirmTime) -> u16 {
        let address = self.front().addresses().query.unwrap();
        let answer =
            self.client.post(format!("http://{address}{CONFIRM_TIME_PATH}")).json(&time).send().await;
        answer.unwrap().status().as_u16()
    }

    /// Returns all stored log lines, retrying the query until its result is not partial.
    pub(super) async fn lines(&self) -> BTreeSet<String> {
        let address = self.front().addresses().query.unwrap();
        let start = now() - 20 * HOUR_NANOS;
        let end = now() + 20 * HOUR_NANOS;
        let query = [
            ("query", r#"{service_name="shop"}"#.to_owned()),
            ("start", start.to_string()),
            ("end", end.to_string()),
        ];
        until("a complete answer", async || {
            let url = format!("http://{address}/loki/api/v1/query_range");
            let answer = self.client.get(url).query(&query).send().await.ok()?;
            let answer: serde_json::Value = answer.error_for_status().ok()?.json().await.ok()?;
            if answer["warnings"].as_array().is_some_and(|warnings| !warnings.is_empty()) {
                return None;
            }
            let streams = answer["data"]["result"].as_array()?;
            let values = streams.iter().flat_map(|stream| stream["values"].as_array().unwrap());
            Some(values.map(|value| value[1].as_str().unwrap().to_owned()).collect())
        })
        .await
    }

    /// Returns each storage node's retention floor for logs, in Unix nanoseconds.
    fn floors(&self) -> Vec<u64> {
        let floor = |node: &Node| {
            let readings = node.metrics().read();
            let reading = readings.into_iter().find(|reading| {
                reading.name == "oteld.store.retention_floor"
                    && reading.labels.contains(&("signal", "logs".to_owned()))
            });
            reading.unwrap().value as u64 * 1_000_000_000
        };
        self.storage_nodes().map(floor).collect()
    }

    /// Waits until every storage node's retention floor is at least `unix_nano`.
    async fn floors_reach(&self, unix_nano: u64) {
        until("the floors are raised", async || {
            self.floors().iter().all(|floor| *floor >= unix_nano).then_some(())
        })
        .await;
    }
}
