//! A notification, its form as Alertmanager's webhook payload, and the lines that describe it to people.

use oteld_query::promql::Labels;
use oteld_rules::NO_DATA_ANNOTATION;
use oteld_rules::notification::{END_ANNOTATION, Stage};
use reqwest::Url;
use serde_json::{Value, json};

use super::names::{Pairs, portable_names};
use crate::alerting::ruler::{TENANT_LABEL, timestamp};

/// The number of alerts that a message for people describes. It only counts the others.
const DESCRIBED_ALERTS_MAX: usize = 10;
const LINES_MAX: usize = 200;
/// Longer annotations and labels are cut in a message for people.
const TEXT_CHARACTERS_MAX: usize = 500;
/// A message of limited size omits longer links.
const LINK_BYTES_MAX: usize = 2000;
/// The annotations that say why the end of an alert is not a recovery.
const END_ANNOTATIONS: [&str; 2] = [END_ANNOTATION, NO_DATA_ANNOTATION];
/// Go's zero time, which Alertmanager sends as the end of a firing alert.
const NO_END: &str = "0001-01-01T00:00:00Z";

#[derive(Clone)]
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

#[derive(Clone)]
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
    /// Such an alert keeps the receiver's incident open, but a message for people only counts it.
    pub is_silenced: bool,
    /// Whether a deletion has left it only its name.
    pub is_erased: bool,
    pub evidence: Evidence,
}

pub(in crate::alerting::ruler) type Evidence = Vec<Linked>;

/// A clue. In a webhook, it becomes the annotations `oteld_KEY` and `oteld_KEY_url`.
#[derive(Clone, PartialEq)]
pub(in crate::alerting::ruler) struct Linked {
    pub key: &'static str,
    pub title: &'static str,
    pub text: String,
    pub url: Option<String>,
}

/// A line of a message for people. Each of its parts can be empty.
#[derive(Default)]
pub(super) struct Line {
    /// The words of oteld.
    pub lead: String,
    /// Text that senders can choose. No receiver may interpret it.
    pub quote: String,
    /// The caption and the URL of a link that follows the text.
    pub link: Option<(String, String)>,
}

pub(super) type Paragraph = Vec<Line>;

impl Line {
    fn quoting(text: &str) -> Self {
        Line { quote: one_line(text), ..Line::default() }
    }

    fn with_link(self, caption: &str, url: Option<&String>) -> Self {
        Line { link: url.map(|url| (one_line(caption), url.clone())), ..self }
    }

    /// Only the author of a rule can declare a link, by a name such as `runbook_url`.
    fn of_annotation((name, text): (&str, &str)) -> Self {
        match Url::parse(text) {
            Ok(url) if name.ends_with("_url") && ["http", "https"].contains(&url.scheme()) => {
                Line::default().with_link(name, Some(&url.to_string()))
            }
            _ => Line::quoting(&format!("{name}: {text}")),
        }
    }

    pub(super) fn text(&self) -> String {
        format!("{} {}", self.lead, self.quote).trim().to_owned()
    }
}

fn status(stage: Stage) -> &'static str {
    match stage {
        Stage::Firing => "firing",
        Stage::Resolved => "resolved",
    }
}

/// Returns the annotations with which an alert leaves the cluster.
pub(in crate::alerting::ruler) fn annotations_with(annotations: &Labels, evidence: &[Linked]) -> Pairs {
    let mut annotations = portable_names(annotations);
    for Linked { key, text, url, .. } in evidence {
        annotations.insert(format!("oteld_{key}"), text.clone());
        annotations.extend(url.clone().map(|url| (format!("oteld_{key}_url"), url)));
    }
    annotations
}

impl NotifiedAlert {
    /// Returns why its condition may still hold after its end.
    fn end_cause(&self) -> Option<&str> {
        END_ANNOTATIONS.into_iter().map(|name| self.annotations.get(name)).find(|text| !text.is_empty())
    }

    fn state(&self) -> String {
        let start = readable_time(self.started_at_ms);
        match (self.stage, self.ended_at_ms.map(readable_time)) {
            (_, None) => format!("Firing since {start}"),
            (Stage::Firing, Some(end)) => format!("Fired at {start}, and has ended at {end}"),
            (Stage::Resolved, Some(end)) if self.end_cause().is_some() => {
                format!("Ended at {end}, after firing since {start}")
            }
            (Stage::Resolved, Some(end)) => format!("Resolved at {end}, after firing since {start}"),
        }
    }

