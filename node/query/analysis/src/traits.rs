//! Finds the attribute values that set failed or slow spans apart from the others, in the results of TraceQL's `compare()`.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::LazyLock;

use oteld_columnar::model::value_text;
use oteld_traceql::series::Series;
use regex::Regex;

const TRAITS_MAX: usize = 3;
const SPANS_MIN: f64 = 5.0;
/// A trait needs this share of the affected spans, which must exceed its share of the others by this much.
const SHARE_MIN: f64 = 0.6;
const EXCESS_MIN: f64 = 0.3;
/// An excess must be this many standard errors, so that a few spans do not share a common value by chance.
const STANDARD_ERRORS_MIN: f64 = 3.0;
/// A deployment changes many attributes at once, and the version explains them. So its excess ranks higher by this much.
const VERSION_BONUS: f64 = 0.1;
/// The number of characters of a value in the text of a trait.
const VALUE_CHARACTERS_MAX: usize = 100;

const VERSION: &str = "resource.service.version";
const NOUNS: [(&str, &str); 5] = [
    (VERSION, "version"),
    ("resource.service.instance.id", "instance"),
    ("resource.host.name", "host"),
    ("resource.k8s.pod.name", "pod"),
    ("resource.k8s.node.name", "node"),
];

/// Matches the attributes that only restate a failure, and identifiers.
static UNINFORMATIVE: LazyLock<Regex> = LazyLock::new(|| {
    let failure = r"^status|^span\.(error|exception|otel\.status)|status_(code|text)$|finish_reasons?$";
    let identifier =
        r"(request|trace|span|correlation|message|call|response|container|thread)[._-]?id$|[._](uu?id|pid)$";
    Regex::new(&format!("{failure}|(?i:{identifier})")).expect("the pattern is valid")
});

/// The attribute values of a set of spans.
#[derive(Clone, Debug, Default)]
pub struct Distribution {
    pub spans: u64,
    /// By name with scope, such as `span.user.id`.
    attributes: BTreeMap<String, ValueCounts>,
}

#[derive(Clone, Debug, Default)]
struct ValueCounts {
    /// The number of spans that have the attribute.
    total: u64,
    /// Only the most frequent values.
    values: BTreeMap<String, u64>,
}

impl ValueCounts {
    /// Returns the count of a value. If it is not listed, it is no more frequent than any listed one.
    fn count_max(&self, value: &str) -> u64 {
        let unlisted = self.total.saturating_sub(self.values.values().sum());
        self.values
            .get(value)
            .copied()
            .unwrap_or_else(|| self.values.values().copied().fold(unlisted, u64::min))
    }
}

/// The result of `compare()`: the spans that satisfy its condition, and the others.
#[derive(Clone, Debug, Default)]
pub struct Sides {
    pub selection: Distribution,
    pub baseline: Distribution,
}

impl Sides {
    pub fn of(result: &[Series]) -> Self {
        let mut sides = Sides::default();
        for Series { labels, samples, .. } in result {
            let [(_, role), (attribute, value)] = &labels[..] else { continue };
            let role = value_text(role);
            let count = samples.values().sum::<f64>() as u64;
            if count == 0 {
                continue;
            }
            let side = if role.starts_with("selection") { &mut sides.selection } else { &mut sides.baseline };
            let counts = side.attributes.entry(attribute.clone()).or_default();
            if role.ends_with("_total") {
                counts.total = count;
                // The greatest total counts all spans, because every span has a status.
                side.spans = side.spans.max(count);
            } else {
                // The integer 500 and the string "500" are separate series.
                *counts.values.entry(value_text(value).to_string()).or_default() += count;
            }
        }
        sides
    }
}

/// An attribute value that most affected spans have, and clearly fewer of the others.
#[derive(Clone, Debug, PartialEq)]
pub struct Trait {
    /// The name with its scope.
    pub attribute: String,
    pub value: String,
    /// The shares of the affected and of the other spans that have the value, from 0 to 1.
    pub share: f64,
    pub other_share: f64,
    /// Whether the value was too rare among the other spans to be counted, so that their true share can be lower.
    pub is_upper_bound: bool,
}

impl Trait {
    fn rank(&self) -> f64 {
        self.share - self.other_share + if self.attribute == VERSION { VERSION_BONUS } else { 0.0 }
    }
}

