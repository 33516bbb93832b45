//! The workload for guarantee P13: if the stored data shows a fault, each matching destination is told.
//!
//! A tenant reports faults on time, late and out of order, and its [receivers](receivers::Receivers) fail. The messages that they
//! accept must agree with an independent [model](model::Model). All times are Unix milliseconds.

mod model;
mod receivers;

use std::cell::RefCell;
use std::ops::Range;
use std::time::{Duration, UNIX_EPOCH};

use oteld_api::notifications::{ADMIN_DESTINATIONS_PREFIX, SILENCES_PATH};
use oteld_api::rules::CHANGE_RULES_PATH;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use self::model::{INTERVAL_MS, Model, Point, Recipient, Rule};
use self::receivers::{FULL_MAILBOX, GONE_WEBHOOK, HOST, MAIL_PORT, Receivers, webhook_url};
use super::client::{Client, Count, attribute, first_sample, resource};
use super::{LivenessFailure, describe_failures};
use crate::clients::Shared;

const HOUR_MS: u64 = 3_600_000;
/// Covers several pauses between revisions, which grow with the latency of the network, and the retries of a delivery.
const DELAY_MAX: Duration = Duration::from_mins(4);
/// `DestinationFailing` fires, and the steps before a restart of all fronts are revised, this long after that restart.
const RECOVERY: Duration = Duration::from_mins(5);
/// Each evaluation records this number minus its faults, so a correction lowers its sample.
const CALM: u64 = 100;

const PAGER: Recipient = Recipient { name: "pager", team: None };
/// Its destination has a wrong URL while faults are injected.
const REPAIRED: Recipient = Recipient { name: "repaired", team: Some("web") };
/// An email describes only ten alerts, so the rules of this team have few.
const MAILBOX: Recipient = Recipient { name: "team@example.org", team: Some("mail") };
const FULL: Recipient = Recipient { name: FULL_MAILBOX, ..MAILBOX };

/// Runs the workload until all messages have arrived. Returns the liveness failures.
pub(in crate::clients) async fn run(shared: &Shared) -> Vec<String> {
    let writes = RefCell::default();
    let receivers = Receivers::new(shared.env.clone(), shared.recorder.clone());
    let client = Client::new(shared, &writes, "alerts", DELAY_MAX);
    let mut tenant = Tenant { client, receivers: &receivers, model: Model::default() };
    let failures = tokio::select! {
        biased;
        served = receivers.serve() => vec![format!("the receivers have stopped: {served:?}")],
        outcome = tenant.run() => describe_failures([outcome]),
    };
    tenant.check_accepted();
    failures
}

fn rules() -> Vec<Rule> {
    let brief = |name, team, metric| Rule { name, team, metric, window_ms: INTERVAL_MS, ..Rule::default() };
    vec![
        brief("Fault", "web", "fault"),
        Rule { above: 6, ..brief("Severe", "web", "fault") },
        Rule { window_ms: 5 * INTERVAL_MS, for_ms: 2 * INTERVAL_MS, ..brief("Slow", "mail", "delay") },
        Rule { window_ms: HOUR_MS, ..brief("Outage", "mail", "outage") },
        Rule { limit: 3, ..brief("Storm", "web", "storm") },
        Rule { limit: 3, ..brief("LateStorm", "web", "late_storm") },
        Rule { is_one_to_one: true, window_ms: HOUR_MS, ..brief("Stuck", "mail", "twin") },
        Rule { is_one_to_one: true, ..brief("Gap", "web", "twin") },
    ]
}

/// Returns a rule file with a group for each rule, so that the fronts share them.
fn rule_file(rules: &[Rule]) -> String {
    let seconds = |ms: u64| format!("{}s", ms / 1000);
    let group = |name: &str, limit: usize, rule: Value| json!({ "name": name, "interval": seconds(INTERVAL_MS), "limit": limit, "rules": [rule] });
    let alerting = |rule: &Rule| {
        let mut expr =
            format!("(max_over_time({}[{}]) > {})", rule.metric, seconds(rule.window_ms), rule.above);
        if rule.is_one_to_one {
            expr = format!("{expr} + on() {expr}");
        }
        let alert = json!({ "alert": rule.name, "expr": expr, "for": seconds(rule.for_ms), "labels": { "team": rule.team } });
        group(rule.name, rule.limit, alert)
    };
    let expr = format!("{CALM} - (sum(count_over_time(fault[{}])) or vector(0))", seconds(INTERVAL_MS));
    let recording = group("calm", 0, json!({ "record": "calm", "expr": expr }));
    json!({ "groups": Vec::from_iter(rules.iter().map(alerting).chain([recording])) }).to_string()
}

