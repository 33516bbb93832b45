//! The table of tools. The type of a tool's arguments gives its schema, and their doc comments describe them to the model.

mod services;
mod analyses;
mod fields;
mod metrics;
mod logs;
mod traces;
mod outline;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use oteld_api::data::Time;
use schemars::JsonSchema;
use schemars::generate::SchemaSettings;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use super::call::{ApiFailure, Call};

const BOUNDS: [&str; 2] = ["start", "end"];

/// The arguments of a tool, apart from `start` and `end`.
trait Tool: DeserializeOwned + JsonSchema + Send + 'static {
    const NAME: &str;
    const DESCRIPTION: &str;
    /// Describes the default of `start`; `None` if the tool has no time range.
    const DEFAULT_START: Option<&str> = Some("1h before `end`");
    /// Valid arguments, which follow an error about invalid ones.
    const EXAMPLE: &str;

    /// Writes the result to the report of `call`.
    fn run(self, call: &mut Call) -> impl Future<Output = Result<(), ApiFailure>> + Send;
}

/// A tool as the server lists and calls it.
pub(super) struct Definition {
    pub name: &'static str,
    pub description: &'static str,
    pub schema: Arc<Map<String, Value>>,
    pub run: fn(&mut Call, Map<String, Value>) -> Running<'_>,
}

/// A call in progress.
type Running<'a> = BoxFuture<'a, Result<(), ApiFailure>>;

pub(super) fn definitions() -> Vec<Definition> {
    vec![
        define::<services::Services>(),
        define::<analyses::Diagnose>(),
        define::<analyses::Errors>(),
        define::<fields::Fields>(),
        define::<metrics::QueryMetrics>(),
        define::<logs::SearchLogs>(),
        define::<traces::SearchTraces>(),
        define::<outline::GetTrace>(),
        define::<traces::SimilarTraces>(),
    ]
}

fn define<T: Tool>() -> Definition {
    // Some clients do not resolve references.
    let settings = SchemaSettings::draft2020_12().with(|settings| {
        settings.inline_subschemas = true;
        settings.meta_schema = None;
    });
    let mut schema = settings.into_generator().into_root_schema_for::<T>().to_value();
    if let Some(default) = T::DEFAULT_START {
        let start = format!("An age such as `15m` or `2d`, RFC 3339, or Unix seconds. Default: {default}.");
        schema["properties"]["start"] = json!({ "type": "string", "description": start });
        schema["properties"]["end"] = json!({ "type": "string", "description": "Same forms as `start`." });
    }
    let Value::Object(mut schema) = schema else { unreachable!("the schema of a struct is an object") };
    schema.remove("title");
    Definition { name: T::NAME, description: T::DESCRIPTION, schema: schema.into(), run: run::<T> }
}

fn run<T: Tool>(call: &mut Call, mut arguments: Map<String, Value>) -> Running<'_> {
    let with_example = |message| invalid(format!("{message}. A valid call of {}: {}", T::NAME, T::EXAMPLE));
    Box::pin(async move {
        // Models often fill in the optional arguments that they do not need.
        arguments.retain(|_, value| !value.is_null() && value != "");
        if T::DEFAULT_START.is_some() {
            call.bounds = BOUNDS.map(|name| arguments.remove(name).map(|value| bound(&value)));
        }
        let tool: T = serde_path_to_error::deserialize(Value::Object(arguments))
            .map_err(|error| with_example(format!("invalid arguments: {error}")))?;
        let outcome = tool.run(call).await;
        outcome.map_err(|failure| if failure.is_invalid { with_example(failure.message) } else { failure })
    })
}

/// Converts a bound of a time range. Also accepts the ages of Grafana and Splunk, `now-15m` and `-15m`.
fn bound(value: &Value) -> Time {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let age = text.strip_prefix("now-").or_else(|| text.strip_prefix('-'));
    Time(age.filter(|age| age.ends_with(char::is_alphabetic)).unwrap_or(&text).to_owned())
}

fn invalid(message: impl Into<String>) -> ApiFailure {
    ApiFailure { is_invalid: true, message: message.into() }
}

/// Validates a trace id, and pads it to 32 digits.
fn trace_id(text: &str) -> Result<String, ApiFailure> {
    if text.len() > 32 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(invalid("`trace_id` must have up to 32 hexadecimal digits"));
    }
    Ok(format!("{:0>32}", text.to_ascii_lowercase()))
}

/// The number of rows of a search: `limit`, and one more to learn whether there are others.
#[derive(Clone, Copy)]
struct RowLimit {
    shown: usize,
    requested: usize,
}

impl RowLimit {
    const MAX: usize = 200;

    fn new(call: &Call, limit: Option<usize>, default: usize) -> Result<Self, ApiFailure> {
        let max = Self::MAX.min(call.limits().entries_max.saturating_sub(1).max(1));
        let shown = limit.unwrap_or(default.min(max));
        if !(1..=max).contains(&shown) {
            return Err(invalid(format!("`limit` must be between 1 and {max}")));
        }
        Ok(RowLimit { shown, requested: (shown + 1).min(call.limits().entries_max) })
    }

    /// Adds the rows to the result, and says if there are more.
    fn write(self, call: &mut Call, mut rows: Vec<String>, advice: &str) {
        let has_more = rows.len() >= self.requested;
        rows.truncate(self.shown);
        call.report.rows(rows, advice);
        if has_more {
            let raise = if self.shown < Self::MAX { "raise `limit`, or " } else { "" };
            call.report.line(format!("[there are more than {}: {raise}{advice}]", self.shown));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ages_may_have_the_forms_of_other_tools() {
        for (value, expected) in
            [(json!("now-15m"), "15m"), (json!("-2h"), "2h"), (json!(17), "17"), (json!("-5"), "-5")]
        {
            assert_eq!(bound(&value).0, expected);
        }
    }
}
