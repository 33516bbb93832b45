//! Expands an SLO into recording rules and multi-window burn-rate alerts, as in chapter 5 of
//! [The Site Reliability Workbook](https://sre.google/workbook/alerting-on-slos/).

use std::collections::BTreeMap;

use oteld_api::analysis::Symptom;
use oteld_api::slos::{Slo, SloQueries, WINDOW_VARIABLE};
use oteld_query::duration::prometheus_duration_ms;
use oteld_query::promql::parse_query;
use oteld_query::{Limits, QueryError};
use serde_json::Value;

use crate::group::{Group, Rule, RuleKind};

/// The label that has the name of the SLO, on its series and alerts.
pub const SLO_LABEL: &str = "slo";

const NAME_BYTES_MAX: usize = 100;
const HOUR_MS: i64 = 3_600_000;
const PERIOD_MS: std::ops::RangeInclusive<i64> = 7 * 24 * HOUR_MS..=366 * 24 * HOUR_MS;
const WINDOWS: [&str; 7] = ["5m", "30m", "1h", "2h", "6h", "1d", "3d"];

/// A condition of an alert: the long window has used this share of the period's budget, and the short one still burns as fast.
struct Burn {
    long: &'static str,
    short: &'static str,
    budget_percent: f64,
}

/// The conditions by severity.
const ALERTS: [(&str, [Burn; 2]); 2] = [
    (
        "critical",
        [
            Burn { long: "1h", short: "5m", budget_percent: 2.0 },
            Burn { long: "6h", short: "30m", budget_percent: 5.0 },
        ],
    ),
    (
        "warning",
        [
            Burn { long: "1d", short: "2h", budget_percent: 10.0 },
            Burn { long: "3d", short: "6h", budget_percent: 10.0 },
        ],
    ),
];

/// A valid SLO.
#[derive(Clone, Debug)]
pub struct Objective {
    slo: Slo,
    pub period_ms: i64,
    pub queries: SloQueries,
    /// The share of events that may be bad.
    budget: f64,
}

impl Objective {
    /// # Errors
    /// If a field is invalid. The syntax of `errors` and `total` is not checked.
    pub fn new(slo: &Slo) -> Result<Self, QueryError> {
        let name = &slo.name;
        if name.trim().is_empty() || name.len() > NAME_BYTES_MAX || name.contains(char::is_control) {
            return Err(QueryError::bad(format!("`name` must be one line of 1 to {NAME_BYTES_MAX} bytes")));
        }
        // 0.999 is a ratio, which the author meant as 99.9 %.
        if !(slo.objective > 1.0 && slo.objective < 100.0) {
            return Err(QueryError::bad(
                "`objective` must be a percentage above 1 and below 100, such as 99.9",
            ));
        }
        if let Some(label) = [SLO_LABEL, "severity"].into_iter().find(|label| slo.labels.contains_key(*label))
        {
            return Err(QueryError::bad(format!("the label {label} is set by the SLO's rules")));
        }
        let period_ms = prometheus_duration_ms(slo.period.as_deref().unwrap_or("30d"))
            .filter(|ms| PERIOD_MS.contains(ms))
            .ok_or_else(|| QueryError::bad("`period` must be a duration from 7d to 366d"))?;
        let budget = rounded((100.0 - slo.objective) / 100.0);
        let [errors, total] = rates(slo)?;
        // The line breaks end any comment in the queries.
        let error_ratio = format!("(sum({errors}\n) or vector(0)) / (sum({total}\n) > 0)");
        let budget_left = format!("1 - {error_ratio} / {budget}");
        let queries = SloQueries { errors, total, error_ratio, budget_left };
        Ok(Objective { slo: slo.clone(), period_ms, queries, budget })
    }

