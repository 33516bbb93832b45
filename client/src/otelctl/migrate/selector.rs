//! Parses the selector of a migration, so that an invalid one fails before any request.

use oteld_query::labels::METRIC_NAME;
use oteld_query::promql::{self, MatchOp, Matcher, quoted};
use oteld_query::{Limits, logql};
use regex::Regex;

use super::options::Kind;

const ALL_SERIES: &str = r#"{__name__!=""}"#;

pub(super) struct Selector {
    pub text: String,
    /// Empty for logs. Regular expressions are in Go's syntax.
    pub matchers: Vec<Matcher>,
}

impl Selector {
    pub(super) fn parse(kind: Kind, text: Option<&str>) -> Result<Self, String> {
        let limits = Limits::default();
        if kind == Kind::Loki {
            let advice = r#"Loki needs a stream selector without a pipeline, such as '{service_name=~".+"}'"#;
            let text = text.ok_or(advice)?;
            return match logql::parse_selector(text, limits.query_length_max) {
                Ok(matchers) if matchers.is_empty() => Err(advice.to_owned()),
                Ok(_) => Ok(Selector { text: text.to_owned(), matchers: Vec::new() }),
                Err(error) => Err(format!("invalid selector: {error}; {advice}")),
            };
        }
        let text = text.unwrap_or(ALL_SERIES);
        let invalid = |error| format!("invalid selector: {error}");
        promql::parse_selector(text, &limits).map_err(invalid)?;
        // The parser translates regular expressions for the `regex` crate, and Go would misread some of the results.
        // The formatter keeps them as written, but sorts the matchers.
        let formatted = promql::format_query(text, &limits).map_err(invalid)?;
        let mut matchers = promql::parse_selector(&formatted, &limits).map_err(invalid)?;
        let regular = matchers.iter_mut().filter(|of| matches!(of.op, MatchOp::Regex | MatchOp::NotRegex));
        regular.zip(written_patterns(&formatted)).for_each(|(matcher, pattern)| matcher.value = pattern);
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

/// Returns the regular expressions of a formatted selector, whose strings are also valid JSON.
fn written_patterns(formatted: &str) -> Vec<String> {
    let string = Regex::new(r#"(~?)("(?:[^"\\]|\\.)*")"#).expect("the pattern is valid");
    let patterns = string.captures_iter(formatted).filter(|found| !found[1].is_empty());
    patterns.map(|found| serde_json::from_str(&found[2]).expect("the formatter escapes like JSON")).collect()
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
