//! Decides whether the selectors of a restriction permit a resource or a series.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use oteld_columnar::model::metric::STATISTICS_SCOPE;
use oteld_columnar::model::remote_write::Auxiliary;
use oteld_columnar::model::{Resource, Scope, Series, TENANT_LABEL};
use oteld_logql::view::label_name;
use oteld_promql::promotion::Promotion;
use oteld_promql::{Labels, MatchOp, Matchers, MetadataEntry, parse_selector};
use oteld_query_foundation::text::value_text;
use oteld_query_foundation::{Limits, QueryError};

use super::{RULE_RESULT_KEY, Restriction};

/// Each leaf request compiles them again.
const REGEXES_MAX: usize = 32;

/// The matcher by which a selector names the results of rules. It tests the metric name, and permits no other rows.
const RULE_LABEL: &str = "__rule__";

/// One matcher of a selector.
struct Condition {
    label: String,
    matcher: Matchers,
    /// Only `=""` permits the rows without the label. They may have been computed from rows with any value.
    permits_absence: bool,
    /// Whether the matcher names what it permits, rather than what it excludes.
    is_positive: bool,
}

/// How the labels of a row came about.
#[derive(Clone, Copy)]
enum Origin<'a> {
    Sender,
    /// A rule can copy any row's text into the metric `name`, and set its other labels freely.
    Rule {
        name: &'a str,
        /// A rule of oteld reads hidden rows, whose point attributes or text can give a result any label. The rules of
        /// another server read only labels, which decide access to their inputs too.
        is_own: bool,
    },
}

impl<'a> Origin<'a> {
    /// The results of another server's rules have no mark, but Prometheus reserves colons for their names.
    fn of(series: &'a Series) -> Self {
        let name = &*series.metric.name;
        let is_own = series.metric.metadata.get(RULE_RESULT_KEY).is_some();
        let is_result = is_own || name.contains(':') || ["ALERTS", "ALERTS_FOR_STATE"].contains(&name);
        if is_result { Origin::Rule { name, is_own } } else { Origin::Sender }
    }
}

impl Condition {
    fn names_results(&self) -> bool {
        self.label == RULE_LABEL
    }

    /// Tests the value of the label among `pairs`; `None` if it has none. If several keys have that label, all must match.
    fn test<'a>(&self, pairs: impl Iterator<Item = (&'a str, impl AsRef<str>)>) -> Option<bool> {
        let own = pairs.filter(|(key, value)| label_name(key) == self.label && !value.as_ref().is_empty());
        own.map(|(_, value)| self.matcher.matches_value(value.as_ref())).reduce(|all, each| all && each)
    }
}

type Selector = Vec<Condition>;

/// The compiled form of a [`Restriction`].
pub(super) struct Filter {
    policies: Vec<Vec<Selector>>,
    described_series: BTreeSet<String>,
    promotion: Promotion,
}

impl Filter {
    pub(super) fn compile(restriction: &Restriction, limits: &Limits) -> Result<Self, QueryError> {
        let Restriction { policies, described_series, .. } = restriction;
        if policies.iter().flatten().map(|text| text.matches('~').count()).sum::<usize>() > REGEXES_MAX {
            return Err(QueryError::bad(format!(
                "the access selectors have more than {REGEXES_MAX} regular expressions"
            )));
        }
        let compile_all = |texts: &Vec<String>| texts.iter().map(|text| compile(text, limits)).collect();
        Ok(Filter {
            policies: policies.iter().map(compile_all).collect::<Result<_, _>>()?,
            described_series: described_series.clone(),
            promotion: Promotion::new(&limits.promoted_attributes),
        })
    }

    /// Tests the resource of log records or spans. Their own attributes do not count.
    pub(super) fn permits_resource(&self, resource: &Resource) -> bool {
        self.permits(resource, Origin::Sender, || self.promotion.labels_of(resource))
    }

    /// The service statistics have no resource, but describe the spans of all resources.
    pub(super) fn permits_scope(scope: &Scope) -> bool {
        *scope.name != *STATISTICS_SCOPE
    }

