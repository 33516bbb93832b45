//! Prometheus' `/federate`: the latest sample of each selected series, in the text or protobuf exposition format.

mod protobuf;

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
use oteld_query::promql::{LOOKBACK_MS, Labels, MatrixSeries, NativeHistogram, Sample, is_stale};

use super::error::ApiError;
use super::params::{Params, parse_selectors};
use super::query::now_ms;
use crate::read::execute::merge;
use crate::read::execute::promql::read_samples;
use crate::read::json_body::charged_body;
use crate::read::leaf_client::ReadState;

/// Memory per series besides its labels and their text: an entry of [`Latest`], a [`Line`], and the text of its sample.
const SERIES_OVERHEAD_BYTES: usize = 256;

/// Memory per bucket of a histogram.
const BUCKET_BYTES: usize = 32;

/// The lowest schema of exponential buckets that Prometheus accepts.
const SCHEMA_MIN: i32 = -4;

/// The time and value of each series.
type Latest = BTreeMap<Labels, (i64, Sample)>;

/// How to write a name with characters that Prometheus 2 does not allow
/// (<https://prometheus.io/docs/instrumenting/escaping_schemes/>).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Escaping {
    /// Keeps the name, which the text format then quotes.
    AllowUtf8,
    /// Replaces those characters by underscores, so that different names can become equal.
    Underscores,
    /// Replaces them by their code points, and adds the prefix `U__`.
    Values,
}

/// The type of a family, with its number in the protobuf format.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Untyped = 3,
    Histogram = 4,
    GaugeHistogram = 5,
}

/// The latest sample of a series, with its name and labels as the text format has them.
struct Line<'a> {
    series: &'a Labels,
    time_ms: i64,
    sample: &'a Sample,
    escaping: Escaping,
    name: String,
    kind: Kind,
    labels: String,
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
    let is_protobuf = protobuf::is_preferred(&headers);
    let render = move || -> Result<_, QueryError> {
        let lines = lines(&latest, escaping, &budget)?;
        let bytes = if is_protobuf {
            protobuf::exposition(&lines, &budget)?
        } else {
            exposition(&lines, &budget)?.into()
        };
        Ok(charged_body(bytes, budget))
    };
    let body = merge(&state, render).await.map_err(ApiError::execution)?;
    let content_type = match escaping {
        _ if is_protobuf => protobuf::MEDIA_TYPE,
        Escaping::AllowUtf8 => "text/plain; version=0.0.4; charset=utf-8; escaping=allow-utf-8",
        Escaping::Underscores | Escaping::Values => "text/plain; version=0.0.4; charset=utf-8",
    };
    Ok(([(CONTENT_TYPE, content_type)], body).into_response())
}

/// Adds the series that have not ended.
fn add_latest(latest: &mut Latest, all: Vec<MatrixSeries>, budget: &ScanBudget) -> Result<(), QueryError> {
    for MatrixSeries { labels, mut samples, mut histograms } in all {
        cancellation_point();
        let float = samples.pop().map(|(time_ms, value)| (time_ms, Sample::Float(value)));
        let histogram = histograms.pop().map(|(time_ms, histogram)| (time_ms, Sample::Histogram(histogram)));
        let Some(last) = float.into_iter().chain(histogram).max_by_key(|(time_ms, _)| *time_ms) else {
            continue;
        };
        let buckets = match &last.1 {
            Sample::Float(value) if is_stale(*value) => continue,
            Sample::Float(_) => 0,
            Sample::Histogram(of) => of.positive.len() + of.negative.len() + of.custom_bounds.len(),
        };
        budget.reserve(SERIES_OVERHEAD_BYTES + labels.bytes() + buckets * BUCKET_BYTES)?;
        latest.insert(labels, last);
    }
    Ok(())
}

