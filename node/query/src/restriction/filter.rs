//! Decides whether the selectors of a restriction permit a resource or a series.

use std::cell::LazyCell;

use oteld_columnar::model::metric::STATISTICS_SCOPE;
use oteld_columnar::model::remote_write::Auxiliary;
use oteld_columnar::model::{Resource, Scope, Series, TENANT_LABEL};
use oteld_logql::view::label_name;
use oteld_promql::promotion::Promotion;
use oteld_promql::{Labels, Matchers, parse_selector};
use oteld_query_foundation::text::value_text;
use oteld_query_foundation::{Limits, QueryError};

/// Each leaf request compiles them again.
const REGEXES_MAX: usize = 32;

/// One matcher of a selector.
struct Condition {
    label: String,
    matcher: Matchers,
}

impl Condition {
    /// Tests the value of the label among `pairs`; `None` if it has none. If several keys have that label, all must match.
    fn test<'a>(&self, pairs: impl Iterator<Item = (&'a str, impl AsRef<str>)>) -> Option<bool> {
        let own = pairs.filter(|(key, value)| label_name(key) == self.label && !value.as_ref().is_empty());
        own.map(|(_, value)| self.matcher.matches_value(value.as_ref())).reduce(|all, each| all && each)
    }
}

type Selector = Vec<Condition>;

/// The compiled form of a [`Restriction`](super::Restriction).
pub(super) struct Filter {
    policies: Vec<Vec<Selector>>,
    promotion: Promotion,
}

impl Filter {
    pub(super) fn compile(policies: &[Vec<String>], limits: &Limits) -> Result<Self, QueryError> {
        if policies.iter().flatten().map(|text| text.matches('~').count()).sum::<usize>() > REGEXES_MAX {
            return Err(QueryError::bad(format!(
                "the access selectors have more than {REGEXES_MAX} regular expressions"
            )));
        }
        let compile_all = |texts: &Vec<String>| texts.iter().map(|text| compile(text, limits)).collect();
        Ok(Filter {
            policies: policies.iter().map(compile_all).collect::<Result<_, _>>()?,
            promotion: Promotion::new(&limits.promoted_attributes),
        })
    }

    /// Tests the resource of log records or spans. Their own attributes do not count.
    pub(super) fn permits_resource(&self, resource: &Resource) -> bool {
        self.permits(resource, || self.promotion.labels_of(resource))
    }

    /// The service statistics have no resource, but describe the spans of all resources.
    pub(super) fn permits_scope(scope: &Scope) -> bool {
        *scope.name != *STATISTICS_SCOPE
    }

    /// The metadata of remote write describes the series of all senders, and has no labels.
    pub(super) fn permits_series(&self, series: &Series) -> bool {
        Self::permits_scope(&series.scope)
            && Auxiliary::of(&series.metric) != Some(Auxiliary::Metadata)
            && self.permits(&series.resource, || self.promotion.series_labels(series))
    }

    /// Tests the attributes of `resource`, or else the `labels`: remote write sends nearly all attributes as labels.
    fn permits(&self, resource: &Resource, labels: impl FnOnce() -> Labels) -> bool {
        let labels = LazyCell::new(labels);
        let holds = |condition: &Condition| {
            let attributes = resource.attributes.iter().map(|(key, value)| (key, value_text(value)));
            let verdict = condition.test(attributes).or_else(|| condition.test(labels.iter()));
            verdict.unwrap_or_else(|| condition.matcher.matches_value(""))
        };
        self.policies.iter().all(|selectors| selectors.iter().any(|selector| selector.iter().all(holds)))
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
        if is_derived(&matcher.name) {
            return Err(invalid(&format!("`{}` is not an attribute", matcher.name)));
        }
        let label = label_name(&matcher.name).into_owned();
        selector.push(Condition {
            label,
            matcher: Matchers::new(&[matcher]).map_err(|error| invalid(&error.message))?,
        });
    }
    Ok(selector)
}

#[cfg(test)]
mod tests {
    use oteld_columnar::model::remote_write::untyped_metric;
    use oteld_columnar::model::{Metric, MetricKind, SeriesId};

    use super::*;

    type Pairs<'a> = &'a [(&'a str, &'a str)];

    fn filter(policies: &[&[&str]]) -> Result<Filter, QueryError> {
        let owned =
            policies.iter().map(|selectors| selectors.iter().map(|text| (*text).to_owned()).collect());
        Filter::compile(&Vec::from_iter(owned), &Limits::default())
    }

    fn resource(attributes: Pairs<'_>) -> Resource {
        Resource { attributes: attributes.iter().copied().collect(), ..Resource::default() }
    }

    #[test]
    fn resource_needs_one_selector_of_every_policy() {
        let shop = resource(&[("k8s.namespace.name", "shop"), ("env", "prod")]);
        let cases: [(&[&[&str]], bool); 9] = [
            (&[&[r#"{k8s_namespace_name="shop"}"#]], true),
            (&[&[r#"{"k8s.namespace.name"=~"s.*", env!="dev"}"#]], true),
            (&[&[r#"{k8s_namespace_name=~"s"}"#]], false),
            (&[&[r#"{env="dev"}"#, r#"{env="prod"}"#]], true),
            (&[&[r#"{env="dev"}"#], &[r#"{env="prod"}"#]], false),
            (&[&[r#"{team!="bank"}"#]], true),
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
    fn label_counts_only_if_the_resource_lacks_the_attribute() {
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
        assert!(permits(r#"{job="cart"}"#, &[("service.name", "cart")], &[], ""));
        assert!(!permits(r#"{team!="bank"}"#, &[], &[], STATISTICS_SCOPE));
    }

    #[test]
    fn remote_write_has_verbatim_labels_and_metadata_of_all_senders() {
        let filter = filter(&[&[r#"{"k8s.namespace.name"!="bank"}"#]]).unwrap();
        let permits = |metric: Metric, namespace: &str| {
            let (resource, scope) = Default::default();
            let attributes = [("k8s.namespace.name", namespace)].into_iter().collect();
            filter.permits_series(&Series {
                id: SeriesId(0),
                resource,
                scope,
                metric: metric.into(),
                attributes,
            })
        };
        assert_eq!(["shop", "bank"].map(|namespace| permits(untyped_metric("m"), namespace)), [true, false]);
        assert!(!permits(Auxiliary::Metadata.metric(), "shop"));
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
        ] {
            let error = filter(&[&["{}", text]]).err().unwrap_or_else(|| panic!("{text} is accepted"));
            assert!(error.message.contains("invalid access selector"), "{error}");
        }
    }
}