    /// Returns the group of its rules.
    pub(crate) fn group(&self) -> Group {
        let recording = WINDOWS.iter().map(|window| self.recording_rule(window));
        let alerting = ALERTS.iter().map(|(severity, burns)| self.alerting_rule(severity, burns));
        let group = Group::new(format!("slo/{}", self.slo.name), recording.chain(alerting).collect());
        Group { slo: Some(self.slo.clone()), ..group }
    }

    fn recording_rule(&self, window: &str) -> Rule {
        let Slo { name, service, operation, .. } = &self.slo;
        let labels =
            [(SLO_LABEL, Some(name)), ("service_name", service.as_ref()), ("span_name", operation.as_ref())];
        let labels = labels.into_iter().filter_map(|(label, value)| Some((label.to_owned(), value?.clone())));
        let expression = self.recorded_ratio().replace(WINDOW_VARIABLE, window);
        Rule {
            labels: labels.collect(),
            ..Rule::promql(RuleKind::Recording, ratio_metric(window), expression)
        }
    }

    /// Returns the share of bad events in each group that the author's queries distinguish, or else in all events.
    fn recorded_ratio(&self) -> String {
        let SloQueries { errors, total, error_ratio, .. } = &self.queries;
        let mut labels = self.slo.total.as_deref().and_then(grouping).unwrap_or_default();
        if let Some(of_errors) = grouping(errors) {
            labels.retain(|label| of_errors.contains(label));
        }
        if labels.is_empty() {
            return error_ratio.clone();
        }
        let labels = Vec::from_iter(labels.iter().map(|label| quoted(label))).join(", ");
        let [errors, total] = [errors, total].map(|query| format!("sum by ({labels}) ({query}\n)"));
        format!("({errors} or 0 * {total}) / ({total} > 0)")
    }

    fn alerting_rule(&self, severity: &str, burns: &[Burn]) -> Rule {
        let expression = Vec::from_iter(burns.iter().map(|burn| self.condition(burn))).join(" or ");
        let mut labels = self.slo.labels.clone();
        labels.insert("severity".to_owned(), severity.to_owned());
        let summary = format!(
            "{{{{ $value | humanizePercentage }}}} of the events are bad, but the objective of {}% allows {}%",
            self.slo.objective,
            rounded(100.0 * self.budget)
        );
        let mut annotations = BTreeMap::from([("summary".to_owned(), summary)]);
        if self.slo.service.is_some() {
            let symptom = if self.slo.latency.is_some() { Symptom::Latency } else { Symptom::Errors };
            annotations.insert(Symptom::ANNOTATION.to_owned(), symptom.name().to_owned());
        }
        Rule { labels, annotations, ..Rule::promql(RuleKind::Alerting, self.slo.name.clone(), expression) }
    }

    fn condition(&self, Burn { long, short, budget_percent }: &Burn) -> String {
        let long_ms = prometheus_duration_ms(long).expect("the window is a valid duration");
        // A low objective or a long period asks for more than all events to be bad, so that an outage would not alert.
        let reachable_rate = f64::midpoint(self.budget, 1.0) / self.budget;
        // At a rate below 1, the budget lasts for the whole period.
        let burn_rate = rounded(
            (budget_percent / 100.0 * self.period_ms as f64 / long_ms as f64).clamp(1.0, reachable_rate),
        );
        let exceeds = |window| {
            format!(
                "{}{{{SLO_LABEL}={}}} > {burn_rate} * {}",
                ratio_metric(window),
                quoted(&self.slo.name),
                self.budget
            )
        };
        format!("({} and {})", exceeds(long), exceeds(short))
    }
}

fn ratio_metric(window: &str) -> String {
    format!("slo:sli_error:ratio_rate{window}")
}