    pub(super) fn permits_series(&self, series: &Series) -> bool {
        if Auxiliary::of(&series.metric) == Some(Auxiliary::Metadata) {
            return MetadataEntry::declares_any(&series.attributes, &self.described_series);
        }
        Self::permits_scope(&series.scope)
            && self.permits(&series.resource, Origin::of(series), || self.promotion.series_labels(series))
    }

    /// Tests the attributes of `resource`, or else the `labels`: remote write sends nearly all attributes as labels.
    fn permits(&self, resource: &Resource, origin: Origin<'_>, labels: impl FnOnce() -> Labels) -> bool {
        let labels = LazyCell::new(labels);
        let holds = |condition: &Condition| match origin {
            Origin::Rule { .. } if !condition.is_positive => false,
            Origin::Rule { name, .. } if condition.names_results() => condition.matcher.matches_value(name),
            Origin::Sender if condition.names_results() => false,
            _ => {
                let attributes = resource.attributes.iter().map(|(key, value)| (key, value_text(value)));
                let verdict = match condition.test(attributes) {
                    // An exporter describes others in its points, which must not show what is excluded.
                    Some(true) if !condition.is_positive => condition.test(labels.iter()).or(Some(true)),
                    None => condition.test(labels.iter()),
                    decided => decided,
                };
                verdict.unwrap_or(condition.permits_absence)
            }
        };
        let needs_name = matches!(origin, Origin::Rule { is_own: true, .. });
        let permits = |selector: &Selector| {
            (!needs_name || selector.is_empty() || selector.iter().any(Condition::names_results))
                && selector.iter().all(holds)
        };
        self.policies.iter().all(|selectors| selectors.iter().any(permits))
    }
}

fn compile(text: &str, limits: &Limits) -> Result<Selector, QueryError> {
    const NAME: &str = "__name__";
    let invalid = |reason: &str| {
        QueryError::bad(format!(
            "invalid access selector {text:?}: {reason}; expected one like {{k8s_namespace_name=\"shop\"}}"
        ))
    };
    if !text.trim_start().starts_with('{') {
        return Err(invalid("it must begin with a brace"));
    }
    // With a metric name, the other matchers may all match an empty value.
    let mut matchers =
        parse_selector(&format!("_{text}"), limits).map_err(|error| invalid(&error.message))?;
    let own_name = matchers.iter().position(|matcher| matcher.name == NAME).expect("the selector has a name");
    matchers.remove(own_name);

    // These labels belong to no stored series, so a negative matcher would hide nothing.
    let is_derived = |name: &str| {
        name.starts_with("__") || name.ends_with(TENANT_LABEL) || ["le", "quantile"].contains(&name)
    };
    let mut selector = Selector::new();
    for matcher in matchers {
        let permits_absence = matcher.op == MatchOp::Equal && matcher.value.is_empty();
        let is_positive = matches!(matcher.op, MatchOp::Equal | MatchOp::Regex) && !permits_absence;
        let label = match &*matcher.name {
            RULE_LABEL if is_positive => RULE_LABEL.to_owned(),
            RULE_LABEL => return Err(invalid("`__rule__` needs `=` or `=~`, and a metric name")),
            name if is_derived(name) => return Err(invalid(&format!("`{name}` is not an attribute"))),
            name => label_name(name).into_owned(),
        };
        selector.push(Condition {
            label,
            permits_absence,
            is_positive,
            matcher: Matchers::new(&[matcher]).map_err(|error| invalid(&error.message))?,
        });
    }
    Ok(selector)
}

#[cfg(test)]
mod tests {
    use oteld_columnar::model::remote_write::{HELP_KEY, NAME_KEY, TYPE_KEY, UNIT_KEY, untyped_metric};
    use oteld_columnar::model::{Metric, MetricKind, SeriesId};

    use super::*;

    type Pairs<'a> = &'a [(&'a str, &'a str)];

    fn filter(policies: &[&[&str]]) -> Result<Filter, QueryError> {
        let owned =
            policies.iter().map(|selectors| selectors.iter().map(|text| (*text).to_owned()).collect());
        Filter::compile(&owned.fold(Restriction::default(), Restriction::and_any_of), &Limits::default())
    }

