//! Lists the names and values of labels, fields and attributes, for the `fields` tool and to explain empty results.

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;

use super::call::{ApiFailure, Call, Data, segment};

/// The selector of all logs.
pub(super) const ALL_LOGS: &str = r#"{service_name=~".+"}"#;
/// The fields of logs, unlike their stream labels, are those of this many of the newest lines.
pub(super) const SAMPLED_LINES: &str = "1000";
/// The maximum number of values of a field of logs. It is not reached with the sampled lines.
const FIELD_VALUES_MAX: &str = "5000";

pub(super) const STREAM_LABEL: &str = "stream label";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum Signal {
    Metrics,
    Logs,
    Traces,
}

/// A name as queries write it, and how to use it if that is not obvious.
pub(super) struct Field {
    pub name: String,
    pub usage: String,
}

impl Field {
    fn plain(name: String) -> Self {
        Field { name, usage: String::new() }
    }

    pub(super) fn describe(&self) -> String {
        if self.usage.is_empty() { self.name.clone() } else { format!("{} ({})", self.name, self.usage) }
    }
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

async fn strings(
    call: &mut Call,
    path: &str,
    parameter: (&str, Option<&str>),
) -> Result<Vec<String>, ApiFailure> {
    Ok(call.get::<Data<Vec<String>>>(path, &[parameter]).await?.data.unwrap_or_default())
}

/// Returns the stream selector of a log query.
fn selector_of(query: &str) -> &str {
    super::conditions::braces(query).next().map_or(query, |inside| &query[inside.start - 1..inside.end + 1])
}

/// Returns the names in the series, log lines or spans that `query` selects.
pub(super) async fn names(
    call: &mut Call,
    signal: Signal,
    query: Option<&str>,
) -> Result<Vec<Field>, ApiFailure> {
    match signal {
        Signal::Metrics => {
            let names = strings(call, "/prometheus/api/v1/labels", ("match[]", query)).await?;
            Ok(names.into_iter().map(Field::plain).collect())
        }
        Signal::Logs => {
            let query = query.unwrap_or(ALL_LOGS);
            let labels = strings(call, "/loki/api/v1/labels", ("query", Some(selector_of(query)))).await?;
            let parameters = [("query", Some(query)), ("line_limit", Some(SAMPLED_LINES))];
            let detected: Value = call.get("/loki/api/v1/detected_fields", &parameters).await?;
            let fields = list(&detected["fields"]).map(|field| {
                let name = text(&field["label"]);
                let parser =
                    field["parsers"][0].as_str().map(|parser| format!("| {parser} ")).unwrap_or_default();
                Field { usage: format!("after the selector: {parser}| {name}=\"...\""), name }
            });
            Ok(labels
                .into_iter()
                .map(|name| Field { name, usage: STREAM_LABEL.into() })
                .chain(fields)
                .collect())
        }
        Signal::Traces => {
            let tags: Value = call.get("/tempo/api/v2/search/tags", &[("q", query)]).await?;
            let names = list(&tags["scopes"]).flat_map(|scope| {
                let prefix =
                    if scope["name"] == "intrinsic" { String::new() } else { text(&scope["name"]) + "." };
                list(&scope["tags"]).map(move |tag| format!("{prefix}{}", text(tag)))
            });
            Ok(names.map(Field::plain).collect())
        }
    }
}

/// Returns the values of `name` in the series, log lines or spans that `query` selects.
pub(super) async fn values(
    call: &mut Call,
    signal: Signal,
    name: &str,
    query: Option<&str>,
) -> Result<Vec<String>, ApiFailure> {
    let name = segment(name);
    match signal {
        Signal::Metrics => {
            strings(call, &format!("/prometheus/api/v1/label/{name}/values"), ("match[]", query)).await
        }
        Signal::Logs => {
            let query = query.unwrap_or(ALL_LOGS);
            let path = format!("/loki/api/v1/label/{name}/values");
            let of_streams = strings(call, &path, ("query", Some(selector_of(query)))).await?;
            if !of_streams.is_empty() {
                return Ok(of_streams);
            }
            let parameters = [
                ("query", Some(query)),
                ("line_limit", Some(SAMPLED_LINES)),
                ("limit", Some(FIELD_VALUES_MAX)),
            ];
            let detected: Value =
                call.get(&format!("/loki/api/v1/detected_field/{name}/values"), &parameters).await?;
            Ok(list(&detected["values"]).map(text).collect())
        }
        Signal::Traces => {
            let found: Value =
                call.get(&format!("/tempo/api/v2/search/tag/{name}/values"), &[("q", query)]).await?;
            Ok(list(&found["tagValues"]).map(|tag| text(&tag["value"])).collect())
        }
    }
}

/// Sorts items by descending similarity of their text to `wanted`.
pub(super) fn sort_by_similarity<T>(items: &mut [T], wanted: &str, text: impl Fn(&T) -> &str) {
    // The comparison takes quadratic time.
    let normalized = |text: &str| text[..text.floor_char_boundary(100)].to_lowercase().replace('.', "_");
    let wanted = normalized(wanted);
    items.sort_by_cached_key(|item| {
        let text = normalized(text(item));
        let is_part = text.contains(&wanted) || wanted.contains(&text);
        std::cmp::Reverse((is_part, (1e6 * strsim::sorensen_dice(&text, &wanted)) as u32))
    });
}
