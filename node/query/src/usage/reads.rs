//! Describes which metrics a PromQL query reads as short keys, and matches stored metrics against such keys.
//!
//! A key is `=` and a name, `~` and a regular expression for names, or [`UNNAMED_READ`]. Keys are stored in the cluster
//! metadata, so they omit all other labels, whose values may be private.

use std::collections::BTreeSet;

use oteld_env::cancellation_point;
use oteld_promql::labels::{METRIC_NAME, Matchers};
use oteld_promql::translate::normalize_name;
use oteld_promql::{MatchOp, Matcher, Plan};

/// The key of a selector that may read any metric, such as `{job="shop"}`.
pub const UNNAMED_READ: &str = "";

/// A name that no real metric has. An expression that matches it names no metric.
const PROBE: &str = "probe_5d1c0e7a";

/// Yields a key for each selector of a query.
pub fn read_keys(plan: &Plan) -> impl Iterator<Item = String> {
    plan.selectors().into_iter().map(|matchers| {
        let value = |op| matchers.iter().find(|of| of.name == METRIC_NAME && of.op == op).map(|of| &of.value);
        let name = value(MatchOp::Equal).map(|name| format!("={name}"));
        let expression = || value(MatchOp::Regex).map(|expression| format!("~{expression}"));
        name.or_else(expression).unwrap_or_else(|| UNNAMED_READ.to_owned())
    })
}

/// Returns the `names` that no key matches, and whether some key may have read any metric.
pub(super) fn unread<'a>(keys: &BTreeSet<String>, mut names: BTreeSet<&'a str>) -> (BTreeSet<&'a str>, bool) {
    let mut has_unnamed = false;
    for key in keys {
        cancellation_point();
        if let Some(name) = key.strip_prefix('=') {
            names.remove(name);
            names.remove(&*normalize_name(name));
            continue;
        }
        let compile = |value: &str| {
            let matcher =
                Matcher { name: METRIC_NAME.to_owned(), op: MatchOp::Regex, value: value.to_owned() };
            Matchers::new(&[matcher]).ok()
        };
        match key.strip_prefix('~').and_then(compile).filter(|of| !of.matches_name(PROBE)) {
            Some(matchers) => names.retain(|name| !matchers.matches_name(name)),
            None => has_unnamed = true,
        }
    }
    (names, has_unnamed)
}
