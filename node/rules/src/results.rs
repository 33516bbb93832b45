//! Runs the queries of a [batch](crate::batches), and turns their results into series and pending alerts.

use std::collections::BTreeSet;

use oteld_query::QueryError;
use oteld_query::promql::Labels;
use oteld_query::template::alert::Context;

use crate::evaluate::{Answer, Backend, External, Query, Tick};
use crate::expand::{self, Expander, Expansion};
use crate::group::{Rule, RuleKind};
use crate::series::{self, Output};

/// A warning quotes names that senders choose, and every alert has a copy.
const WARNING_BYTES_MAX: usize = 512;

/// What the query of a rule has found.
pub(crate) struct RuleResult {
    pub product: Product,
    /// The reason why the values may be wrong.
    pub warning: Option<String>,
}

pub(crate) enum Product {
    Series(Output),
    Alerts(Expansion),
}

/// A rule with all that the expansion of its answer needs.
struct Answered {
    rule: Rule,
    active: BTreeSet<Labels>,
    answer: Answer,
}

/// Returns the result of each rule. `active` returns the labels of the active alerts of the rule at an index.
pub(crate) async fn of_batch<B: Backend>(
    backend: &B,
    external: &External,
    tick: Tick<'_>,
    rules: &[&Rule],
    active: impl Fn(usize) -> BTreeSet<Labels>,
) -> Vec<Result<RuleResult, QueryError>> {
    let mut results = Vec::with_capacity(rules.len());
    let mut indexes = Vec::new();
    let mut answered = Vec::new();
    for (index, answer) in answers(backend, tick, rules).await.into_iter().enumerate() {
        let rule = rules[index];
        results.push(answer.map(|mut answer| {
            let result =
                RuleResult { product: Product::empty(rule), warning: answer.warning.take().map(shortened) };
            if !answer.vector.is_empty() {
                indexes.push(index);
                answered.push(Answered { rule: rule.clone(), active: active(index), answer });
            }
            result
        }));
    }
    let Some(&first) = indexes.first() else { return results };

    // The rules share one visit to another thread. A rule with queries in its templates is alone in its batch.
    let limit = tick.group.limit;
    let expand =
        move |context: &Context| Vec::from_iter(answered.iter().map(|of| of.product(limit, context)));
    let expander = Expander { backend, external, rule: rules[first], tick };
    let products = expander
        .with_queries(expand)
        .await
        .unwrap_or_else(|error| Vec::from_iter(indexes.iter().map(|_| Err(error.clone()))));
    for (index, product) in indexes.into_iter().zip(products) {
        match (&mut results[index], product) {
            (Ok(result), Ok(product)) => result.product = product,
            (result, Err(error)) => *result = Err(error),
            (Err(_), Ok(_)) => unreachable!("only answers are expanded"),
        }
    }
    results
}

async fn answers<B: Backend>(
    backend: &B,
    tick: Tick<'_>,
    rules: &[&Rule],
) -> Vec<Result<Answer, QueryError>> {
    let query = |rule: &Rule| Query::of(rule, tick.group, tick.query_ms);
    if rules.len() > 1 {
        let queries = Vec::from_iter(rules.iter().map(|rule| query(rule)));
        if let Some(answers) = backend.query_together(queries).await {
            return answers.into_iter().map(Ok).collect();
        }
    }
    let mut answers = Vec::with_capacity(rules.len());
    for rule in rules {
        answers.push(backend.query(query(rule)).await);
    }
    answers
}

fn shortened(mut warning: String) -> String {
    if warning.len() > WARNING_BYTES_MAX {
        warning.replace_range(warning.floor_char_boundary(WARNING_BYTES_MAX).., "...");
    }
    warning
}

impl Product {
    fn empty(rule: &Rule) -> Self {
        match rule.kind {
            RuleKind::Recording => Product::Series(Output::new()),
            RuleKind::Alerting => Product::Alerts(Expansion::default()),
        }
    }
}

impl Answered {
    fn product(&self, limit: usize, context: &Context) -> Result<Product, QueryError> {
        let Answered { rule, active, answer } = self;
        match rule.kind {
            RuleKind::Recording => series::recorded(rule, limit, &answer.vector).map(Product::Series),
            RuleKind::Alerting => {
                expand::alerts(rule, &answer.vector, active, limit, context).map(Product::Alerts)
            }
        }
    }
}
