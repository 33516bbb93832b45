//! Formats a notification as Alertmanager's webhook payload, as a Slack message and as the text of an email.

use std::collections::BTreeMap;

use oteld_query::promql::Labels;
use oteld_rules::notification::Stage;
use serde_json::{Value, json};

use crate::alerting::ruler::notify::legacy_names;
use crate::alerting::ruler::{TENANT_LABEL, timestamp};

/// The number of alerts that a message for people describes. It only counts the others.
const DESCRIBED_ALERTS_MAX: usize = 10;
/// Longer annotations and labels are cut in a message for people.
const TEXT_CHARACTERS_MAX: usize = 500;
/// Go's zero time, which Alertmanager sends as the end of a firing alert.
const NO_END: &str = "0001-01-01T00:00:00Z";

type Pairs = BTreeMap<String, String>;

pub(super) struct Notification {
    pub id: u64,
    pub tenant: String,
    pub destination: String,
    /// The name of its alerts.
    pub name: String,
    /// Sorted by their start.
    pub alerts: Vec<NotifiedAlert>,
    pub external_url: String,
    pub alerts_url: Option<String>,
    pub silence_url: Option<String>,
}

pub(super) struct NotifiedAlert {
    /// Identifies the episode, and `fingerprint` its labels.
    pub id: u64,
    pub fingerprint: u64,
    pub stage: Stage,
    pub labels: Pairs,
    pub annotations: Labels,
    pub started_at_ms: i64,
    pub ended_at_ms: Option<i64>,
    pub source_url: Option<String>,
    pub evidence: Option<Evidence>,
}

pub(super) type Evidence = Vec<Linked>;

/// A clue. In a webhook, it becomes the annotations `oteld_KEY` and `oteld_KEY_url`.
#[derive(Clone, PartialEq)]
pub(super) struct Linked {
    pub key: &'static str,
    pub title: &'static str,
    pub text: String,
    pub url: Option<String>,
}

/// A line of a message for people.
struct Line {
    text: String,
    /// The caption and the URL of a link that follows the text.
    link: Option<(&'static str, String)>,
}

fn status(stage: Stage) -> &'static str {
    match stage {
        Stage::Firing => "firing",
        Stage::Resolved => "resolved",
    }
}

impl NotifiedAlert {
    fn annotations_with_evidence(&self) -> Pairs {
        let mut annotations = legacy_names(self.annotations.iter());
        for Linked { key, text, url, .. } in self.evidence.iter().flatten() {
            annotations.insert(format!("oteld_{key}"), text.clone());
            annotations.extend(url.clone().map(|url| (format!("oteld_{key}_url"), url)));
        }
        annotations
    }

    fn state(&self) -> String {
        let start = readable_time(self.started_at_ms);
        match (self.stage, self.ended_at_ms.map(readable_time)) {
            (_, None) => format!("Firing since {start}"),
            (Stage::Firing, Some(end)) => format!("Fired at {start}, and has ended at {end}"),
            (Stage::Resolved, Some(end)) => format!("Resolved at {end}, after firing since {start}"),
        }
    }

    /// Omits the evidence if `shown` has it, and otherwise adds it there.
    fn lines<'a>(&'a self, shown: &mut Vec<&'a Evidence>) -> Vec<Line> {
        let plain = |text| Line { text, link: None };
        let mut lines =
            vec![Line { text: self.state(), link: self.source_url.clone().map(|url| ("Graph", url)) }];
        let summary = self.annotations.get("summary");
        lines.extend((!summary.is_empty()).then(|| plain(one_line(summary))));
        let labels = self.labels.iter().filter(|(name, _)| *name != "alertname");
        let labels = Vec::from_iter(labels.map(|(name, value)| format!("{name}={value}"))).join(", ");
        lines.extend((!labels.is_empty()).then(|| plain(one_line(&labels))));
        for (name, text) in self.annotations.iter().filter(|(name, _)| *name != "summary") {
            lines.push(plain(one_line(&format!("{name}: {text}"))));
        }
        if let Some(evidence) = self.evidence.as_ref().filter(|evidence| !shown.contains(evidence)) {
            shown.push(evidence);
            for Linked { title, text, url, .. } in evidence {
                lines.push(Line {
                    text: one_line(&format!("{title}: {text}")),
                    link: url.clone().map(|url| ("Open", url)),
                });
            }
        }
        lines
    }
}

