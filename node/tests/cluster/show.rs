//! Reads data back through a front's query APIs. Partial responses count as errors.

use std::collections::BTreeMap;
use std::ops::Range;

use serde_json::Value;

use crate::send::Front;
use crate::unexpected::Unexpected;

/// Maximum number of log lines per query.
const LINES_MAX: usize = 5_000;

impl Front {
    /// Sends a GET request to the query port and parses the JSON response.
    ///
    /// # Errors
    /// Fails if the status is not 200 or the response is partial.
    pub(crate) async fn ask(&self, path: &str, parameters: &[(&str, &str)]) -> Result<Value, Unexpected> {
        let request = self.http.get(format!("{}{path}", self.query)).query(parameters);
        let response = request.header("accept", "application/json").send().await?;
        let status = response.status();
        let body = response.text().await?;
        if status != 200 {
            return Err(format!("{path}: {status}: {body}").into());
        }
        let body: Value = serde_json::from_str(&body).map_err(|error| format!("{path}: {error}: {body}"))?;
        let has_content = |value: &Value| !value.is_null() && !value.as_array().is_some_and(Vec::is_empty);
        let says_partial = ["warnings", "errors", "message"].iter().find(|key| has_content(&body[key]));
        match says_partial {
            Some(key) => Err(format!("{path}: partial: {}", body[key]).into()),
            None => Ok(body),
        }
    }

    /// Counts the occurrences of each log line of `service` within `time` (Unix nanoseconds), using the Loki
    /// API.
    pub(crate) async fn lines(
        &self,
        service: &str,
        time: Range<u64>,
    ) -> Result<BTreeMap<String, usize>, Unexpected> {
        let query = format!("{{service_name=\"{service}\"}}");
        let start = time.start.to_string();
        let end = time.end.to_string();
        let limit = LINES_MAX.to_string();
        let parameters = [("query", &*query), ("start", &start), ("end", &end), ("limit", &limit)];
        let body = self.ask("/loki/api/v1/query_range", &parameters).await?;
        let streams = body["data"]["result"].as_array().into_iter().flatten();
        let values = streams.flat_map(|stream| stream["values"].as_array().unwrap());
        let mut lines = BTreeMap::new();
        for value in values {
            *lines.entry(value[1].as_str().unwrap().to_owned()).or_insert(0) += 1;
        }
        assert!(lines.values().sum::<usize>() < LINES_MAX, "the range is too wide for one query");
        Ok(lines)
    }

    /// Returns the single sample of a LogQL metric query, or zero if the result is empty.
    pub(crate) async fn log_count(&self, query: &str) -> Result<f64, Unexpected> {
        let body = self.ask("/loki/api/v1/query", &[("query", query)]).await?;
        Ok(number(&body["data"]["result"][0]["value"][1]))
    }

    /// Returns the single sample of a PromQL query, or zero if the result is empty.
    pub(crate) async fn prometheus_value(&self, query: &str) -> Result<f64, Unexpected> {
        let body = self.ask("/prometheus/api/v1/query", &[("query", query)]).await?;
        assert!(body["data"]["result"].as_array().unwrap().len() <= 1, "{body}");
        Ok(number(&body["data"]["result"][0]["value"][1]))
    }

    /// Returns the (Unix milliseconds, value) samples of the single series that matches a range selector.
    pub(crate) async fn samples(&self, selector: &str) -> Result<Vec<(u64, f64)>, Unexpected> {
        let body = self.ask("/prometheus/api/v1/query", &[("query", selector)]).await?;
        let series = body["data"]["result"].as_array().unwrap();
        assert!(series.len() <= 1, "{body}");
        let values = series.iter().flat_map(|series| series["values"].as_array().unwrap());
        Ok(values.map(|v| ((v[0].as_f64().unwrap() * 1000.0).round() as u64, number(&v[1]))).collect())
    }

    /// Counts the spans of a trace by name, using the Jaeger API.
    pub(crate) async fn jaeger_spans(&self, trace: u128) -> Result<BTreeMap<String, usize>, Unexpected> {
        let body = self.ask(&format!("/jaeger/api/traces/{trace:032x}"), &[]).await?;
        assert_eq!(body["data"].as_array().unwrap().len(), 1, "{body}");
        let mut names = BTreeMap::new();
        for span in body["data"][0]["spans"].as_array().unwrap() {
            *names.entry(span["operationName"].as_str().unwrap().to_owned()).or_insert(0) += 1;
        }
        Ok(names)
    }

    /// Counts the spans of a trace by name, using the Tempo API.
    pub(crate) async fn tempo_spans(&self, trace: u128) -> Result<BTreeMap<String, usize>, Unexpected> {
        let body = self.ask(&format!("/tempo/api/v2/traces/{trace:032x}"), &[]).await?;
        let list = |value: &Value, key: &str| value[key].as_array().cloned().unwrap_or_default();
        let mut names = BTreeMap::new();
        for span in (list(&body["trace"], "resourceSpans").iter())
            .flat_map(|resource| list(resource, "scopeSpans"))
            .flat_map(|scope| list(&scope, "spans"))
        {
            *names.entry(span["name"].as_str().unwrap().to_owned()).or_insert(0) += 1;
        }
        Ok(names)
    }
}

fn number(value: &Value) -> f64 {
    value.as_str().map_or(0.0, |text| text.parse().unwrap())
}
