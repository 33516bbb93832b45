//! Prometheus' `/federate`: the latest sample of each selected series, in the text exposition format.

use std::collections::BTreeMap;
use std::fmt::Write;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::HeaderMap;
use http::header::{ACCEPT, CONTENT_TYPE};
use oteld_columnar::scan::ScanBudget;
use oteld_env::cancellation_point;
use oteld_query::QueryError;
use oteld_query::labels::{METRIC_NAME, cancellable_cmp};
use oteld_query::promql::number::format_float;
use oteld_query::promql::{LOOKBACK_MS, Labels, MatrixSeries, is_stale};

use super::error::ApiError;
use super::params::{Params, parse_selectors};
use super::query::now_ms;
use crate::read::execute::merge;
use crate::read::execute::promql::read_samples;
use crate::read::json_body::charged_body;
use crate::read::leaf_client::ReadState;

/// Memory per series besides its labels and their text: an entry of [`Latest`], a [`Line`], and the text of its sample.
const SERIES_OVERHEAD_BYTES: usize = 256;

/// The time and value of each series.
type Latest = BTreeMap<Labels, (i64, f64)>;

/// How to write a name with characters that Prometheus 2 does not allow
/// (<https://prometheus.io/docs/instrumenting/escaping_schemes/>).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Escaping {
    /// Quotes the name.
    AllowUtf8,
    /// Replaces those characters by underscores, so that different names can become equal.
    Underscores,
    /// Replaces them by their code points, and adds the prefix `U__`.
    Values,
}

/// A series with its escaped name and labels.
struct Line<'a> {
    series: &'a Labels,
    text: (String, String),
}

pub(super) async fn federate(
    State(state): State<ReadState>,
    headers: HeaderMap,
    params: Params,
) -> Result<Response, ApiError> {
    let texts = params.matches();
    let limits = state.limits.clone();
    let selectors = state.env.tasks.blocking(move || parse_selectors(&texts, &limits)).await?;
    let end_ms = now_ms(&state);
    let budget = state.leaf_client.budget(&params.tenant);
    let mut latest = Latest::new();
    for matchers in selectors {
        let budget = budget.clone();
        let add = move |series: Vec<MatrixSeries>| add_latest(&mut latest, series, &budget).map(|()| latest);
        let added = read_samples(&state, &params.tenant, matchers, end_ms - LOOKBACK_MS + 1..=end_ms, add);
        latest = added.await.map_err(ApiError::execution)?;
    }
    let escaping = Escaping::accepted(&headers);
    let render = move || exposition(&latest, escaping, &budget).map(|text| charged_body(text.into(), budget));
    let body = merge(&state, render).await.map_err(ApiError::execution)?;
    let content_type = match escaping {
        Escaping::AllowUtf8 => "text/plain; version=0.0.4; charset=utf-8; escaping=allow-utf-8",
        Escaping::Underscores | Escaping::Values => "text/plain; version=0.0.4; charset=utf-8",
    };
    Ok(([(CONTENT_TYPE, content_type)], body).into_response())
}

/// Adds the series whose latest sample is a float. The text format has no native histograms.
fn add_latest(latest: &mut Latest, all: Vec<MatrixSeries>, budget: &ScanBudget) -> Result<(), QueryError> {
    for MatrixSeries { labels, samples, histograms } in all {
        cancellation_point();
        let Some(&(time_ms, value)) = samples.last() else { continue };
        if !is_stale(value) && histograms.last().is_none_or(|(other_ms, _)| *other_ms < time_ms) {
            budget.reserve(SERIES_OVERHEAD_BYTES + labels.bytes())?;
            latest.insert(labels, (time_ms, value));
        }
    }
    Ok(())
}