/// Returns the labels after the `by` of the aggregation that yields the result of a query; `None` if there is no such aggregation.
fn grouping(query: &str) -> Option<Vec<String>> {
    let tree = parse_query(&query.replace(WINDOW_VARIABLE, "5m"), &Limits::default()).ok()?;
    let tree = serde_json::to_value(tree).ok()?;
    let mut node = &tree;
    // The left operand gives its labels to the result.
    while let Value::Object(_) = node
        && node["type"] != "aggregation"
    {
        node = if node["type"] == "parenExpr" { &node["expr"] } else { &node["lhs"] };
    }
    serde_json::from_value(node["grouping"].clone()).ok().filter(|_| node["without"] == false)
}

/// Returns the queries of the bad events and of all events per second.
fn rates(slo: &Slo) -> Result<[String; 2], QueryError> {
    match slo {
        Slo { service: Some(service), errors: None, total: None, .. } if !service.is_empty() => {
            service_rates(service, slo.operation.as_deref(), slo.latency.as_deref())
        }
        Slo {
            errors: Some(errors),
            total: Some(total),
            service: None,
            operation: None,
            latency: None,
            ..
        } => {
            if !errors.contains(WINDOW_VARIABLE) || !total.contains(WINDOW_VARIABLE) {
                let example = format!("rate(jobs_total[{WINDOW_VARIABLE}])");
                return Err(QueryError::bad(format!(
                    "`errors` and `total` must use {WINDOW_VARIABLE}, as in {example}"
                )));
            }
            Ok([errors, total].map(|query| query.trim().to_owned()))
        }
        _ => Err(QueryError::bad(
            "an SLO needs either a `service`, with an optional `operation` and `latency`, or `errors` and `total`",
        )),
    }
}