/// Writes the text format, which has histograms only with classic buckets.
fn exposition(lines: &[Line<'_>], budget: &ScanBudget) -> Result<String, QueryError> {
    let mut text = String::new();
    for family in
        lines.chunk_by(|a, b| a.name == b.name && (a.kind == Kind::Untyped) == (b.kind == Kind::Untyped))
    {
        let name = &family[0].name;
        let kind = if family[0].kind == Kind::Untyped { "untyped" } else { "histogram" };
        let mut header = Some(format!("# TYPE {name} {kind}\n"));
        let mut omitted = 0_usize;
        for line in family {
            cancellation_point();
            match line.sample {
                Sample::Float(value) => {
                    text.extend(header.take());
                    line.write(&mut text, "", "", *value);
                }
                Sample::Histogram(histogram) => {
                    let Some((buckets, count)) = classic_buckets(histogram) else {
                        omitted += 1;
                        continue;
                    };
                    budget.reserve(
                        (buckets.len() + 3) * (SERIES_OVERHEAD_BYTES + 2 * (name.len() + line.labels.len())),
                    )?;
                    text.extend(header.take());
                    for (bound, below) in buckets.into_iter().chain([(f64::INFINITY, count)]) {
                        line.write(&mut text, "_bucket", &format!(",le=\"{}\"", format_float(bound)), below);
                    }
                    line.write(&mut text, "_sum", "", histogram.sum);
                    line.write(&mut text, "_count", "", count);
                }
            }
        }
        if omitted > 0 {
            text += &format!(
                "# Omitted {omitted} native histograms of {name}: set scrape_native_histograms to get them.\n"
            );
        }
    }
    Ok(text)
}

/// Returns the finite bounds with their cumulative counts, and the total count; `None` if Prometheus can read the histogram as an
/// exponential one. One with a lower schema has no bounds.
fn classic_buckets(histogram: &NativeHistogram) -> Option<(Vec<(f64, f64)>, f64)> {
    if histogram.schema >= SCHEMA_MIN {
        return None;
    }
    let mut counts = histogram.positive.iter().peekable();
    let mut below = 0.0;
    let mut buckets = Vec::with_capacity(histogram.custom_bounds.len());
    for (index, bound) in (0..).zip(&histogram.custom_bounds) {
        below += counts.next_if(|(next, _)| *next == index).map_or(0.0, |(_, count)| count);
        buckets.push((*bound, below));
    }
    // Rounding can make the count less than the sum of the buckets.
    Some((buckets, histogram.count.max(below)))
}

/// Returns one line per series. The lines of one name are adjacent, as the format requires.
fn lines<'a>(
    latest: &'a Latest,
    escaping: Escaping,
    budget: &ScanBudget,
) -> Result<Vec<Line<'a>>, QueryError> {
    let mut lines = Vec::with_capacity(latest.len());
    for (series, (time_ms, sample)) in latest {
        lines.push(Line::new(series, *time_ms, sample, escaping, budget)?);
    }
    lines.sort_by(|a, b| cancellable_cmp(&a.key(), &b.key()));

    // A scraper would keep only one of the series that underscores make equal.
    for equal in lines.chunk_by_mut(|a, b| a.key() == b.key()).filter(|equal| equal.len() > 1) {
        for line in equal {
            *line = Line::new(line.series, line.time_ms, line.sample, Escaping::Values, budget)?;
        }
    }
    lines.sort_by(|a, b| cancellable_cmp(&a.key(), &b.key()));
    Ok(lines)
}

impl<'a> Line<'a> {
    /// Escapes a series, and charges the text and its copy in the response.
    fn new(
        series: &'a Labels,
        time_ms: i64,
        sample: &'a Sample,
        escaping: Escaping,
        budget: &ScanBudget,
    ) -> Result<Self, QueryError> {
        cancellation_point();
        let name = quote_name(escaping.apply(series.get(METRIC_NAME), true), true);
        let pairs = escaped_labels(series, escaping).into_iter();
        let mut pairs = Vec::from_iter(pairs.map(|(name, value)| (quote_name(name, false), value)));
        pairs.sort_unstable();
        let labels =
            Vec::from_iter(pairs.iter().map(|(name, value)| format!("{name}={}", quote(value)))).join(",");
        budget.reserve(3 * (name.len() + labels.len()))?;
        let kind = match sample {
            Sample::Float(_) => Kind::Untyped,
            Sample::Histogram(histogram) if histogram.is_gauge => Kind::GaugeHistogram,
            Sample::Histogram(_) => Kind::Histogram,
        };
        Ok(Line { series, time_ms, sample, escaping, name, kind, labels })
    }

    fn key(&self) -> (&str, Kind, &str) {
        (&self.name, self.kind, &self.labels)
    }

    /// Appends a sample whose name has a suffix, and whose labels end with `more`.
    fn write(&self, text: &mut String, suffix: &str, more: &str, value: f64) {
        let Line { name, labels, time_ms, .. } = self;
        let value = format_float(value);
        let written = match name.strip_suffix('"') {
            Some(open) => writeln!(text, "{{{open}{suffix}\",{labels}{more}}} {value} {time_ms}"),
            None => writeln!(text, "{name}{suffix}{{{labels}{more}}} {value} {time_ms}"),
        };
        written.expect("a string accepts all text");
    }
}

