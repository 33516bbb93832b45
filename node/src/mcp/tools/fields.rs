//! The `fields` tool.

use oteld_api::data::{METRICS_PATH, Metric, Metrics};
use schemars::JsonSchema;
use serde::Deserialize;

use super::super::call::{ApiFailure, Call};
use super::super::empty::{self, closest};
use super::super::fields::{self, ALL_LOGS, Field, SAMPLED_LINES, Signal};
use super::super::report::{short, shorten};
use super::Tool;
use crate::read::api::HOUR_NANOS;

const HELP_BYTES_MAX: usize = 120;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Fields {
    signal: Signal,
    /// Lists the values of this label, field or attribute, such as `service_name` or `span.http.route`.
    name: Option<String>,
    /// Considers only what this PromQL selector, LogQL log query or TraceQL filter selects.
    query: Option<String>,
    /// Lists only the names or values that contain this text. Case is ignored.
    contains: Option<String>,
}

impl Tool for Fields {
    const NAME: &str = "fields";
    const DESCRIPTION: &str = "List what queries can refer to: metric names with their types, or with `query` the labels \
        of a metric; the labels and fields of logs; the attributes of spans. With `name`, list the values of one.";
    const EXAMPLE: &str =
        r#"{"signal": "logs", "name": "http_route", "query": "{service_name=\"checkout\"}"}"#;

    async fn run(self, call: &mut Call) -> Result<(), ApiFailure> {
        call.resolve_range(HOUR_NANOS)?;
        let Fields { signal, name, query, contains } = &self;
        let mut rows = match (name, query) {
            (Some(name), _) => fields::values(call, *signal, name, query.as_deref()).await?,
            (None, None) if *signal == Signal::Metrics => {
                call.get::<Metrics>(METRICS_PATH, &[]).await?.metrics.iter().map(metric).collect()
            }
            (None, _) => {
                fields::names(call, *signal, query.as_deref()).await?.iter().map(Field::describe).collect()
            }
        };
        if *signal == Signal::Logs {
            call.report.line(format!(
                "Fields other than stream labels are those of the newest {SAMPLED_LINES} lines."
            ));
        }
        if rows.is_empty() {
            return self.explain_empty(call).await;
        }
        if let Some(part) = contains.as_deref().map(str::to_lowercase) {
            let mut others = Vec::from_iter(rows.extract_if(.., |row| !row.to_lowercase().contains(&part)));
            if rows.is_empty() {
                fields::sort_by_similarity(&mut others, &part, |row| row);
                let others = closest(others.into_iter());
                call.report.line(format!(
                    "No results. The condition `contains` matches nothing. There are {others}."
                ));
            }
        }
        call.report.rows(rows.iter().map(|row| short(row).into_owned()), "set `contains` or `query`");
        Ok(())
    }
}

impl Fields {
    async fn explain_empty(&self, call: &mut Call) -> Result<(), ApiFailure> {
        if let Some(name) = &self.name {
            let mut known = fields::names(call, self.signal, self.query.as_deref()).await?;
            if !known.is_empty() {
                fields::sort_by_similarity(&mut known, name, |field| &field.name);
                let known = closest(known.iter().map(Field::describe));
                call.report.line(format!("No results. `{name}` has no values. Names: {known}."));
                return Ok(());
            }
        }
        let all = if self.signal == Signal::Logs { ALL_LOGS } else { "" };
        empty::explain(call, self.signal, self.query.as_deref().unwrap_or(all)).await;
        Ok(())
    }
}

fn metric(Metric { name, kind, help, .. }: &Metric) -> String {
    format!("{name} ({kind}) {}", shorten(help, HELP_BYTES_MAX)).trim_end().to_owned()
}
