//! Parses the selector of a migration, so that an invalid one fails before any request.

use anyhow::{Context, anyhow};
use oteld_query::labels::METRIC_NAME;
use oteld_query::promql::{self, MatchOp, Matcher, quoted};
use oteld_query::{Limits, logql};

use super::options::Kind;

const ALL_SERIES: &str = r#"{__name__!=""}"#;

pub(super) struct Selector {
    pub text: String,
    /// Empty for logs. Regular expressions are in Go's syntax.
    pub matchers: Vec<Matcher>,
}

impl Selector {
    pub(super) fn parse(kind: Kind, text: Option<&str>) -> anyhow::Result<Self> {
        let limits = Limits::default();
        if kind == Kind::Loki {
            let advice = r#"Loki needs a stream selector without a pipeline, such as '{service_name=~".+"}'"#;
            let text = text.context(advice)?;
            return match logql::parse_selector(text, limits.query_length_max) {
                Ok(matchers) if matchers.is_empty() => Err(anyhow!(advice)),
                Ok(_) => Ok(Selector { text: text.to_owned(), matchers: Vec::new() }),
                Err(error) => Err(anyhow!("invalid selector: {error}; {advice}")),
            };
        }
        let text = text.unwrap_or(ALL_SERIES);
        let invalid = |error| anyhow!("invalid selector: {error}");
        let matchers = promql::parse_selector_as_written(text, &limits).map_err(invalid)?;
        Ok(Selector { text: text.to_owned(), matchers })
    }

    /// Returns the PromQL selector for the selected series of one metric.
    pub(super) fn of_metric(&self, metric: &str) -> String {
        let others = self.matchers.iter().filter(|matcher| matcher.name != METRIC_NAME).map(|matcher| {
            let symbol = match matcher.op {
                MatchOp::Equal => "=",
                MatchOp::NotEqual => "!=",
                MatchOp::Regex => "=~",
                MatchOp::NotRegex => "!~",
            };
            format!(",{}{symbol}{}", quoted(&matcher.name), quoted(&matcher.value))
        });
        format!("{{{METRIC_NAME}={}{}}}", quoted(metric), String::from_iter(others))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regular_expressions_stay_as_written() {
        let text = r#"{z=~`\D\b"`, "a.b"="~\"", __name__=~"up|down", c!~'\x01\n|é'}"#;
        let selector = Selector::parse(Kind::Prometheus, Some(text)).unwrap();
        let values = Vec::from_iter(selector.matchers.iter().map(|matcher| &matcher.value));
        assert_eq!(values, ["~\"", "up|down", "\x01\n|é", r#"\D\b""#]);
        let expected = r#"{__name__="up","a.b"="~\"","c"!~"\u0001\n|é","z"=~"\\D\\b\""}"#;
        assert_eq!(selector.of_metric("up"), expected);
    }
}