impl Notification {
    pub(super) fn hex_id(&self) -> String {
        format!("{:016x}", self.id)
    }

    fn stage(&self) -> Stage {
        self.alerts.iter().map(|alert| alert.stage).min().unwrap_or(Stage::Resolved)
    }

    /// Returns a title such as `[FIRING:2] DiskFull`.
    pub(super) fn title(&self) -> String {
        let firing = self.alerts.iter().filter(|alert| alert.stage == Stage::Firing).count();
        let state = if firing == 0 { "RESOLVED".to_owned() } else { format!("FIRING:{firing}") };
        let tenant = self.alerts.first().and_then(|alert| alert.labels.get(TENANT_LABEL));
        one_line(&format!(
            "[{state}] {}{}",
            self.name,
            tenant.map(|name| format!(" ({name})")).unwrap_or_default()
        ))
    }

    /// Returns version 4 of Alertmanager's payload, with the further field `id` in it and in each alert.
    pub(super) fn webhook(&self) -> Value {
        let annotations = Vec::from_iter(self.alerts.iter().map(NotifiedAlert::annotations_with_evidence));
        let alerts = self.alerts.iter().zip(&annotations).map(|(alert, annotations)| {
            let end_ms = alert.ended_at_ms.filter(|_| alert.stage == Stage::Resolved);
            json!({
                "id": format!("{:016x}", alert.id),
                "status": status(alert.stage),
                "labels": alert.labels,
                "annotations": annotations,
                "startsAt": timestamp(alert.started_at_ms),
                "endsAt": end_ms.map_or(NO_END.to_owned(), timestamp),
                "generatorURL": alert.source_url.as_deref().unwrap_or(""),
                "fingerprint": format!("{:016x}", alert.fingerprint),
            })
        });
        json!({
            "version": "4",
            "id": self.hex_id(),
            "groupKey": format!("{}/{}:{{alertname={}}}", self.tenant, self.destination, Value::from(&*self.name)),
            "truncatedAlerts": 0,
            "status": status(self.stage()),
            "receiver": self.destination,
            "groupLabels": { "alertname": self.name },
            "commonLabels": common(self.alerts.iter().map(|alert| &alert.labels)),
            "commonAnnotations": common(annotations.iter()),
            "externalURL": self.external_url,
            "alerts": Vec::from_iter(alerts),
        })
    }

    /// Returns a message with an attachment, which Mattermost and Rocket.Chat accept too. They do not render Slack's blocks.
    pub(super) fn slack(&self) -> Value {
        let line = |Line { text, link }: &Line| {
            let link = link.as_ref().map(|(caption, url)| format!("<{}|{caption}>", escaped(url)));
            Vec::from_iter(Some(escaped(text)).filter(|text| !text.is_empty()).into_iter().chain(link))
                .join(" ")
        };
        let paragraphs =
            self.paragraphs().into_iter().map(|lines| Vec::from_iter(lines.iter().map(line)).join("\n"));
        json!({
            "text": escaped(&self.title()),
            "attachments": [{
                "fallback": escaped(&self.title()),
                "color": if self.stage() == Stage::Firing { "#d00000" } else { "#2eb886" },
                "text": Vec::from_iter(paragraphs).join("\n\n"),
                "footer": format!("oteld {}", self.hex_id()),
                "mrkdwn_in": ["text"],
            }],
        })
    }

    pub(super) fn plain_text(&self) -> String {
        let mut body = String::new();
        for paragraph in self.paragraphs() {
            for Line { text, link } in paragraph {
                body += &match link {
                    Some((caption, url)) if text.is_empty() => format!("{caption}: {url}\n"),
                    Some((_, url)) => format!("{text}\n  {url}\n"),
                    None => format!("{text}\n"),
                };
            }
            body += "\n";
        }
        body
    }

