//! The requests of a tenant with policies. Each updates the model before it is sent, and after it is acknowledged.

use std::cell::RefCell;
use std::collections::BTreeSet;

use oteld_api::admin::deletion::{DELETIONS_PATH, LIFT_PATH};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::super::client::{Acknowledgement, Client, PATIENCE, PAUSE, resource};
use super::super::{DAY, LivenessFailure, TODAY};
use super::model::{Contradiction, Coverage, Model, Presence, Row};
use super::{ERASED_USER, ERASED_WORD};
use crate::clients::Front;
use crate::history::evidence;

const LOGS_PATH: &str = "/v1/logs";

/// A tenant, whose requests are sequential.
pub(super) struct Tenant<'a> {
    pub(super) client: Client<'a>,
    pub(super) model: RefCell<Model>,
    /// The incompressible bytes in each line.
    pub(super) padding_bytes: u64,
}

/// Returns the LogQL query that selects the lines of a user.
pub(super) fn user_query(user: u64) -> String {
    format!(r#"{{service_name="shop"}} |= "user={user} ""#)
}

fn rejected(body: &Value) -> u64 {
    let count = &body["partialSuccess"]["rejectedLogRecords"];
    count.as_u64().or_else(|| count.as_str()?.parse().ok()).unwrap_or(0)
}

impl<'a> Tenant<'a> {
    pub(super) fn new(client: Client<'a>) -> Self {
        Tenant { client, model: RefCell::default(), padding_bytes: 0 }
    }

    pub(super) fn export(&self, rows: &[Row]) -> Value {
        let record = |&Row { time_unix_nano, user }: &Row| {
            let word = if user == ERASED_USER { ERASED_WORD } else { "" };
            let noise =
                |part: u64| format!("{:032x}", xxh3_128_with_seed(&part.to_le_bytes(), time_unix_nano));
            let padding: String = (0..self.padding_bytes / 16).map(noise).collect();
            let line = format!("user={user} {word} {padding}");
            json!({ "timeUnixNano": time_unix_nano.to_string(), "body": { "stringValue": line } })
        };
        let scopes = json!([{ "logRecords": Vec::from_iter(rows.iter().map(record)) }]);
        json!({ "resourceLogs": [{ "resource": resource("shop"), "scopeLogs": scopes }] })
    }

    /// Writes rows that no policy covers, or that of a lifted deletion. Returns whether an attempt failed.
    pub(super) async fn write(&self, rows: &[Row]) -> Result<bool, LivenessFailure> {
        self.model.borrow_mut().set(rows, Presence::Unknown);
        let deadline = Instant::now() + PATIENCE;
        let mut has_failed = false;
        // A front that has not learned of a lift yet still rejects the rows.
        while Instant::now() < deadline {
            let Acknowledgement { body, was_repeated, .. } =
                self.client.acknowledgement(LOGS_PATH, &self.export(rows), false).await?;
            has_failed |= was_repeated;
            if rejected(&body) == 0 {
                self.model.borrow_mut().set(rows, Presence::Required);
                return Ok(has_failed);
            }
            sleep(PAUSE).await;
        }
        self.client
            .record_violation("P12", &format!("cannot write {rows:?}, although no policy covers them"));
        Ok(true)
    }

    /// Sends rows once. Returns the number of rejected ones; `None` if the write is not acknowledged.
    pub(super) async fn try_write(&self, front: &Front, rows: &[Row]) -> Option<u64> {
        let response = self.client.post_once(front, LOGS_PATH, &self.export(rows), false).await.ok()?;
        (response.status == 200)
            .then(|| rejected(&serde_json::from_slice(&response.body).unwrap_or_default()))
    }

    /// Sets a retention period, a rule or a size limit, which takes effect at some later time.
    pub(super) async fn set_policy(
        &self,
        path: &str,
        body: Value,
        coverage: &Coverage,
    ) -> Result<(), LivenessFailure> {
        self.model.borrow_mut().release(coverage);
        self.client.change(path, body).await
    }

    /// Deletes the rows of a user.
    pub(super) async fn delete(&self, coverage: &Coverage) -> Result<Acknowledgement, LivenessFailure> {
        let request = json!({
            "tenant": self.client.tenant,
            "signal": "logs",
            "query": user_query(coverage.user.expect("a deletion selects one user")),
            "start_unix_nano": coverage.time_unix_nano.start,
            "end_unix_nano": coverage.time_unix_nano.end,
        });
        self.model.borrow_mut().release(coverage);
        let acknowledgement = self.client.acknowledgement(DELETIONS_PATH, &request, true).await?;
        self.model.borrow_mut().forbid(coverage);
        Ok(acknowledgement)
    }

    /// Asks once to lift a deletion, and returns whether that succeeded.
    pub(super) async fn try_lift(&self, deletion: &Acknowledgement) -> bool {
        let request = json!({ "ids": [deletion.body["id"]] });
        let response = self.client.post_once(self.client.some_front(), LIFT_PATH, &request, true).await;
        let is_lifted = response.is_ok_and(|response| response.status == 200);
        if is_lifted {
            self.client.shared.count(evidence::LIFTS);
        }
        is_lifted
    }

    /// Reads all rows, and records a violation if they contradict the model. Returns their times; `None` unless the
    /// response is complete.
    pub(super) async fn check(&self) -> Option<BTreeSet<u64>> {
        let [start, end] = [TODAY - 20 * DAY, TODAY + DAY];
        let path = format!(
            "/loki/api/v1/query_range?query=%7Bservice_name%3D%22shop%22%7D&start={start}&end={end}&limit=10000"
        );
        let body = self.client.read(&path).await?;
        let streams = body["data"]["result"].as_array()?.iter();
        let entries = streams.filter_map(|stream| stream["values"].as_array()).flatten();
        let found = entries.map(|entry| entry[0].as_str()?.parse().ok()).collect::<Option<_>>()?;
        self.client.shared.count(evidence::POLICY_READS);
        match self.model.borrow().contradiction(&found) {
            Some(Contradiction::Vanished(row)) => {
                self.client.record_violation("P12", &format!("lacks {row:?}, which no policy covers"));
            }
            Some(Contradiction::Returned(row)) => {
                self.client.record_violation("D2", &format!("has {row:?}, which was deleted"));
            }
            None => {}
        }
        Some(found)
    }

    /// Checks the rows until a complete response has none that `is_due` to vanish.
    pub(super) async fn until_gone(
        &self,
        what: &'static str,
        is_due: impl Fn(u64) -> bool,
    ) -> Result<(), LivenessFailure> {
        let deadline = Instant::now() + self.client.catch_up_max;
        while Instant::now() < deadline {
            if self.check().await.is_some_and(|found| !found.into_iter().any(&is_due)) {
                return Ok(());
            }
            sleep(PAUSE).await;
        }
        Err(LivenessFailure::NotReached { tenant: self.client.tenant, what })
    }

    /// Checks one complete response.
    pub(super) async fn verify(&self) -> Result<(), LivenessFailure> {
        self.until_gone("a response is complete", |_| false).await
    }

    /// Checks the rows now and then, until the faults have ended.
    pub(super) async fn watch(&self) {
        while self.client.pause().await {
            if self.client.shared.one_in(5) {
                self.check().await;
            }
        }
    }
}