fn exposition(latest: &Latest, escaping: Escaping, budget: &ScanBudget) -> Result<String, QueryError> {
    let mut text = String::new();
    let lines = lines(latest, escaping, budget)?;
    let mut family = "";
    for Line { series, text: (name, labels) } in &lines {
        cancellation_point();
        if std::mem::replace(&mut family, name) != name {
            text += &format!("# TYPE {name} untyped\n");
        }
        let (time_ms, value) = latest[*series];
        let value = format_float(value);
        let written = if name.starts_with('"') {
            writeln!(text, "{{{name},{labels}}} {value} {time_ms}")
        } else {
            writeln!(text, "{name}{{{labels}}} {value} {time_ms}")
        };
        written.expect("a string accepts all text");
    }
    Ok(text)
}

/// Returns one line per series. The lines of one name are adjacent, as the format requires.
fn lines<'a>(
    latest: &'a Latest,
    escaping: Escaping,
    budget: &ScanBudget,
) -> Result<Vec<Line<'a>>, QueryError> {
    let mut lines = Vec::with_capacity(latest.len());
    for series in latest.keys() {
        lines.push(Line::new(series, escaping, budget)?);
    }
    lines.sort_by(|a, b| cancellable_cmp(&a.text, &b.text));

    // A scraper would keep only one of the series that underscores make equal.
    for equal in lines.chunk_by_mut(|a, b| a.text == b.text).filter(|equal| equal.len() > 1) {
        for line in equal {
            *line = Line::new(line.series, Escaping::Values, budget)?;
        }
    }
    lines.sort_by(|a, b| cancellable_cmp(&a.text, &b.text));
    Ok(lines)
}

impl<'a> Line<'a> {
    /// Escapes a series, and charges the text and its copy in the response.
    fn new(series: &'a Labels, escaping: Escaping, budget: &ScanBudget) -> Result<Self, QueryError> {
        cancellation_point();
        let name = escaping.apply(series.get(METRIC_NAME), true);
        let labels = format_labels(series, escaping);
        budget.reserve(3 * (name.len() + labels.len()))?;
        Ok(Line { series, text: (name, labels) })
    }
}

/// Formats the labels except the name. As in Prometheus, an empty `instance` keeps the scraper from adding its own.
fn format_labels(labels: &Labels, escaping: Escaping) -> String {
    let mut escaped = BTreeMap::from([("instance".to_owned(), String::new())]);
    for (name, value) in labels.iter().filter(|(name, _)| *name != METRIC_NAME) {
        let joined = escaped.entry(escaping.apply(name, false)).or_default();
        joined.extend((!joined.is_empty()).then_some(';'));
        *joined += value;
    }
    Vec::from_iter(escaped.iter().map(|(name, value)| format!("{name}={}", quote(value)))).join(",")
}

fn quote(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n"))
}

impl Escaping {
    /// Returns the scheme for a client. Prometheus 3 lists `escaping=allow-utf-8` in `Accept`.
    fn accepted(headers: &HeaderMap) -> Self {
        let values = headers.get_all(ACCEPT).into_iter().filter_map(|value| value.to_str().ok());
        let mut parameters = values.flat_map(|value| value.split([',', ';']));
        if parameters.any(|parameter| parameter.trim() == "escaping=allow-utf-8") {
            Escaping::AllowUtf8
        } else {
            Escaping::Underscores
        }
    }

