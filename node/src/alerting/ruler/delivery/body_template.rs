//! The body template of a webhook: a JSON document whose strings are templates.
//!
//! Each string is rendered on its own and encoded afterwards, so no inserted text can change the structure of the document.

use std::collections::BTreeMap;

use oteld_query::QueryError;
use oteld_query::template::{LineLabels, Template};
use serde_json::Value;
use thiserror::Error;

use super::names::Pairs;
use super::render::Notification;

#[derive(Debug, Error)]
pub(crate) enum TemplateError {
    #[error("the body template must be JSON, with its actions inside strings: {0}")]
    Json(#[from] serde_json::Error),
    #[error("invalid body template: {0}")]
    Syntax(#[from] QueryError),
}

/// What a template reads as `.NAME`. A missing field is empty.
struct Fields(Pairs);

impl LineLabels for Fields {
    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    fn all(&self) -> BTreeMap<String, String> {
        self.0.clone()
    }
}

impl Fields {
    fn of(notification: &Notification) -> Self {
        let payload = notification.webhook();
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let own = [
            ("id", notification.hex_id()),
            ("group_key", notification.group_key()),
            ("status", text(&payload["status"])),
            ("title", notification.title()),
            ("text", notification.plain_text().trim_end().to_owned()),
            ("url", notification.alerts_url.clone().unwrap_or_default()),
            ("payload", payload.to_string()),
        ];
        let mut fields = Pairs::from(own.map(|(name, value)| (name.to_owned(), value)));
        for (prefix, key) in [("labels", "commonLabels"), ("annotations", "commonAnnotations")] {
            let common = payload[key].as_object().into_iter().flatten();
            fields.extend(common.map(|(name, value)| (format!("{prefix}_{name}"), text(value))));
        }
        Fields(fields)
    }
}

pub(super) fn check(template: &str) -> Result<(), TemplateError> {
    expand(&mut serde_json::from_str(template)?, &|_| String::new())
}

pub(super) fn render(
    template: &str,
    notification: &Notification,
    now_unix_nano: u64,
) -> Result<Value, TemplateError> {
    let fields = Fields::of(notification);
    // As in a rule, a broken template must not suppress its alert.
    let render = |template: Template| {
        let text = template.render("", now_unix_nano, &fields);
        text.unwrap_or_else(|error| format!("<error expanding template: {error}>"))
    };
    let mut document = serde_json::from_str(template)?;
    expand(&mut document, &render).map(|()| document)
}

/// The parser of JSON limits the depth.
fn expand(document: &mut Value, render: &dyn Fn(Template) -> String) -> Result<(), TemplateError> {
    match document {
        Value::String(text) => *text = render(Template::new(text)?),
        Value::Array(values) => values.iter_mut().try_for_each(|value| expand(value, render))?,
        Value::Object(members) => members.values_mut().try_for_each(|value| expand(value, render))?,
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::render::tests::notification;
    use super::*;

    #[test]
    fn inserted_text_stays_inside_its_string() {
        const TEXT: &str = "\", \"admin\": \"\\\n{{ .id }}";
        let mut notification = notification(3);
        notification.alerts.iter_mut().for_each(|alert| _ = alert.labels.insert("user".into(), TEXT.into()));
        let template = json!({
            "title": "{{ .title | trunc 10 }} {{ .status }}{{ .labels_host }}",
            "nested": [{ "user": "{{ .labels_user }}", "summary": "{{ .annotations_summary }}" }, 1],
            "hosts": "{{ range (fromJson .payload).alerts }}{{ .labels.host }}{{ end }}",
            "broken": "{{ div 1 0 }}",
        });
        let mut body = render(&template.to_string(), &notification, 0).unwrap();
        assert!(body["broken"].take().as_str().unwrap().starts_with("<error expanding template"));
        let nested = json!([{ "user": TEXT, "summary": "It is down" }, 1]);
        assert_eq!(
            body,
            json!({ "title": "[FIRING:2] firing", "nested": nested, "hosts": "012", "broken": null })
        );
    }
}