    /// Returns the most important lines first. Omits the evidence if `shown` has it, and otherwise adds it there.
    fn lines<'a>(&'a self, shown: &mut Vec<&'a Evidence>) -> Paragraph {
        let state = Line { lead: self.state(), ..Line::default() };
        let mut lines = vec![state.with_link("Graph", self.source_url.as_ref())];
        let labels = self.labels.iter().filter(|(name, _)| *name != "alertname");
        let labels = Vec::from_iter(labels.map(|(name, value)| format!("{name}={value}"))).join(", ");
        let lead = if self.ended_at_ms.is_some() { "While it fired:" } else { "" };
        let summary = Line { lead: lead.to_owned(), ..Line::quoting(self.annotations.get("summary")) };
        let texts = [Line::quoting(self.end_cause().unwrap_or("")), summary, Line::quoting(&labels)];
        lines.extend(texts.into_iter().filter(|line| !line.quote.is_empty()));
        if !shown.contains(&&self.evidence) {
            shown.push(&self.evidence);
            for Linked { title, text, url, .. } in &self.evidence {
                let line = Line { lead: format!("{title}:"), ..Line::quoting(text) };
                lines.push(line.with_link("Open", url.as_ref()));
            }
        }
        let is_shown = |name: &str| name == "summary" || END_ANNOTATIONS.contains(&name);
        lines.extend(self.annotations.iter().filter(|(name, _)| !is_shown(name)).map(Line::of_annotation));
        lines
    }
}

impl Notification {
    pub(super) fn hex_id(&self) -> String {
        format!("{:016x}", self.id)
    }

    /// Identifies the alerts of one name for one destination.
    pub(super) fn group_key(&self) -> String {
        format!("{}/{}:{{alertname={}}}", self.tenant, self.destination, Value::from(&*self.name))
    }

    pub(super) fn stage(&self) -> Stage {
        self.alerts.iter().map(|alert| alert.stage).min().unwrap_or(Stage::Resolved)
    }

    fn audible(&self) -> Vec<&NotifiedAlert> {
        self.alerts.iter().filter(|alert| !alert.is_silenced).collect()
    }

    /// Returns a title such as `[FIRING:2] DiskFull`.
    pub(super) fn title(&self) -> String {
        let audible = self.audible();
        let silenced = self.alerts.len() - audible.len();
        let mut state = match audible.iter().filter(|alert| alert.stage == Stage::Firing).count() {
            0 if audible.iter().any(|alert| alert.end_cause().is_some()) => "ENDED".to_owned(),
            0 if !audible.is_empty() => "RESOLVED".to_owned(),
            firing => format!("FIRING:{firing}"),
        };
        state.extend((silenced > 0).then(|| format!(", SILENCED:{silenced}")));
        let tenant = self.alerts.first().and_then(|alert| alert.labels.get(TENANT_LABEL));
        one_line(&format!(
            "[{state}] {}{}",
            self.name,
            tenant.map(|name| format!(" ({name})")).unwrap_or_default()
        ))
    }