/// Writes a text such as `all on version 1.5.0` or `93% with region = north`.
impl fmt::Display for Trait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Trait { attribute, value, share, .. } = self;
        // Rounding up could turn almost all into 100 %.
        let share =
            if *share == 1.0 { "all".to_owned() } else { format!("{}%", (100.0 * share + 1e-9).floor()) };
        let value = match value.char_indices().nth(VALUE_CHARACTERS_MAX) {
            Some((end, _)) => format!("{}…", &value[..end]),
            None if value.is_empty() => r#""""#.to_owned(),
            None => value.clone(),
        };
        let name =
            attribute.strip_prefix("span.").or(attribute.strip_prefix("resource.")).unwrap_or(attribute);
        match NOUNS.iter().find(|(known, _)| known == attribute) {
            Some((_, noun)) => write!(f, "{share} on {noun} {value}"),
            None => write!(f, "{share} with {name} = {value}"),
        }
    }
}

/// Returns up to three traits of the `affected` spans, the most distinctive first. `others` must be disjoint.
pub fn find_traits(affected: &Distribution, others: &[&Distribution]) -> Vec<Trait> {
    let spans = affected.spans as f64;
    let other_spans = others.iter().map(|part| part.spans).sum::<u64>() as f64;
    if spans < SPANS_MIN || other_spans < SPANS_MIN {
        return Vec::new();
    }
    let mut traits = Vec::new();
    for (attribute, counts) in affected.attributes.iter().filter(|(name, _)| !UNINFORMATIVE.is_match(name)) {
        let parts = || others.iter().filter_map(|part| part.attributes.get(attribute));
        for (value, &count) in &counts.values {
            let other_count = parts().map(|part| part.count_max(value)).sum::<u64>() as f64;
            let share = count as f64 / spans;
            let other_share = other_count / other_spans;
            let pooled = (count as f64 + other_count) / (spans + other_spans);
            let standard_error = (pooled * (1.0 - pooled) * (1.0 / spans + 1.0 / other_spans)).sqrt();
            if share >= SHARE_MIN
                && share - other_share >= EXCESS_MIN.max(STANDARD_ERRORS_MIN * standard_error)
            {
                let is_upper_bound =
                    parts().any(|part| !part.values.contains_key(value) && part.count_max(value) > 0);
                let attribute = attribute.clone();
                traits.push(Trait { attribute, value: value.clone(), share, other_share, is_upper_bound });
            }
        }
    }
    traits.sort_by(|a, b| b.rank().total_cmp(&a.rank()));
    traits.truncate(TRAITS_MAX);
    traits
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spans(total: u64, counts: &[(&str, &str, u64)]) -> Distribution {
        let mut distribution = Distribution { spans: total, ..Distribution::default() };
        for &(attribute, value, count) in counts {
            let counts = distribution.attributes.entry(attribute.to_owned()).or_default();
            counts.total = total;
            counts.values.insert(value.to_owned(), count);
        }
        distribution
    }

    fn describe(affected: &Distribution, others: &Distribution) -> Vec<String> {
        find_traits(affected, &[others]).iter().map(Trait::to_string).collect()
    }

    #[test]
    fn version_comes_first_and_almost_all_is_not_all() {
        let affected =
            spans(10_000, &[("span.zone", "b", 10_000), (VERSION, "v2", 9999), (VERSION, "v1", 1)]);
        let others = spans(100, &[("span.zone", "a", 100), (VERSION, "v1", 100)]);
        assert_eq!(describe(&affected, &others), ["99% on version v2", "all with zone = b"]);
    }

    #[test]
    fn failure_codes_ids_and_common_values_explain_nothing() {
        let with = |value| {
            let names =
                ["statusMessage", "span.error.type", "span.http.response.status_code", "span.requestId"];
            spans(50, &[&names.map(|name| (name, value, 50))[..], &[(VERSION, "v1", 50)]].concat())
        };
        assert_eq!(describe(&with("a"), &with("b")), [""; 0]);
    }

    #[test]
    fn few_spans_can_share_a_common_value_by_chance() {
        let others = spans(1000, &[("span.zone", "a", 500), ("span.zone", "b", 500)]);
        assert_eq!(describe(&spans(5, &[("span.zone", "a", 5)]), &others), [""; 0]);
        assert_eq!(describe(&spans(20, &[("span.zone", "a", 20)]), &others), ["all with zone = a"]);
    }

    #[test]
    fn unlisted_value_is_bounded_by_the_rarest_listed_one() {
        let others = spans(1000, &[("span.user", "ann", 300), ("span.user", "bob", 100)]);
        let [found] = &find_traits(&spans(20, &[("span.user", "eve", 20)]), &[&others])[..] else { panic!() };
        assert_eq!((found.other_share, found.is_upper_bound), (0.1, true));
    }
}
