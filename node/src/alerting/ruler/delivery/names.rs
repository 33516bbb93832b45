//! Adapts the names of labels and annotations to their receivers. Different names of an alert stay different.

use std::collections::BTreeMap;

use oteld_query::promql::Labels;

pub(in crate::alerting::ruler) type Pairs = BTreeMap<String, String>;

/// Replaces ASCII punctuation, so that templates can read `k8s.pod.name` as `.k8s_pod_name`. A name keeps its spelling if
/// another has the result.
pub(super) fn portable_names(labels: &Labels) -> Pairs {
    let is_replaced = |c: char| c.is_ascii() && !c.is_ascii_alphanumeric();
    renamed(labels.iter(), is_replaced, |name, _| name.to_owned())
}

/// Replaces all characters that Alertmanager before 0.27 rejects. Further underscores separate names that would be equal.
pub(in crate::alerting::ruler) fn ascii_names(pairs: &Pairs) -> Pairs {
    let pairs = pairs.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    renamed(pairs, |c| !c.is_ascii_alphanumeric(), |_, taken| format!("{taken}_"))
}

/// Replaces characters by underscores. `alternative` gets the original name, and a new name that is already taken.
fn renamed<'a>(
    pairs: impl Iterator<Item = (&'a str, &'a str)>,
    is_replaced: impl Fn(char) -> bool,
    alternative: impl Fn(&str, &str) -> String,
) -> Pairs {
    let mut pairs = Vec::from_iter(pairs.map(|(name, value)| {
        let prefix = if name.starts_with(|c: char| c.is_ascii_digit()) { "_" } else { "" };
        (prefix.to_owned() + &name.replace(&is_replaced, "_"), name, value)
    }));
    // A name that needs no change has priority.
    pairs.sort_by_key(|(new, name, _)| new != name);
    let mut result = Pairs::new();
    for (mut new, name, value) in pairs {
        while result.contains_key(&new) {
            new = alternative(name, &new);
        }
        result.insert(new, value.to_owned());
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_in_any_script_stay_distinct() {
        let names = ["a.b", "a_b", "c.d", "1", "原因", "方法"];
        let portable = portable_names(&Labels::from_iter(names.map(|name| (name, name))));
        let show =
            |pairs: &Pairs| Vec::from_iter(pairs.iter().map(|(new, old)| format!("{new}={old}"))).join(" ");
        assert_eq!(show(&portable), "_1=1 a.b=a.b a_b=a_b c_d=c.d 原因=原因 方法=方法");
        assert_eq!(show(&ascii_names(&portable)), "_1=1 __=原因 ___=方法 a_b=a_b a_b_=a.b c_d=c.d");
    }
}