    /// Returns version 4 of Alertmanager's payload, with the further field `id` in it and in each alert.
    pub(super) fn webhook(&self) -> Value {
        let annotations =
            Vec::from_iter(self.alerts.iter().map(|of| annotations_with(&of.annotations, &of.evidence)));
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
            "groupKey": self.group_key(),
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

    pub(super) fn plain_text(&self) -> String {
        plain_text(&self.paragraphs(LINES_MAX))
    }

    /// Describes as much as `format` can put into `bytes_max` of JSON. A receiver would reject or cut a larger message.
    pub(super) fn fitted(&self, bytes_max: usize, format: impl Fn(&[Paragraph]) -> Value) -> Value {
        let mut lines_max = LINES_MAX;
        loop {
            let mut paragraphs = self.paragraphs(lines_max);
            for line in paragraphs.iter_mut().flatten() {
                line.link.take_if(|(_, url)| url.len() > LINK_BYTES_MAX);
            }
            let message = format(&paragraphs);
            if lines_max == 1 || message.to_string().len() <= bytes_max {
                return message;
            }
            lines_max = lines_max * 3 / 4;
        }
    }

    /// Describes the alerts that have changed last in up to `lines_max` lines, and links to the others.
    fn paragraphs(&self, lines_max: usize) -> Vec<Paragraph> {
        let mut alerts = self.audible();
        alerts.sort_by_key(|alert| std::cmp::Reverse(alert.ended_at_ms.unwrap_or(alert.started_at_ms)));
        let mut shown = Vec::new();
        let mut paragraphs = Vec::new();
        let mut room = lines_max;
        for alert in alerts.iter().take(DESCRIBED_ALERTS_MAX) {
            let mut lines = alert.lines(&mut shown);
            if lines.len() > room && !paragraphs.is_empty() {
                break;
            }
            lines.truncate(room);
            room -= lines.len();
            paragraphs.push(lines);
        }

        let omitted = alerts.len() - paragraphs.len();
        let count = || Line { lead: format!("And {omitted} more."), ..Line::default() };
        let mut last = Vec::from_iter((omitted > 0).then(count));
        let silenced = self.alerts.len() - alerts.len();
        let still_firing =
            || Line { lead: format!("Silenced, and still firing: {silenced}."), ..Line::default() };
        last.extend((silenced > 0).then(still_firing));
        let silence_url = self.silence_url.as_ref().filter(|_| self.stage() == Stage::Firing);
        for (caption, url) in [("Alerts", self.alerts_url.as_ref()), ("Silence", silence_url)] {
            last.extend(url.map(|url| Line::default().with_link(caption, Some(url))));
        }
        paragraphs.extend((!last.is_empty()).then_some(last));
        paragraphs
    }
}

pub(super) fn plain_text(paragraphs: &[Paragraph]) -> String {
    let mut body = String::new();
    for paragraph in paragraphs {
        for line in paragraph {
            let text = line.text();
            body += &match &line.link {
                Some((caption, url)) if text.is_empty() => format!("{caption}: {url}\n"),
                Some((_, url)) => format!("{text}\n  {url}\n"),
                None => format!("{text}\n"),
            };
        }
        body += "\n";
    }
    body
}

/// Returns the pairs that all of `maps` have.
fn common<'a>(mut maps: impl Iterator<Item = &'a Pairs>) -> Pairs {
    let mut common = maps.next().cloned().unwrap_or_default();
    maps.for_each(|map| common.retain(|name, value| map.get(name) == Some(value)));
    common
}

/// Senders choose the texts of labels and logs, so they must not pass for further lines of the message.
pub(super) fn one_line(text: &str) -> String {
    // These are the line separators of Unicode, and the characters that reverse the text after them.
    let is_layout =
        |c: char| c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let kept = text.trim().chars().take(TEXT_CHARACTERS_MAX).map(|c| if is_layout(c) { ' ' } else { c });
    let is_cut = text.trim().chars().nth(TEXT_CHARACTERS_MAX).is_some();
    String::from_iter(kept) + if is_cut { "..." } else { "" }
}

fn readable_time(time_ms: i64) -> String {
    chrono::DateTime::from_timestamp_millis(time_ms).unwrap_or_default().format("%F %T UTC").to_string()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// The first alert is resolved, and the others fire with a clue.
    pub(in super::super) fn notification(count: i64) -> Notification {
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
            is_silenced: false,
            is_erased: false,
            evidence: Vec::from_iter((host > 0).then(|| cause.clone())),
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
    fn people_get_evidence_once_and_the_omitted_count() {
        let text = notification(20).plain_text();
        assert_eq!(text.matches("Likely cause: a < b c\n  http://a/?b&c\n").count(), 1, "{text}");
        assert!(text.starts_with("Resolved at"), "{text}");
        assert!(text.ends_with("And 10 more.\nSilence: http://a/silence\n\n"), "{text}");
        assert_eq!(
            notification(1).plain_text(),
            "Resolved at 1970-01-01 00:01:00 UTC, after firing since 1970-01-01 00:00:00 UTC\nWhile it fired: It is down\nhost=0\n\n"
        );
    }

    #[test]
    fn an_end_without_recovery_is_never_called_resolved() {
        for name in END_ANNOTATIONS {
            let mut notification = notification(1);
            notification.alerts[0].annotations.set(name, "Nobody knows.");
            assert_eq!(notification.title(), "[ENDED] Down");
            let text = notification.plain_text();
            assert!(text.starts_with("Ended at"), "{text}");
            assert!(text.ends_with("UTC\nNobody knows.\nWhile it fired: It is down\nhost=0\n\n"), "{text}");
        }
    }

    #[test]
    fn silenced_alert_is_only_counted_but_keeps_the_incident_open() {
        let mut notification = notification(3);
        notification.alerts[1].is_silenced = true;
        assert_eq!(notification.title(), "[FIRING:1, SILENCED:1] Down");
        let text = notification.plain_text();
        assert!(!text.contains("host=1") && text.contains("Silenced, and still firing: 1."), "{text}");
        notification.alerts.pop();
        assert_eq!(notification.title(), "[RESOLVED, SILENCED:1] Down");
        assert_eq!(notification.webhook()["status"], "firing");
    }
}
