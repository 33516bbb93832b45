//! The parameters of Prometheus' `rules` endpoint, and the errors of the ruler's endpoints.

use oteld_api::rules::{GroupStatus, RuleStatus};
use oteld_query::promql::labels::Matchers;
use oteld_query::promql::{Labels, parse_selector};
use oteld_query::{Limits, QueryError};
use oteld_rules::RuleKind;
use thiserror::Error;

use crate::parameters::ParameterList;
use crate::tenancy::TenantError;

/// The reason why a request is invalid.
#[derive(Debug, Error)]
pub(super) enum RequestError {
    #[error(transparent)]
    Tenant(#[from] TenantError),
    #[error("invalid parameter \"type\": not supported value {0:?}")]
    Type(String),
    #[error("{}", .0.message)]
    Selector(QueryError),
    #[error("invalid parameter \"group_next_token\": the rule groups have changed")]
    StaleToken,
    #[error("invalid parameter \"group_limit\": expected a positive number")]
    GroupLimit,
}

/// The parameters of the `rules` endpoint.
pub(super) struct RulesParameters {
    pub(super) filter: RuleFilter,
    pub(super) with_alerts: bool,
    pub(super) page: Page,
}

/// Selects rules. An empty list admits all.
pub(super) struct RuleFilter {
    kind: Option<RuleKind>,
    selectors: Vec<Matchers>,
    rule_names: Vec<String>,
    group_names: Vec<String>,
    files: Vec<String>,
}

/// Selects consecutive groups.
pub(super) struct Page {
    /// Names the first group.
    pub(super) token: Option<String>,
    /// The maximum number of groups. An error is deferred, because a stale token takes precedence.
    pub(super) limit: Result<usize, RequestError>,
}

impl RulesParameters {
    /// Compiles the selectors, which can take milliseconds, so call it on the blocking pool.
    pub(super) fn parse(list: ParameterList, limits: &Limits) -> Result<Self, RequestError> {
        // Mimir also accepts the names of lists without `[]`.
        let list = list.normalize_names(|name| name.trim_end_matches("[]").to_owned());
        let kind = match list.values("type").next().unwrap_or_default().to_lowercase().as_str() {
            "" => None,
            "alert" => Some(RuleKind::Alerting),
            "record" => Some(RuleKind::Recording),
            other => return Err(RequestError::Type(other.to_owned())),
        };
        let selectors = list.values("match").map(|text| Matchers::new(&parse_selector(text, limits)?));
        let filter = RuleFilter {
            kind,
            selectors: selectors.collect::<Result<_, _>>().map_err(RequestError::Selector)?,
            rule_names: list.values("rule_name").map(str::to_owned).collect(),
            group_names: list.values("rule_group").map(str::to_owned).collect(),
            files: list.values("file").map(str::to_owned).collect(),
        };
        let page = Page {
            token: list.get("group_next_token").map(str::to_owned),
            limit: list.get("group_limit").map_or(Ok(usize::MAX), parse_group_limit),
        };
        let with_alerts = !list.values("exclude_alerts").any(|value| value == "true");
        Ok(RulesParameters { filter, with_alerts, page })
    }
}

fn parse_group_limit(text: &str) -> Result<usize, RequestError> {
    text.parse().ok().filter(|limit| *limit > 0).ok_or(RequestError::GroupLimit)
}

impl RuleFilter {
    pub(super) fn admits_group(&self, group: &GroupStatus) -> bool {
        admits(&self.group_names, &group.name) && admits(&self.files, &group.file)
    }

    pub(super) fn admits_rule(&self, rule: &RuleStatus) -> bool {
        let labels = Labels::from_iter(rule.labels.clone());
        self.kind.is_none_or(|kind| (kind == RuleKind::Alerting) == rule.alerting.is_some())
            && admits(&self.rule_names, &rule.name)
            && (self.selectors.is_empty()
                || self.selectors.iter().any(|selector| selector.matches_ignoring(&labels, &[])))
    }
}

fn admits(names: &[String], name: &str) -> bool {
    names.is_empty() || names.iter().any(|admitted| admitted == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(query: &str) -> Result<RulesParameters, RequestError> {
        RulesParameters::parse(ParameterList::of_query(query), &Limits::default())
    }

    #[test]
    fn first_type_applies_even_if_it_is_empty() {
        for (query, expected) in [
            ("", None),
            ("type=&type=alert", None),
            ("type=Alert&type=other", Some(RuleKind::Alerting)),
            ("type[]=record", Some(RuleKind::Recording)),
        ] {
            assert_eq!(parse(query).unwrap().filter.kind, expected, "{query}");
        }
    }

    #[test]
    fn lists_have_both_spellings_and_empty_values() {
        let parameters = parse("file=a&file[]=&file=b&exclude_alerts=no&exclude_alerts=true").unwrap();
        assert_eq!(parameters.filter.files, ["a", "", "b"]);
        assert!(!parameters.with_alerts);
        assert!(matches!(parse("match[]="), Err(RequestError::Selector(_))));
    }

    #[test]
    fn first_non_empty_limit_applies() {
        for (query, expected) in [("", usize::MAX), ("group_limit=&group_limit=2&group_limit=0", 2)] {
            assert_eq!(parse(query).unwrap().page.limit.unwrap(), expected, "{query}");
        }
    }

    #[test]
    fn errors_name_the_first_invalid_parameter() {
        let limit = r#"invalid parameter "group_limit": expected a positive number"#;
        for (query, expected) in [
            ("group_limit=0&match=}&type=X", r#"invalid parameter "type": not supported value "x""#),
            ("group_limit=0", limit),
            ("group_limit=-1", limit),
        ] {
            let error = parse(query).and_then(|parameters| parameters.page.limit).unwrap_err();
            assert_eq!(error.to_string(), expected, "{query}");
        }
    }
}
