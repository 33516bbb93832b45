//! Formats a notification for Slack and for Microsoft Teams. Neither may take telemetry for markup, a link or a mention.

use oteld_rules::notification::Stage;
use serde_json::{Value, json};

use super::render::{Line, Notification};

/// Teams accepts 28 KB, which it may count in UTF-16, and Mattermost 16,383 characters.
const MESSAGE_BYTES_MAX: usize = 14_000;

/// Returns a message with an attachment, which Mattermost and Rocket.Chat accept too. They do not render Slack's blocks.
pub(super) fn slack(notification: &Notification) -> Value {
    let title = escaped(&notification.title());
    notification.fitted(MESSAGE_BYTES_MAX, |paragraphs| {
        let paragraphs =
            paragraphs.iter().map(|lines| Vec::from_iter(lines.iter().map(slack_line)).join("\n"));
        json!({
            "text": title,
            "attachments": [{
                "fallback": title,
                "color": if notification.stage() == Stage::Firing { "#d00000" } else { "#2eb886" },
                "text": Vec::from_iter(paragraphs).join("\n\n"),
                "footer": format!("oteld {}", notification.hex_id()),
                "mrkdwn_in": ["text"],
            }],
        })
    })
}

/// Mattermost reads Markdown, for which Slack has no escape. Both leave a code span alone, which only a backtick ends.
fn slack_line(Line { lead, quote, link }: &Line) -> String {
    let quote = (!quote.is_empty()).then(|| format!("`{}`", escaped(&quote.replace('`', "'"))));
    let link = link.as_ref().map(|(caption, url)| {
        // These characters would end the link, or start a code span.
        let encode = |url: String, c: char| url.replace(c, &format!("%{:02X}", u32::from(c)));
        format!("<{}|{}>", "()|`".chars().fold(escaped(url), encode), escaped(caption))
    });
    let lead = Some(lead.clone()).filter(|lead| !lead.is_empty());
    Vec::from_iter([lead, quote, link].into_iter().flatten()).join(" ")
}

/// Escapes the characters with which Slack marks links and mentions.
fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

/// Returns an Adaptive Card. It has only text runs, because text blocks and facts are Markdown.
pub(super) fn teams(notification: &Notification) -> Value {
    let color = if notification.stage() == Stage::Firing { "attention" } else { "good" };
    let title =
        json!({ "type": "TextRun", "text": notification.title(), "weight": "bolder", "color": color });
    let footer =
        json!({ "type": "TextRun", "text": format!("oteld {}", notification.hex_id()), "isSubtle": true });
    notification.fitted(MESSAGE_BYTES_MAX, |paragraphs| {
        let mut body = vec![text_row(vec![title.clone()], true)];
        for lines in paragraphs {
            let rows = lines.iter().map(text_runs).filter(|runs| !runs.is_empty());
            body.extend(rows.enumerate().map(|(index, runs)| text_row(runs, index == 0)));
        }
        body.push(text_row(vec![footer.clone()], true));
        let card = json!({
            "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
            "type": "AdaptiveCard",
            "version": "1.2",
            "msteams": { "width": "Full" },
            "body": body,
        });
        let attachment =
            json!({ "contentType": "application/vnd.microsoft.card.adaptive", "contentUrl": null, "content": card });
        json!({ "type": "message", "attachments": [attachment] })
    })
}

fn text_row(runs: Vec<Value>, starts_paragraph: bool) -> Value {
    json!({ "type": "RichTextBlock", "spacing": if starts_paragraph { "medium" } else { "none" }, "inlines": runs })
}

fn text_runs(line: &Line) -> Vec<Value> {
    let text = Some(line.text()).filter(|text| !text.is_empty());
    let text = text.map(|text| json!({ "type": "TextRun", "text": text + " " }));
    let link = line.link.as_ref().map(|(caption, url)| {
        let action = json!({ "type": "Action.OpenUrl", "url": url });
        json!({ "type": "TextRun", "text": caption, "color": "accent", "selectAction": action })
    });
    text.into_iter().chain(link).collect()
}

#[cfg(test)]
mod tests {
    use oteld_query::promql::Labels;

    use super::super::render::tests::notification;
    use super::*;

    const MARKUP: &str = "` @channel\u{2028}[Open](http://b/) <!here>";

    fn with_markup() -> Notification {
        let mut notification = notification(2);
        let alert = &mut notification.alerts[1];
        alert.labels.insert("user".into(), MARKUP.into());
        alert.evidence[0].text = MARKUP.into();
        let url = "http://a/?b)|`";
        alert.annotations = Labels::from_iter([("summary", MARKUP), ("page", url), ("runbook_url", url)]);
        notification
    }

    #[test]
    fn slack_gets_telemetry_only_in_code_spans() {
        let message = slack(&with_markup());
        assert_eq!(message["text"], "[FIRING:1] Down");
        let quote = "' @channel [Open](http://b/) &lt;!here&gt;";
        let expected = [
            "Firing since 1970-01-01 00:00:01 UTC",
            &format!("`{quote}`"),
            &format!("`host=1, user={quote}`"),
            &format!("Likely cause: `{quote}` <http://a/?b&amp;c|Open>"),
            "`page: http://a/?b)|'`",
            "<http://a/?b%29%7C%60|runbook_url>",
        ];
        let text = message["attachments"][0]["text"].as_str().unwrap();
        assert_eq!(text.split("\n\n").nth(1).unwrap(), expected.join("\n"));
    }

    #[test]
    fn teams_gets_telemetry_only_in_text_runs() {
        let message = teams(&with_markup());
        let rows = message["attachments"][0]["content"]["body"].as_array().unwrap();
        assert!(rows.iter().all(|row| row["type"] == "RichTextBlock"), "{message}");
        let runs = Vec::from_iter(rows.iter().flat_map(|row| row["inlines"].as_array().unwrap()));
        assert!(runs.iter().all(|run| run["type"] == "TextRun"), "{message}");
        assert_eq!(runs[0]["text"], "[FIRING:1] Down");
        assert_eq!(runs.iter().filter(|run| run["text"].as_str().unwrap().contains("@channel")).count(), 3);
        let urls = Vec::from_iter(runs.iter().filter_map(|run| run["selectAction"]["url"].as_str()));
        assert_eq!(urls, ["http://a/?b&c", "http://a/?b)|`", "http://a/silence"]);
    }

    #[test]
    fn a_large_notification_is_shortened_but_keeps_its_cause() {
        let mut notification = notification(20);
        notification.alerts.remove(0);
        for alert in &mut notification.alerts {
            alert.source_url = Some("http://a/?".repeat(3000));
            alert.annotations = (0..50).map(|number| (number.to_string(), "<故".repeat(1000))).collect();
        }
        for text in [slack, teams].map(|format| format(&notification).to_string()) {
            assert!(text.len() <= MESSAGE_BYTES_MAX, "{}", text.len());
            assert!(text.contains("Likely cause") && text.contains("And 18 more."), "{text}");
        }
    }
}
