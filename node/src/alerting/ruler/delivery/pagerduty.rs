//! Formats a notification as events of PagerDuty's Events API v2.
//!
//! The alerts of one name and severity share an alert in PagerDuty. A second trigger of an open alert pages nobody, so a more
//! severe one needs its own key.

use oteld_rules::notification::Stage;
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64;

use super::render::{Notification, NotifiedAlert, one_line, plain_text};
use crate::alerting::ruler::timestamp;

pub(super) const DEFAULT_URL: &str = "https://events.pagerduty.com/v2/enqueue";
const SEVERITIES: [&str; 4] = ["critical", "error", "warning", "info"];
const EVENT_BYTES_MAX: usize = 500_000;
const SUMMARY_BYTES_MAX: usize = 1024;

/// Returns an event for each severity of the alerts, the most severe first.
pub(super) fn events(notification: &Notification, routing_key: &str) -> Vec<Value> {
    let mut events = Vec::new();
    for severity in SEVERITIES {
        // An erased alert has lost its severity. PagerDuty ignores the resolution of an unknown key.
        let alerts = notification.alerts.iter().filter(|of| of.is_erased || severity_of(of) == severity);
        let part = Notification { alerts: alerts.cloned().collect(), ..notification.clone() };
        let mut event = match part.alerts.iter().rfind(|alert| alert.stage == Stage::Firing) {
            Some(latest) => trigger(&part, latest),
            None if part.alerts.is_empty() => continue,
            None => json!({ "event_action": "resolve" }),
        };
        event["routing_key"] = routing_key.into();
        event["dedup_key"] = format!("oteld-{:016x}-{severity}", xxh3_64(part.group_key().as_bytes())).into();
        events.push(event);
    }
    events
}

/// An unknown severity counts as an error, which pages with high urgency.
fn severity_of(alert: &NotifiedAlert) -> &'static str {
    let label = alert.labels.get("severity").map_or("", String::as_str);
    SEVERITIES.into_iter().find(|known| known.eq_ignore_ascii_case(label)).unwrap_or("error")
}

fn trigger(notification: &Notification, latest: &NotifiedAlert) -> Value {
    // A phone shows and reads out only the summary.
    let cause = latest.evidence.iter().find(|clue| clue.key == "cause");
    let parts = [
        notification.title(),
        one_line(latest.annotations.get("summary")),
        cause.map(|clue| format!("{}: {}", clue.title, one_line(&clue.text))).unwrap_or_default(),
    ];
    let mut summary = Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty())).join(" - ");
    summary.truncate(summary.floor_char_boundary(SUMMARY_BYTES_MAX));

    let source = ["service_name", "service", "instance"].into_iter().find_map(|name| latest.labels.get(name));
    notification.fitted(EVENT_BYTES_MAX, |paragraphs| {
        // The links of the other alerts are in the details.
        let ends = paragraphs.first().into_iter().chain(paragraphs[1..].last());
        let links = ends.flatten().filter_map(|line| {
            let (caption, url) = line.link.as_ref()?;
            let text = line.lead.strip_suffix(':').unwrap_or(caption);
            Some(json!({ "href": url, "text": text }))
        });
        json!({
            "event_action": "trigger",
            "client": "oteld",
            "payload": {
                "summary": summary,
                "source": source.map_or_else(|| "oteld".to_owned(), |source| one_line(source)),
                "severity": severity_of(latest),
                "timestamp": timestamp(latest.started_at_ms),
                "class": one_line(&notification.name),
                "custom_details": { "alerts": plain_text(paragraphs).trim_end(), "id": notification.hex_id() },
            },
            "links": Vec::from_iter(links),
        })
    })
}

#[cfg(test)]
mod tests {
    use oteld_query::promql::Labels;

    use super::super::render::tests::notification;
    use super::*;

    /// Returns the action and the severity in the key of each event.
    fn actions(notification: &Notification) -> Vec<String> {
        let action = |event: &Value| {
            let severity = event["dedup_key"].as_str().unwrap().rsplit('-').next().unwrap();
            format!("{} {severity}", event["event_action"].as_str().unwrap())
        };
        events(notification, "key").iter().map(action).collect()
    }

    #[test]
    fn each_severity_is_triggered_until_its_last_alert_resolves() {
        assert_eq!(actions(&notification(1)), ["resolve error"]);
        let mut notification = notification(3);
        assert_eq!(actions(&notification), ["trigger error"]);
        for (alert, severity) in notification.alerts.iter_mut().zip(["warning", "Critical", "page"]) {
            alert.labels.insert("severity".into(), severity.into());
        }
        assert_eq!(actions(&notification), ["trigger critical", "trigger error", "resolve warning"]);
        notification.alerts[0].labels.remove("severity");
        notification.alerts[0].is_erased = true;
        assert_eq!(
            actions(&notification),
            ["trigger critical", "trigger error", "resolve warning", "resolve info"]
        );
    }

    #[test]
    fn the_summary_has_the_cause_within_its_limit() {
        let mut notification = notification(2);
        notification.alerts.remove(0);
        let event = &events(&notification, "key")[0];
        assert_eq!(event["payload"]["summary"], "[FIRING:1] Down - It is down - Likely cause: a < b c");
        assert_eq!(event["links"][0], json!({ "href": "http://a/?b&c", "text": "Likely cause" }));
        notification.alerts[0].annotations = Labels::from_iter([("summary", "故".repeat(1000))]);
        let event = &events(&notification, "key")[0];
        assert!((1020..=SUMMARY_BYTES_MAX).contains(&event["payload"]["summary"].as_str().unwrap().len()));
    }
}