/// Same as [`rates`], from the service statistics.
fn service_rates(
    service: &str,
    operation: Option<&str>,
    latency: Option<&str>,
) -> Result<[String; 2], QueryError> {
    let by_operation = |suffix: &str, more: &str| {
        let rate = |prefix: &str, matcher: &str| {
            format!(
                "rate({prefix}_{suffix}{{service={}{matcher}{more}}}[{WINDOW_VARIABLE}])",
                quoted(service)
            )
        };
        let rates = match operation {
            Some(name) => rate("traces_spanmetrics", &format!(", span_name={}", quoted(name))),
            None => format!(
                "{} or {}",
                rate("traces_spanmetrics", r#", span_kind=~"SPAN_KIND_(SERVER|CONSUMER)""#),
                rate("traces_internal_root", "")
            ),
        };
        format!("sum by (span_name) ({rates})")
    };
    let Some(latency) = latency else {
        return Ok([r#", status_code="STATUS_CODE_ERROR""#, ""].map(|more| by_operation("calls_total", more)));
    };
    let latency_ms = prometheus_duration_ms(latency).filter(|ms| *ms > 0).ok_or_else(|| {
        QueryError::bad(format!("invalid `latency` {latency:?}: expected a duration such as 300ms or 2s"))
    })?;
    let durations = by_operation("duration_milliseconds", "");
    let total = format!("histogram_count({durations})");
    // The comparison drops the NaN of an operation without spans.
    Ok([format!("{total} * histogram_fraction({latency_ms}, +Inf, {durations}) >= 0"), total])
}

/// Returns a PromQL string that never contains [`WINDOW_VARIABLE`].
fn quoted(text: &str) -> String {
    Value::from(text).to_string().replace('$', r"\x24")
}

/// Removes the rounding errors of binary fractions, which would show in the rules.
fn rounded(value: f64) -> f64 {
    (value * 1e12).round() / 1e12
}

#[cfg(test)]
mod tests {
    use oteld_query::Limits;
    use oteld_query::promql::parse_query;
    use proptest::prelude::*;

    use crate::parse;

    fn expressions(fields: &str) -> Vec<String> {
        let groups = parse(&format!("slos: [{{name: checkout, {fields}}}]"), None).unwrap();
        groups[0].rules.iter().map(|rule| rule.expression.clone()).collect()
    }

    #[test]
    fn burn_rates_are_those_of_the_workbook_for_30_days() {
        let burn_rates = |period: &str| {
            let alerts =
                expressions(&format!("service: shop, objective: 99.9, period: {period}"))[7..].join(" ");
            let factors = alerts
                .split("> ")
                .skip(1)
                .map(|rest| rest.split_once(" * 0.001").unwrap().0.parse().unwrap());
            Vec::<f64>::from_iter(factors.step_by(2))
        };
        assert_eq!(burn_rates("30d"), [14.4, 6.0, 3.0, 1.0]);
        assert_eq!(burn_rates("7d"), [3.36, 1.4, 1.0, 1.0]);
    }

    proptest! {
        #[test]
        fn every_threshold_is_between_the_budget_and_an_outage(objective in 1.01..99.999, days in 7..=366) {
            let alerts = expressions(&format!("service: shop, objective: {objective}, period: {days}d"))[7..].join(" ");
            for condition in alerts.split("> ").skip(1) {
                let words = Vec::from_iter(condition.split([' ', ')']));
                let threshold = words[0].parse::<f64>().unwrap() * words[2].parse::<f64>().unwrap();
                prop_assert!((1.0 - objective / 100.0 - 1e-9..1.0).contains(&threshold), "{}", alerts);
            }
        }
    }

    #[test]
    fn groups_that_both_queries_distinguish_have_their_own_ratios() {
        for (errors, total, expected) in [
            (
                "sum by (route) (rate(e[$window]))",
                "sum(rate(t[$window])) by (route, zone)",
                r#"(sum by ("route") ("#,
            ),
            ("rate(e[$window])", "(sum by (zone) (rate(t[$window])) * 2)", r#"(sum by ("zone") ("#),
            ("sum(rate(e[$window]))", "sum by (route) (rate(t[$window]))", "(sum("),
            ("rate(e[$window])", "sum without (pod) (rate(t[$window]))", "(sum("),
        ] {
            let ratio =
                expressions(&format!("objective: 99, errors: '{errors}', total: '{total}'")).remove(0);
            assert!(ratio.starts_with(expected), "{ratio}");
            parse_query(&ratio, &Limits::default()).unwrap();
        }
    }

    #[test]
    fn names_cannot_change_the_queries() {
        let rules =
            expressions(r#"objective: 99, latency: 1s, service: 'a"} or {b="$window', operation: '\'"#);
        assert!(
            rules[0].contains(r#"{service="a\"} or {b=\"\x24window", span_name="\\"}[5m]"#),
            "{}",
            rules[0]
        );
    }

    #[test]
    fn each_mistake_has_its_message_and_line() {
        for (fields, message) in [
            ("service: a, objective: 0.999", "percentage"),
            ("service: a, objective: 100", "percentage"),
            ("service: a, objective: 99, period: 1d", "`period`"),
            ("service: a, objective: 99, latency: fast", "`latency`"),
            ("service: a, objective: 99, labels: {severity: page}", "severity"),
            ("service: a, objective: 99, labels: {team: '{{'}", "team"),
            ("service: a, objective: 99, target: 1", "target"),
            ("service: a, objective: 99, errors: 'rate(a[$window])'", "either"),
            ("objective: 99", "either"),
            ("objective: 99, errors: 'rate(a[5m])', total: 'rate(b[$window])'", "$window"),
            ("objective: 99, errors: 'rate(a[$window])', total: 'rate(b[$window]'", "`total`"),
            ("objective: 99, errors: 'a[$window]', total: 'rate(b[$window])'", "PromQL"),
        ] {
            let errors = parse(&format!("groups: []\nslos:\n- {{name: x, {fields}}}"), None).unwrap_err();
            assert!(errors[0].line == 3 && errors[0].message.contains(message), "{fields}: {errors:?}");
        }
        let twice = "slos: [{name: x, service: a, objective: 99}, {name: x, service: b, objective: 99}]";
        assert!(parse(twice, None).unwrap_err()[0].message.contains("unique"));
    }
}
