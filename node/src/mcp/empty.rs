//! Explains an empty result: finds the first condition that leaves nothing, and the names or values that exist instead.

use oteld_api::data::PARTIAL_WARNING_PREFIX;
use serde_json::Value;

use super::call::{ApiFailure, Call};
use super::conditions::{CONDITIONS_MAX, Condition, selections};
use super::fields::{self, ALL_LOGS, STREAM_LABEL, Signal};
use super::report::shorten;

/// The number of names or values that are suggested, and the length of each in bytes.
const SUGGESTIONS_MAX: usize = 10;
const SUGGESTION_BYTES_MAX: usize = 120;

/// Adds to the result why `query` found nothing in the time range.
pub(super) async fn explain(call: &mut Call, signal: Signal, query: &str) {
    let warnings = call.warnings.clone();
    let explanation = find_cause(call, signal, query).await;
    call.warnings.retain(|warning| warnings.contains(warning) || warning.starts_with(PARTIAL_WARNING_PREFIX));
    let explanation =
        explanation.unwrap_or_else(|failure| format!("The cause is unknown: {}", failure.message));
    call.report.line(format!("No results. {explanation}"));
}

async fn find_cause(call: &mut Call, signal: Signal, query: &str) -> Result<String, ApiFailure> {
    let (all, noun) = match signal {
        Signal::Metrics => (r#"{__name__=~".+"}"#, "series"),
        Signal::Logs => (ALL_LOGS, "log lines"),
        Signal::Traces => ("{}", "spans"),
    };
    if !has_match(call, signal, all).await? {
        return Ok(format!("The range has no {noun} at all: set an earlier `start`."));
    }
    let limits = call.limits().clone();
    let query = query.to_owned();
    let selections = call.blocking(move || selections(signal, &query, &limits)).await;
    let mut tried = 0;
    for conditions in &selections {
        for (index, condition) in conditions.iter().enumerate() {
            if tried == CONDITIONS_MAX {
                return Ok(format!("The first {tried} conditions match {noun}; the others were not tried."));
            }
            tried += 1;
            if !has_match(call, signal, &condition.query).await? {
                let earlier = index.checked_sub(1).map(|index| &*conditions[index].query);
                let among =
                    if earlier.is_some() { " that the conditions before it select" } else { " in the range" };
                let advice = suggest(call, signal, condition, earlier).await?;
                return Ok(format!(
                    "The condition `{}` matches none of the {noun}{among}.{advice}",
                    condition.text
                ));
            }
        }
    }
    Ok(match signal {
        Signal::Metrics => {
            "Each selector matches series, so an operation removed them: check comparisons, the labels on both sides of \
             operators, and that each range holds two samples."
        }
        Signal::Logs => "Each log query matches lines, so `unwrap`, a comparison or an operator removed them.",
        Signal::Traces => "Each filter in braces matches spans, so an operator between them or the pipeline removed them.",
    }
    .to_owned())
}

async fn has_match(call: &mut Call, signal: Signal, query: &str) -> Result<bool, ApiFailure> {
    let (path, parameter, list) = match signal {
        Signal::Metrics => ("/prometheus/api/v1/label/__name__/values", "match[]", "/data/0"),
        Signal::Logs => ("/loki/api/v1/query_range", "query", "/data/result/0"),
        Signal::Traces => ("/tempo/api/search", "q", "/traces/0"),
    };
    let found: Value = call.get(path, &[(parameter, Some(query)), ("limit", Some("1"))]).await?;
    Ok(found.pointer(list).is_some())
}

/// Returns a sentence with the values or names that the `earlier` query selects and that resemble those of `condition`.
async fn suggest(
    call: &mut Call,
    signal: Signal,
    condition: &Condition,
    earlier: Option<&str>,
) -> Result<String, ApiFailure> {
    let Some((name, value)) = condition.comparison() else { return Ok(String::new()) };
    let mut known = fields::names(call, signal, earlier).await?;
    let needs_stream_label = signal == Signal::Logs && !condition.text.starts_with('|');
    let exists = known.iter().any(|field| {
        let is_unscoped = signal == Signal::Traces && name.starts_with('.') && field.name.ends_with(name);
        (field.name == name || is_unscoped) && (!needs_stream_label || field.usage == STREAM_LABEL)
    });
    if exists {
        let mut values = fields::values(call, signal, name, earlier).await?;
        let usage = known.iter().find(|field| field.name == name && field.usage != STREAM_LABEL);
        let field = usage.map_or(name.to_owned(), fields::Field::describe);
        fields::sort_by_similarity(&mut values, value, |value| value);
        return Ok(format!(
            " Values of {field}: {}.",
            closest(values.iter().map(|value| format!("{value:?}")))
        ));
    }
    fields::sort_by_similarity(&mut known, name, |field| &field.name);
    let kind = if needs_stream_label { "stream label" } else { "name" };
    let is_sampled = signal == Signal::Logs && !needs_stream_label;
    let subject =
        if is_sampled { format!("The newest {} of them", fields::SAMPLED_LINES) } else { "They".to_owned() };
    Ok(format!(
        " {subject} have no {kind} `{name}`. Names: {}.",
        closest(known.iter().map(fields::Field::describe))
    ))
}

/// Lists the first of some sorted items.
pub(super) fn closest(items: impl ExactSizeIterator<Item = String>) -> String {
    let others = items.len().saturating_sub(SUGGESTIONS_MAX);
    let shown = items.take(SUGGESTIONS_MAX).map(|item| shorten(&item, SUGGESTION_BYTES_MAX).into_owned());
    let list = Vec::from_iter(shown).join(", ");
    if others == 0 { list } else { format!("{list}, and {others} less similar ones") }
}