/// Returns the labels except the name. As in Prometheus, an empty `instance` keeps the scraper from adding its own.
fn escaped_labels(labels: &Labels, escaping: Escaping) -> BTreeMap<String, String> {
    let mut escaped = BTreeMap::from([("instance".to_owned(), String::new())]);
    for (name, value) in labels.iter().filter(|(name, _)| *name != METRIC_NAME) {
        let joined = escaped.entry(escaping.apply(name, false)).or_default();
        joined.extend((!joined.is_empty()).then_some(';'));
        *joined += value;
    }
    escaped
}

/// Returns whether Prometheus 2 allows a character in the name of a metric or of a label. Only the former can have colons.
fn is_allowed(index: usize, c: char, is_metric: bool) -> bool {
    c.is_ascii_alphabetic() || c == '_' || (is_metric && c == ':') || (index > 0 && c.is_ascii_digit())
}

fn is_legacy(name: &str, is_metric: bool) -> bool {
    name.char_indices().all(|(index, c)| is_allowed(index, c, is_metric))
}

fn quote_name(name: String, is_metric: bool) -> String {
    if is_legacy(&name, is_metric) { name } else { quote(&name) }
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

    /// Escapes the name of a metric or of a label.
    fn apply(self, name: &str, is_metric: bool) -> String {
        let is_allowed = |index: usize, c: char| is_allowed(index, c, is_metric);
        if is_legacy(name, is_metric) {
            return name.to_owned();
        }
        match self {
            Escaping::AllowUtf8 => name.to_owned(),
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
    use oteld_columnar::model::SparseHistogram;
    use oteld_query::promql::STALE;

    use super::*;

    fn series(labels: &[(&str, &str)], value: f64, histogram_ms: Option<i64>) -> MatrixSeries {
        MatrixSeries {
            labels: labels.iter().copied().collect(),
            samples: vec![(1, 1.0), (5, value)],
            histograms: histogram_ms.map(|time_ms| (time_ms, Default::default())).into_iter().collect(),
        }
    }

    pub(super) fn latest_of(all: Vec<MatrixSeries>) -> Latest {
        let mut latest = Latest::new();
        add_latest(&mut latest, all, &ScanBudget::unlimited()).unwrap();
        latest
    }

    /// Returns a float, and histograms with custom and with exponential buckets.
    pub(super) fn with_histograms() -> Vec<MatrixSeries> {
        let positive = [(1, 2.0), (2, 1.0)].into();
        let native = NativeHistogram { count: 3.0, sum: 9.0, positive, ..NativeHistogram::default() };
        let custom = NativeHistogram {
            schema: SparseHistogram::CUSTOM_SCHEMA,
            custom_bounds: vec![1.0, 2.0],
            ..native.clone()
        };
        let with = |name: &str, histogram: NativeHistogram| MatrixSeries {
            histograms: vec![(7, histogram.into())],
            ..series(&[("__name__", name)], 0.0, None)
        };
        vec![with("cus.tom", custom), series(&[("__name__", "float")], 0.5, None), with("native", native)]
    }

    fn expose(all: Vec<MatrixSeries>, escaping: Escaping) -> Vec<String> {
        let budget = ScanBudget::unlimited();
        let latest = latest_of(all);
        let text = exposition(&lines(&latest, escaping, &budget).unwrap(), &budget).unwrap();
        text.lines().map(str::to_owned).collect()
    }

    #[test]
    fn text_has_custom_buckets_and_names_the_omitted_histograms() {
        let expected = [
            r#"# TYPE "cus.tom" histogram"#,
            r#"{"cus.tom_bucket",instance="",le="1"} 0 7"#,
            r#"{"cus.tom_bucket",instance="",le="2"} 2 7"#,
            r#"{"cus.tom_bucket",instance="",le="+Inf"} 3 7"#,
            r#"{"cus.tom_sum",instance=""} 9 7"#,
            r#"{"cus.tom_count",instance=""} 3 7"#,
            "# TYPE float untyped",
            r#"float{instance=""} 0.5 5"#,
            "# Omitted 1 native histograms of native: set scrape_native_histograms to get them.",
        ];
        assert_eq!(expose(with_histograms(), Escaping::AllowUtf8), expected);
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
            "# Omitted 1 native histograms of native: set scrape_native_histograms to get them.",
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
