//! Links to the console, for the receivers of alerts.

use oteld_columnar::model::Tenant;
use oteld_query::promql::Labels;
use oteld_rules::{HEALTH_LABEL, LATE_ANNOTATION, LATENESS_MS_MAX, Language, Rule, SLO_LABEL};
use reqwest::Url;

use super::{Ruler, timestamp};

/// A graph shows this much of the time around an alert, and at most a day.
const GRAPH_MARGIN_MS: i64 = 30 * 60_000;
const GRAPH_MS_MAX: i64 = 24 * 3_600_000;

/// An episode of an alert. Times are Unix milliseconds.
pub(super) struct GraphedAlert<'a> {
    pub labels: &'a Labels,
    pub annotations: &'a Labels,
    pub started_at_ms: i64,
    pub ended_at_ms: Option<i64>,
}

/// Builds the links of one tenant. There are none if the URL of the query port is unknown.
#[derive(Default)]
pub(super) struct Links {
    base: String,
    /// Empty for the default tenant.
    tenant: String,
}

impl Ruler {
    /// `fallback_url` applies if `rules.external_url` is empty.
    pub(super) fn links(&self, tenant: &str, fallback_url: &str) -> Links {
        let base = if self.external.url.is_empty() { fallback_url } else { &self.external.url };
        Links { base: base.trim_end_matches('/').to_owned(), tenant: unless_default(tenant).to_owned() }
    }
}

/// Returns `tenant`, or an empty text for the default tenant.
pub(super) fn unless_default(tenant: &str) -> &str {
    if tenant == &*Tenant::default().0 { "" } else { tenant }
}

/// Returns the console's parameter `range` for two times in Unix milliseconds.
pub(super) fn encode_range(start_ms: i64, end_ms: i64) -> String {
    format!("{}/{}", timestamp(start_ms), timestamp(end_ms))
}

impl Links {
    pub(super) fn base(&self) -> &str {
        &self.base
    }

    /// Returns the URL of a page. It omits empty parameters.
    pub(super) fn page(&self, path: &str, parameters: &[(&str, &str)]) -> Option<String> {
        let mut url = Url::parse(&format!("{}/ui/{path}", self.base)).ok()?;
        for (name, value) in parameters.iter().chain(&[("tenant", self.tenant.as_str())]) {
            if !value.is_empty() {
                url.query_pairs_mut().append_pair(name, value);
            }
        }
        Some(url.into())
    }

    /// Returns the URL that shows the data behind an alert at its time. The parameter `rule` makes the console draw the query
    /// without its threshold.
    pub(super) fn graph(&self, rule: &Rule, alert: &GraphedAlert<'_>, now_ms: i64) -> Option<String> {
        if alert.labels.get(SLO_LABEL) == rule.name {
            return self.page("slos", &[("name", &rule.name)]);
        }
        // The expression of a built-in alert is not a query.
        if !alert.labels.get(HEALTH_LABEL).is_empty() {
            return None;
        }
        let lateness_ms = if alert.annotations.get(LATE_ANNOTATION).is_empty() { 0 } else { LATENESS_MS_MAX };
        let lead_ms = GRAPH_MARGIN_MS + lateness_ms + rule.for_ms + rule.range_ms.unwrap_or(0);
        let end_ms = alert.ended_at_ms.map_or(now_ms, |ended_ms| now_ms.min(ended_ms + GRAPH_MARGIN_MS));
        let start_ms = (alert.started_at_ms.min(end_ms) - lead_ms).max(end_ms - GRAPH_MS_MAX.max(lead_ms));
        let range = encode_range(start_ms, end_ms);
        // TraceQL aggregates over the step.
        let step = rule.range_ms.map(|range_ms| format!("{}s", range_ms / 1000)).unwrap_or_default();
        self.query(rule.language, &rule.expression, &[("rule", "true"), ("range", &range), ("step", &step)])
    }

    /// Returns the URL that runs a query.
    pub(super) fn query(
        &self,
        language: Language,
        query: &str,
        parameters: &[(&str, &str)],
    ) -> Option<String> {
        let page = match language {
            Language::PromQl => "metrics",
            Language::LogQl => "logs",
            Language::TraceQl => "traces",
        };
        self.page(page, &[&[("q", query)], parameters].concat())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    const HOUR_MS: i64 = 3_600_000;

    #[test]
    fn graph_has_the_time_of_its_alert_and_the_step() {
        let source = "groups: [{name: g, rules: [{alert: A, expr: '{} | rate() > 1', range: 10m}]}]";
        let groups = oteld_rules::parse(source, Some(Language::TraceQl)).unwrap();
        let links = Links { base: "http://oteld".to_owned(), tenant: String::new() };
        let parameters = |labels: &Labels, ended_at_ms| {
            let alert =
                GraphedAlert { labels, annotations: &Labels::default(), started_at_ms: HOUR_MS, ended_at_ms };
            let url = Url::parse(&links.graph(&groups[0].rules[0], &alert, 5 * HOUR_MS)?).unwrap();
            Some(BTreeMap::from_iter(url.query_pairs().into_owned()))
        };
        for (ended_at_ms, end) in [(None, "05:00"), (Some(2 * HOUR_MS), "02:30")] {
            let parameters = parameters(&Labels::default(), ended_at_ms).unwrap();
            assert_eq!(parameters["range"], format!("1970-01-01T00:20:00.000Z/1970-01-01T{end}:00.000Z"));
            assert_eq!(parameters["step"], "600s");
        }
        assert_eq!(parameters(&Labels::from_iter([(HEALTH_LABEL, "true")]), None), None);
    }
}