    /// Describes the alerts that have changed last, and links to the others.
    fn paragraphs(&self) -> Vec<Vec<Line>> {
        let mut alerts = Vec::from_iter(&self.alerts);
        alerts.sort_by_key(|alert| std::cmp::Reverse(alert.ended_at_ms.unwrap_or(alert.started_at_ms)));
        let mut shown = Vec::new();
        let described = alerts.iter().take(DESCRIBED_ALERTS_MAX).map(|alert| alert.lines(&mut shown));
        let mut paragraphs = Vec::from_iter(described);
        let omitted = alerts.len() - paragraphs.len();
        let mut last =
            Vec::from_iter((omitted > 0).then(|| Line { text: format!("And {omitted} more."), link: None }));
        let silence_url = self.silence_url.clone().filter(|_| self.stage() == Stage::Firing);
        for (caption, url) in [("Alerts", self.alerts_url.clone()), ("Silence", silence_url)] {
            last.extend(url.map(|url| Line { text: String::new(), link: Some((caption, url)) }));
        }
        paragraphs.extend((!last.is_empty()).then_some(last));
        paragraphs
    }
}

/// Returns the pairs that all of `maps` have.
fn common<'a>(mut maps: impl Iterator<Item = &'a Pairs>) -> Pairs {
    let mut common = maps.next().cloned().unwrap_or_default();
    maps.for_each(|map| common.retain(|name, value| map.get(name) == Some(value)));
    common
}

/// Senders choose the texts of labels and logs, so they must not pass for further lines of the message.
fn one_line(text: &str) -> String {
    let kept = text.trim().chars().take(TEXT_CHARACTERS_MAX).map(|c| if c.is_control() { ' ' } else { c });
    let is_cut = text.trim().chars().nth(TEXT_CHARACTERS_MAX).is_some();
    String::from_iter(kept) + if is_cut { "..." } else { "" }
}

/// Escapes the characters with which Slack marks links and mentions.
fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

fn readable_time(time_ms: i64) -> String {
    chrono::DateTime::from_timestamp_millis(time_ms).unwrap_or_default().format("%F %T UTC").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn notification(count: i64) -> Notification {
        let cause = Linked {
            key: "cause",
            title: "Likely cause",
            text: "a < b\nc".into(),
            url: Some("http://a/?b&c".into()),
        };
        let alert = |host: i64| NotifiedAlert {
            id: host as u64,
            fingerprint: 1,
            stage: if host == 0 { Stage::Resolved } else { Stage::Firing },
            labels: [("alertname".into(), "Down".into()), ("host".into(), host.to_string())].into(),
            annotations: Labels::from_iter([("summary", "It is down")]),
            started_at_ms: host * 1000,
            ended_at_ms: (host == 0).then_some(60_000),
            source_url: None,
            evidence: (host > 0).then(|| vec![cause.clone()]),
        };
        Notification {
            id: 255,
            tenant: "default".into(),
            destination: "team".into(),
            name: "Down".into(),
            alerts: (0..count).map(alert).collect(),
            external_url: String::new(),
            alerts_url: None,
            silence_url: Some("http://a/silence".into()),
        }
    }

    #[test]
    fn a_webhook_has_all_alerts_and_what_they_share() {
        let payload = notification(20).webhook();
        assert_eq!((&payload["status"], payload["alerts"].as_array().unwrap().len()), (&json!("firing"), 20));
        assert_eq!(payload["commonLabels"], json!({ "alertname": "Down" }));
        assert_eq!(payload["commonAnnotations"], json!({ "summary": "It is down" }));
        assert_eq!(
            [0, 1].map(|index| &payload["alerts"][index]["endsAt"]),
            ["1970-01-01T00:01:00.000Z", NO_END]
        );
        assert_eq!(payload["alerts"][1]["annotations"]["oteld_cause_url"], "http://a/?b&c");
        assert_eq!(notification(1).webhook()["status"], "resolved");
    }

    #[test]
    fn people_get_escaped_evidence_once_and_the_omitted_count() {
        let slack = notification(20).slack();
        let text = slack["attachments"][0]["text"].as_str().unwrap();
        assert_eq!(slack["text"], "[FIRING:19] Down");
        assert_eq!(text.matches("Likely cause: a &lt; b c <http://a/?b&amp;c|Open>").count(), 1, "{text}");
        assert!(
            text.starts_with("Resolved at") && text.ends_with("And 10 more.\n<http://a/silence|Silence>"),
            "{text}"
        );
        assert_eq!(
            notification(1).plain_text(),
            "Resolved at 1970-01-01 00:01:00 UTC, after firing since 1970-01-01 00:00:00 UTC\nIt is down\nhost=0\n\n"
        );
    }
}