    /// Escapes the name of a metric or of a label. Only the former can have colons.
    fn apply(self, name: &str, is_metric: bool) -> String {
        let is_allowed = |index: usize, c: char| {
            c.is_ascii_alphabetic()
                || c == '_'
                || (is_metric && c == ':')
                || (index > 0 && c.is_ascii_digit())
        };
        if name.char_indices().all(|(index, c)| is_allowed(index, c)) {
            return name.to_owned();
        }
        match self {
            Escaping::AllowUtf8 => quote(name),
            Escaping::Underscores => {
                name.char_indices().map(|(index, c)| if is_allowed(index, c) { c } else { '_' }).collect()
            }
            Escaping::Values => {
                let mut escaped = "U__".to_owned();
                for (index, c) in name.char_indices() {
                    match c {
                        '_' => escaped.push_str("__"),
                        _ if is_allowed(index, c) => escaped.push(c),
                        _ => write!(escaped, "_{:x}_", u32::from(c)).expect("a string accepts all text"),
                    }
                }
                escaped
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use oteld_query::promql::STALE;

    use super::*;

    fn series(labels: &[(&str, &str)], value: f64, histogram_ms: Option<i64>) -> MatrixSeries {
        MatrixSeries {
            labels: labels.iter().copied().collect(),
            samples: vec![(1, 1.0), (5, value)],
            histograms: histogram_ms.map(|time_ms| (time_ms, Default::default())).into_iter().collect(),
        }
    }

    fn expose(all: Vec<MatrixSeries>, escaping: Escaping) -> Vec<String> {
        let budget = ScanBudget::unlimited();
        let mut latest = Latest::new();
        add_latest(&mut latest, all, &budget).unwrap();
        exposition(&latest, escaping, &budget).unwrap().lines().map(str::to_owned).collect()
    }

    #[test]
    fn only_live_float_series_are_exposed_and_their_names_are_escaped() {
        let all = vec![
            series(&[("__name__", "a.b"), ("1x", "\"\\\n"), ("k.v", "1"), ("k_v", "2")], 0.5, None),
            series(&[("__name__", "a_b"), ("instance", "i")], f64::INFINITY, Some(3)),
            series(&[("__name__", "ended")], f64::from_bits(STALE), None),
            series(&[("__name__", "native")], 1.0, Some(7)),
        ];
        let expected = [
            "# TYPE a_b untyped",
            r#"a_b{_x="\"\\\n",instance="",k_v="1;2"} 0.5 5"#,
            r#"a_b{instance="i"} +Inf 5"#,
        ];
        assert_eq!(expose(all, Escaping::Underscores), expected);
    }

    #[test]
    fn names_are_quoted_if_the_client_allows_utf8() {
        let accept = "text/plain;version=1.0.0; escaping=allow-utf-8;q=0.4,*/*;q=0.2";
        let escaping = Escaping::accepted(&HeaderMap::from_iter([(ACCEPT, accept.parse().unwrap())]));
        assert_eq!(Escaping::accepted(&HeaderMap::new()), Escaping::Underscores);
        let all = vec![
            series(&[("__name__", "注文"), ("k.v", "1")], 7.0, None),
            series(&[("__name__", "a:b"), ("c:d", "2")], 1.0, None),
        ];
        let expected = [
            r#"# TYPE "注文" untyped"#,
            r#"{"注文","k.v"="1",instance=""} 7 5"#,
            "# TYPE a:b untyped",
            r#"a:b{"c:d"="2",instance=""} 1 5"#,
        ];
        assert_eq!(expose(all, escaping), expected);
    }

    #[test]
    fn series_that_underscores_make_equal_stay_distinct() {
        let all = vec![
            series(&[("__name__", "注文")], 7.0, None),
            series(&[("__name__", "返品")], 1.0, None),
            series(&[("__name__", "up"), ("a_k.v", "1")], 2.0, None),
            series(&[("__name__", "up"), ("a_k_v", "1")], 3.0, None),
            // Two selectors can match the same series.
            series(&[("__name__", "up"), ("a_k_v", "1")], 3.0, None),
        ];
        let expected = [
            "# TYPE U___6ce8__6587_ untyped",
            r#"U___6ce8__6587_{instance=""} 7 5"#,
            "# TYPE U___8fd4__54c1_ untyped",
            r#"U___8fd4__54c1_{instance=""} 1 5"#,
            "# TYPE up untyped",
            r#"up{U__a__k_2e_v="1",instance=""} 2 5"#,
            r#"up{a_k_v="1",instance=""} 3 5"#,
        ];
        assert_eq!(expose(all, Escaping::Underscores), expected);
    }
}
