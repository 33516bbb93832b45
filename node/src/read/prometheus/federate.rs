//! Prometheus' `/federate`: the latest sample of each selected series, in the text exposition format.

use std::collections::BTreeMap;
use std::fmt::Write;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::header::CONTENT_TYPE;
use oteld_columnar::scan::ScanBudget;
use oteld_env::cancellation_point;
use oteld_query::QueryError;
use oteld_query::promql::number::format_float;
use oteld_query::promql::{LOOKBACK_MS, Labels, MatrixSeries, is_stale};

use super::error::ApiError;
use super::params::{Params, parse_selectors};
use super::query::now_ms;
use crate::read::execute::merge;
use crate::read::execute::promql::read_samples;
use crate::read::json_body::charged_body;
use crate::read::leaf_client::ReadState;

/// Memory per line besides its text: an entry of [`Lines`].
const LINE_OVERHEAD_BYTES: usize = 128;

/// The value and time of each series, by its name and formatted labels. The series of one name must be adjacent.
type Lines = BTreeMap<(String, String), (f64, i64)>;

pub(super) async fn federate(State(state): State<ReadState>, params: Params) -> Result<Response, ApiError> {
    let texts = params.matches();
    let limits = state.limits.clone();
    let selectors = state.env.tasks.blocking(move || parse_selectors(&texts, &limits)).await?;
    let end_ms = now_ms(&state);
    let budget = state.leaf_client.budget(&params.tenant);
    let mut lines = Lines::new();
    for matchers in selectors {
        let budget = budget.clone();
        let add = move |series: Vec<MatrixSeries>| add_latest(&mut lines, &series, &budget).map(|()| lines);
        let added = read_samples(&state, &params.tenant, matchers, end_ms - LOOKBACK_MS + 1..=end_ms, add);
        lines = added.await.map_err(ApiError::execution)?;
    }
    let body = merge(&state, move || charged_body(exposition(&lines).into(), budget)).await;
    Ok(([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], body).into_response())
}

/// Adds the series whose latest sample is a float. The text format has no native histograms.
fn add_latest(lines: &mut Lines, all: &[MatrixSeries], budget: &ScanBudget) -> Result<(), QueryError> {
    for MatrixSeries { labels, samples, histograms } in all {
        cancellation_point();
        let Some(&(time_ms, value)) = samples.last() else { continue };
        if !is_stale(value) && histograms.last().is_none_or(|(other_ms, _)| *other_ms < time_ms) {
            let key = (legacy_name(labels.get("__name__")), format_labels(labels));
            budget.reserve(LINE_OVERHEAD_BYTES + 3 * (key.0.len() + key.1.len()))?;
            lines.insert(key, (value, time_ms));
        }
    }
    Ok(())
}

/// Formats the labels except the name. As in Prometheus, an empty `instance` keeps the scraper from adding its own.
fn format_labels(labels: &Labels) -> String {
    let mut escaped = BTreeMap::from([("instance".to_owned(), String::new())]);
    for (name, value) in labels.iter().filter(|(name, _)| *name != "__name__") {
        let joined = escaped.entry(legacy_name(name).replace(':', "_")).or_default();
        joined.extend((!joined.is_empty()).then_some(';'));
        *joined += &value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
    }
    Vec::from_iter(escaped.iter().map(|(name, value)| format!("{name}=\"{value}\""))).join(",")
}

/// Replaces the characters that need quoting by underscores, which is Prometheus' default escaping scheme.
fn legacy_name(name: &str) -> String {
    let is_valid = |index, c: char| c.is_ascii_alphabetic() || c == ':' || index > 0 && c.is_ascii_digit();
    name.char_indices().map(|(index, c)| if is_valid(index, c) { c } else { '_' }).collect()
}

fn exposition(lines: &Lines) -> String {
    let mut text = String::new();
    let mut family = "";
    for ((name, labels), (value, time_ms)) in lines {
        cancellation_point();
        if std::mem::replace(&mut family, name) != name {
            text += &format!("# TYPE {name} untyped\n");
        }
        writeln!(text, "{name}{{{labels}}} {} {time_ms}", format_float(*value))
            .expect("a string accepts all text");
    }
    text
}

#[cfg(test)]
mod tests {
    use oteld_query::promql::STALE;

    use super::*;

    #[test]
    fn only_live_float_series_are_exposed_and_their_names_are_escaped() {
        let series = |labels: &[(&str, &str)], value, histogram_ms: Option<i64>| MatrixSeries {
            labels: labels.iter().copied().collect(),
            samples: vec![(1, 1.0), (5, value)],
            histograms: histogram_ms.map(|time_ms| (time_ms, Default::default())).into_iter().collect(),
        };
        let all = [
            series(&[("__name__", "a.b"), ("1x", "\"\\\n"), ("k.v", "1"), ("k_v", "2")], 0.5, None),
            series(&[("__name__", "a_b"), ("instance", "i")], f64::INFINITY, Some(3)),
            series(&[("__name__", "ended")], f64::from_bits(STALE), None),
            series(&[("__name__", "native")], 1.0, Some(7)),
        ];
        let mut lines = Lines::new();
        add_latest(&mut lines, &all, &ScanBudget::unlimited()).unwrap();
        let expected = [
            "# TYPE a_b untyped",
            r#"a_b{_x="\"\\\n",instance="",k_v="1;2"} 0.5 5"#,
            r#"a_b{instance="i"} +Inf 5"#,
        ];
        assert_eq!(Vec::from_iter(exposition(&lines).lines()), expected);
    }
}