    fn resource(attributes: Pairs<'_>) -> Resource {
        Resource { attributes: attributes.iter().copied().collect(), ..Resource::default() }
    }

    #[test]
    fn resource_needs_one_selector_of_every_policy() {
        let shop = resource(&[("k8s.namespace.name", "shop"), ("env", "prod")]);
        let cases: [(&[&[&str]], bool); 13] = [
            (&[&[r#"{k8s_namespace_name="shop"}"#]], true),
            (&[&[r#"{"k8s.namespace.name"=~"s.*", env!="dev"}"#]], true),
            (&[&[r#"{k8s_namespace_name=~"s"}"#]], false),
            (&[&[r#"{env="dev"}"#, r#"{env="prod"}"#]], true),
            (&[&[r#"{env="dev"}"#], &[r#"{env="prod"}"#]], false),
            (&[&[r#"{env!="dev"}"#]], true),
            (&[&[r#"{team!="bank"}"#]], false),
            (&[&[r#"{team!~"bank.*"}"#]], false),
            (&[&[r#"{team=~"[^b]*"}"#]], false),
            (&[&[r#"{team!="bank"}"#, r#"{team=""}"#]], true),
            (&[&[r#"{team=~".+"}"#]], false),
            (&[&["{}"]], true),
            (&[&[]], false),
        ];
        for (policies, expected) in cases {
            assert_eq!(filter(policies).unwrap().permits_resource(&shop), expected, "{policies:?}");
        }
        let of_job = resource(&[("service.name", "cart")]);
        assert!(!filter(&[&[r#"{job!="cart"}"#]]).unwrap().permits_resource(&of_job));
        let ambiguous = resource(&[("a.b", "shop"), ("a_b", "bank")]);
        assert!(!filter(&[&[r#"{a_b="shop"}"#]]).unwrap().permits_resource(&ambiguous));
    }

    #[test]
    fn label_counts_if_it_is_excluded_or_the_resource_lacks_it() {
        let permits = |selector: &str, of_resource: Pairs<'_>, of_point: Pairs<'_>, scope: &str| {
            let (unit, description, metadata) = Default::default();
            let series = Series {
                id: SeriesId(0),
                resource: resource(of_resource).into(),
                scope: Scope { name: scope.into(), ..Scope::default() }.into(),
                metric: Metric { name: "m".into(), unit, description, kind: MetricKind::Gauge, metadata }
                    .into(),
                attributes: of_point.iter().copied().collect(),
            };
            filter(&[&[selector]]).unwrap().permits_series(&series)
        };
        assert!(permits(r#"{team="shop"}"#, &[], &[("team", "shop")], ""));
        assert!(permits(r#"{team="shop"}"#, &[("team", "shop")], &[("team", "bank")], ""));
        assert!(!permits(r#"{team="shop"}"#, &[("team", "bank")], &[("team", "shop")], ""));
        assert!(!permits(r#"{team!="bank"}"#, &[], &[("team", "bank")], ""));
        assert!(!permits(r#"{team!="bank"}"#, &[("team", "monitoring")], &[("team", "bank")], ""));
        assert!(permits(r#"{team!="bank"}"#, &[("team", "monitoring")], &[("team", "shop")], ""));
        assert!(permits(r#"{job="cart"}"#, &[("service.name", "cart")], &[], ""));
        assert!(!permits(r#"{team!="bank"}"#, &[], &[], STATISTICS_SCOPE));
    }

    fn remote_written(metric: Metric, labels: Pairs<'_>) -> Series {
        let (resource, scope) = Default::default();
        Series {
            id: SeriesId(0),
            resource,
            scope,
            metric: metric.into(),
            attributes: labels.iter().copied().collect(),
        }
    }

    #[test]
    fn remote_write_has_verbatim_labels() {
        let filter = filter(&[&[r#"{"k8s.namespace.name"!="bank"}"#]]).unwrap();
        for (namespace, expected) in [("shop", true), ("bank", false)] {
            let series = remote_written(untyped_metric("m"), &[("k8s.namespace.name", namespace)]);
            assert_eq!(filter.permits_series(&series), expected, "{namespace}");
        }
    }

    #[test]
    fn results_of_rules_need_positive_matchers() {
        for name in ["ALERTS", "ALERTS_FOR_STATE", "account:failures:rate5m"] {
            for (selector, team, expected) in [
                (r#"{team="shop"}"#, "shop", true),
                (r#"{team=~"shop|web"}"#, "shop", true),
                ("{}", "", true),
                (r#"{team!="bank"}"#, "", false),
                (r#"{team!="bank"}"#, "on-call", false),
                (r#"{team!~"bank"}"#, "on-call", false),
                (r#"{team=~"shop|"}"#, "", false),
                (r#"{team=""}"#, "", false),
            ] {
                let series = remote_written(untyped_metric(name), &[("team", team)]);
                let is_permitted = filter(&[&[selector]]).unwrap().permits_series(&series);
                assert_eq!(is_permitted, expected, "{name} {selector} {team}");
            }
        }
    }

    #[test]
    fn results_of_own_rules_need_a_selector_that_names_them() {
        let marked =
            Metric { metadata: [(RULE_RESULT_KEY, "true")].into_iter().collect(), ..untyped_metric("a:b") };
        let result = remote_written(marked, &[("team", "shop")]);
        for (selector, expected) in [
            (r#"{team="shop"}"#, false),
            (r#"{team=~".+"}"#, false),
            ("{}", true),
            (r#"{team="shop", __rule__="a:b"}"#, true),
            (r#"{__rule__=~"a:.*"}"#, true),
            (r#"{team="shop", __rule__="other"}"#, false),
            (r#"{team="bank", __rule__="a:b"}"#, false),
            (r#"{team!="bank", __rule__="a:b"}"#, false),
        ] {
            assert_eq!(filter(&[&[selector]]).unwrap().permits_series(&result), expected, "{selector}");
        }

        let any_result = filter(&[&[r#"{__rule__=~".+"}"#]]).unwrap();
        assert!(!any_result.permits_series(&remote_written(untyped_metric("m"), &[(RULE_LABEL, "m")])));
        assert!(!any_result.permits_resource(&resource(&[(RULE_LABEL, "m")])));
    }

    #[test]
    fn declared_metadata_needs_a_series_of_its_family() {
        for (family, kind, name, expected) in [
            ("orders_total", "counter", "orders_total", true),
            ("orders", "counter", "orders_total", true),
            ("wait", "histogram", "wait_bucket", true),
            ("wait", "gauge", "wait_count", false),
            ("loans", "counter", "orders_total", false),
        ] {
            let restriction = Restriction::default().and_any_of(vec![r#"{team=""}"#.into()]);
            let restriction = restriction.with_metadata_of([name.to_owned()].into());
            let attributes = [(NAME_KEY, family), (HELP_KEY, "Text."), (TYPE_KEY, kind), (UNIT_KEY, "")];
            let declaration = remote_written(Auxiliary::Metadata.metric(), &attributes);
            let filter = Filter::compile(&restriction, &Limits::default()).unwrap();
            assert_eq!(filter.permits_series(&declaration), expected, "{family} {kind} {name}");
        }
    }

    #[test]
    fn invalid_selector_is_an_error_beside_a_valid_one() {
        for text in [
            "",
            "a=\"b\"",
            "up{a=\"b\"}",
            "{a=}",
            "{a=\"b\"} or {}",
            "{a=\"b\"}[5m]",
            "{a=~\"(\"}",
            "{__name__!=\"a\"}",
            "{\"a\"}",
            "{original___tenant_id__=\"\"}",
            "{le!=\"1\"}",
            "{__rule__!=\"a\"}",
        ] {
            let error = filter(&[&["{}", text]]).err().unwrap_or_else(|| panic!("{text} is accepted"));
            assert!(error.message.contains("invalid access selector"), "{error}");
        }
    }
}