struct Tenant<'a> {
    client: Client<'a>,
    receivers: &'a Receivers,
    model: Model,
}

impl Tenant<'_> {
    async fn run(&mut self) -> Result<(), LivenessFailure> {
        let loaded_ms = self.configure().await?;
        self.report_faults(loaded_ms + 2 * INTERVAL_MS).await?;
        self.save_webhook(&REPAIRED, REPAIRED.name).await?;
        self.overwhelm_rules().await?;
        if !self.until_told(&[PAGER, REPAIRED, MAILBOX], RECOVERY + DELAY_MAX).await {
            return Ok(());
        }

        // A new owner revises all steps, and a late alert those after it. Only the change log reveals this fault.
        self.report("fault", loaded_ms + 1, 1).await?;
        self.receivers.is_mailbox_full.set(false);
        if !self.until_told(&[PAGER, REPAIRED, MAILBOX, FULL], DELAY_MAX).await {
            return Ok(());
        }
        let query = format!("count_over_time(calm%5B1h%5D)*{CALM}-sum_over_time(calm%5B1h%5D)");
        let path = format!("/prometheus/api/v1/query?query={query}");
        let faults = self.model.points.iter().filter(|point| point.metric == "fault").count();
        self.client
            .until(&Count { what: "faults in a recorded series", path, of: first_sample }, faults as u64)
            .await
    }

    /// Creates the destinations, the rules, and three silenced outages. Returns a time at which the rules were loaded.
    async fn configure(&mut self) -> Result<u64, LivenessFailure> {
        self.save_webhook(&PAGER, PAGER.name).await?;
        self.save_webhook(&REPAIRED, GONE_WEBHOOK).await?;
        let to = [FULL.name, MAILBOX.name];
        let email = json!({ "type": "email", "to": to, "from": "oteld@example.org", "host": HOST, "port": MAIL_PORT, "security": "none" });
        self.save_destination("mail", MAILBOX.team, email).await?;
        self.model.destinations = vec![PAGER.name, REPAIRED.name, "mail"];
        self.model.failing_destinations.push("mail");

        self.model.rules = rules();
        self.model.recording_rules.push("calm");
        let loaded_ms = self.load_rules().await?;
        self.model.rules.iter_mut().for_each(|rule| rule.loaded_ms = loaded_ms);
        // The first silence ends, the second begins after its alert was announced, and the third outlasts the run.
        for Range { start, end } in [0..60_000, 80_000..90_000, 0..HOUR_MS] {
            let now_ms = self.now_ms();
            self.silence_next_series(now_ms + start..now_ms + end).await?;
            self.report("outage", self.now_ms() + 1, 1).await?;
        }
        Ok(loaded_ms)
    }

    /// Reports faults from `first_ms` on while the cluster has faults of its own, and edits a rule meanwhile.
    async fn report_faults(&mut self, first_ms: u64) -> Result<(), LivenessFailure> {
        let shared = self.client.shared;
        let mut is_edited = false;
        let mut delays = 0;
        while self.client.pause().await {
            let Some(elapsed_ms) = self.now_ms().checked_sub(first_ms) else { continue };
            let time_ms = if shared.one_in(3) {
                first_ms + shared.env.random.in_range(0..elapsed_ms + 1)
            } else {
                self.upcoming_ms()
            };
            if delays < 4 && shared.one_in(8) {
                delays += 1;
                self.report("delay", time_ms, 1).await?;
            } else {
                self.report("fault", time_ms, 1).await?;
            }
            if !is_edited && elapsed_ms > 4_000 {
                is_edited = true;
                self.model.rules[1].above = 2;
                self.model.rules[1].loaded_ms = self.load_rules().await?;
            }
        }
        Ok(())
    }

    /// Causes storms and errors, in current and in past steps. A restart would announce all alerts of a storm.
    async fn overwhelm_rules(&mut self) -> Result<(), LivenessFailure> {
        sleep(Duration::from_secs(10)).await;
        let past_ms = self.now_ms();
        self.report("storm", self.upcoming_ms(), 5).await?;
        sleep(Duration::from_secs(10)).await;
        self.report("late_storm", past_ms, 5).await?;
        self.report("twin", past_ms, 2).await
    }

    /// Waits until `recipients` are owed nothing, or records violations. Returns whether they have been told in time.
    async fn until_told(&self, recipients: &[Recipient], wait: Duration) -> bool {
        let deadline = Instant::now() + wait;
        loop {
            let owed = |recipient: &Recipient| {
                let owed = self.model.owed(recipient, &self.receivers.notices.borrow(), self.now_ms());
                (!owed.is_empty()).then(|| format!("has not told {} of {}", recipient.name, owed.join(", ")))
            };
            let debts = Vec::from_iter(recipients.iter().filter_map(owed));
            if debts.is_empty() || Instant::now() >= deadline {
                debts.iter().for_each(|what| self.client.record_violation("P13", what));
                return debts.is_empty();
            }
            sleep(Duration::from_secs(2)).await;
        }
    }

    /// Records a violation for the first wrong message of each recipient.
    fn check_accepted(&self) {
        let notices = self.receivers.notices.borrow();
        for recipient in [PAGER, REPAIRED, MAILBOX, FULL] {
            let mut own = notices.iter().filter(|notice| notice.recipient == recipient.name);
            if let Some((notice, reason)) =
                own.find_map(|of| Some((of, self.model.objection(&recipient, of)?)))
            {
                self.client.record_violation("P13", &format!("has sent {notice:?}, although {reason}"));
            }
        }
    }

    /// Writes one point for each of `count` new series.
    async fn report(
        &mut self,
        metric: &'static str,
        time_ms: u64,
        count: usize,
    ) -> Result<(), LivenessFailure> {
        let mut points = Vec::new();
        for _ in 0..count {
            let id = self.model.points.len() as u64;
            let value = self.client.shared.env.random.in_range(1..10);
            self.model.points.push(Point { metric, id, time_ms, value });
            let attributes = [attribute("id", &id.to_string())];
            let time = (time_ms * 1_000_000).to_string();
            points
                .push(json!({ "timeUnixNano": time, "asInt": value.to_string(), "attributes": attributes }));
        }
        let scopes = json!([{ "metrics": [{ "name": metric, "gauge": { "dataPoints": points } }] }]);
        let body = json!({ "resourceMetrics": [{ "resource": resource("shop"), "scopeMetrics": scopes }] });
        self.client.acknowledgement("/v1/metrics", &body, false).await?;
        tracing::info!(target: "jepsen", last = ?self.model.points.last(), count, "reported points");
        Ok(())
    }

    /// Returns the time of the acknowledgement.
    async fn load_rules(&self) -> Result<u64, LivenessFailure> {
        let files = json!({ "alerts.yaml": rule_file(&self.model.rules) });
        let load = json!({ "tenant": self.client.tenant, "load": files, "language": "promql" });
        self.client.change(CHANGE_RULES_PATH, load).await?;
        Ok(self.now_ms())
    }

    async fn silence_next_series(&mut self, time_ms: Range<u64>) -> Result<(), LivenessFailure> {
        let id = self.model.points.len() as u64;
        let start = humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(time_ms.start));
        let duration = format!("{}s", (time_ms.end - time_ms.start) / 1000);
        let silence = json!({ "selector": format!("id=\"{id}\""), "starts_at": start.to_string(), "duration": duration });
        self.model.silences.insert(id, time_ms);
        self.client.change(SILENCES_PATH, silence).await
    }

    async fn save_webhook(&self, recipient: &Recipient, path: &str) -> Result<(), LivenessFailure> {
        self.save_destination(
            recipient.name,
            recipient.team,
            json!({ "type": "webhook", "url": webhook_url(path) }),
        )
        .await
    }

    async fn save_destination(
        &self,
        name: &str,
        team: Option<&str>,
        channel: Value,
    ) -> Result<(), LivenessFailure> {
        let selector = team.map(|team| format!("team=\"{team}\"")).unwrap_or_default();
        let options = json!({ "selector": selector, "group_interval": "2s" });
        let path = format!("{ADMIN_DESTINATIONS_PREFIX}{}/{name}", self.client.tenant);
        self.client.change(&path, json!({ "channel": channel, "options": options, "replace": true })).await
    }

    fn now_ms(&self) -> u64 {
        self.client.shared.env.clock.now_unix_nanos() / 1_000_000
    }

    /// Returns an event time whose points arrive before they are evaluated, unless their write is repeated.
    fn upcoming_ms(&self) -> u64 {
        self.now_ms() + 200
    }
}
