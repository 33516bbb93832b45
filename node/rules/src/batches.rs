//! Divides a group into batches, whose rules share one query and one write. Most rules read a few series, so the round trips
//! would otherwise cost more than their data.

use oteld_query::Limits;
use oteld_query::labels::METRIC_NAME;
use oteld_query::promql::translate::normalize_name;
use oteld_query::promql::{LOOKBACK_MS, MatchOp, Matcher, Plan};

use crate::erasure::calls_query;
use crate::evaluate::Backend;
use crate::group::{Group, Language, Rule, RuleKey, RuleKind};
use crate::series::ALERTS;
use crate::state::GroupState;

const BATCH_RULES_MAX: usize = 64;
/// The most that the rules of a batch may have taken in their previous evaluation. Slower ones run alone, which also shows
/// their own duration. With a lower limit, a busy node would divide its batches, and get busier.
const BATCH_MS_MAX: i64 = 1000;

/// Plans an expression for the time 0; `None` if it is not PromQL.
pub(crate) fn plan(expression: &str) -> Option<Plan> {
    let limits = Limits { query_length_max: usize::MAX, ..Limits::default() };
    Plan::instant(expression, 0, LOOKBACK_MS, &limits).ok()
}

/// Returns the name that all series of a selector have.
pub(crate) fn metric_of(selector: &[Matcher]) -> Option<&str> {
    selector.iter().find(|of| of.name == METRIC_NAME && of.op == MatchOp::Equal).map(|of| &*of.value)
}

/// Consecutive rules of a group.
pub(crate) type Batch<'a> = Vec<(RuleKey, &'a Rule)>;

/// Returns the batches of a group in their order. A rule that is new or has failed runs alone.
pub(crate) async fn batches<'a>(
    backend: &impl Backend,
    group: &'a Group,
    previous: &GroupState,
) -> Vec<Batch<'a>> {
    let cached = &group.cache.earliest_companions;
    if let Some(earliest) = cached.get() {
        return divide(group, earliest, previous);
    }
    let rules = group.rules.clone();
    let earliest = backend.compute(move || earliest_companions(&rules)).await;
    divide(group, cached.get_or_init(|| earliest), previous)
}

fn divide<'a>(group: &'a Group, earliest: &[Option<usize>], previous: &GroupState) -> Vec<Batch<'a>> {
    let mut batches = Vec::<Batch<'_>>::new();
    // `None` if the batch accepts no further rule.
    let mut batch_ms = None;
    for (index, ((key, rule), earliest)) in group.keyed_rules().zip(earliest).enumerate() {
        let state = previous.rules.get(&key).filter(|state| state.failure().is_none());
        let own_ms = earliest.and(state).map(|state| state.elapsed_ms);
        let joint_ms: Option<i64> =
            batch_ms.zip(own_ms).map(|(batch_ms, own_ms): (i64, _)| batch_ms + own_ms);
        let may_join = |batch: &Batch<'_>| {
            *earliest <= Some(index - batch.len())
                && batch.len() < BATCH_RULES_MAX
                && joint_ms.is_some_and(|joint_ms| joint_ms <= BATCH_MS_MAX)
        };
        if let Some(batch) = batches.last_mut().filter(|batch| may_join(batch)) {
            batch.push((key, rule));
            batch_ms = joint_ms;
        } else {
            batches.push(vec![(key, rule)]);
            batch_ms = own_ms;
        }
    }
    batches
}

fn earliest_companions(rules: &[Rule]) -> Vec<Option<usize>> {
    (0..rules.len()).map(|index| earliest_companion(rules, index)).collect()
}

/// Returns the index after the last rule whose output `rules[index]` may read.
fn earliest_companion(rules: &[Rule], index: usize) -> Option<usize> {
    let rule = &rules[index];
    let has_queries = rule.labels.values().chain(rule.annotations.values()).any(|text| calls_query(text));
    let selectors =
        plan(&rule.expression).filter(|_| rule.language == Language::PromQl && !has_queries)?.selectors();
    let metrics: Option<Vec<_>> = selectors.iter().map(|of| metric_of(of).map(normalize_name)).collect();
    let Some(metrics) = metrics else { return Some(index) };
    let is_read = |earlier: &Rule| {
        let written = if earlier.kind == RuleKind::Alerting { ALERTS } else { &earlier.name };
        // A suffix selects a part of a histogram, or `ALERTS_FOR_STATE`.
        metrics.iter().any(|metric| metric.starts_with(&*normalize_name(written)))
    };
    let first = index.saturating_sub(BATCH_RULES_MAX);
    Some(rules[first..index].iter().rposition(is_read).map_or(first, |last| first + last + 1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::RuleState;

    /// Returns the sizes of the batches, after an evaluation in which `adjust` describes the second rule.
    fn sizes(rules: &str, adjust: fn(&mut RuleState)) -> Vec<usize> {
        let group =
            crate::parse(&format!("groups: [{{name: g, rules: [{rules}]}}]"), None).unwrap().remove(0);
        let keyed = Vec::from_iter(group.keyed_rules());
        let rules = keyed.iter().map(|(key, _)| (*key, RuleState::default())).collect();
        let mut previous = GroupState { time_ms: 0, rules };
        adjust(previous.rules.get_mut(&keyed[1].0).unwrap());
        divide(&group, &earliest_companions(&group.rules), &previous).iter().map(Vec::len).collect()
    }

    #[test]
    fn rule_that_may_read_an_earlier_one_starts_a_batch() {
        for (second, expected) in [
            ("expr: other", &[3][..]),
            ("expr: 'rate(job:x[5m])'", &[1, 2]),
            ("expr: 'job:x_count'", &[1, 2]),
            (r#"expr: '{"job:\x78"}'"#, &[1, 2]),
            (r#"expr: 'max({__name__=~"job.*"})'"#, &[1, 2]),
            (r#"expr: other, annotations: {a: '{{ query "job:x" }}'}"#, &[1, 1, 1]),
            (r#"expr: 'rate({job="a"} |= "b" [5m])'"#, &[1, 1, 1]),
        ] {
            let rules =
                format!("{{record: 'job:x', expr: x}}, {{alert: B, {second}}}, {{alert: C, expr: x}}");
            assert_eq!(sizes(&rules, |_| {}), expected, "{second}");
        }
        assert_eq!(sizes("{alert: A, expr: x}, {alert: B, expr: ALERTS_FOR_STATE}", |_| {}), [1, 1]);
    }

    #[test]
    fn slow_or_failing_rule_runs_alone() {
        let rules = "{alert: A, expr: x}, {alert: B, expr: x}, {alert: C, expr: x}, {alert: D, expr: x}";
        assert_eq!(sizes(rules, |state| state.elapsed_ms = 1000), [4]);
        assert_eq!(sizes(rules, |state| state.elapsed_ms = 1001), [1, 1, 2]);
        assert_eq!(sizes(rules, |state| state.error = Some("no quorum".to_owned())), [1, 1, 2]);
        assert_eq!(sizes(&["{alert: A, expr: x}"; 70].join(","), |_| {}), [64, 6]);
    }
}
