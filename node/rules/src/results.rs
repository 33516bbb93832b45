//! Runs the queries of a [batch](crate::batches), and turns their results into series and pending alerts.

use std::collections::{BTreeMap, BTreeSet};

use oteld_query::QueryError;
use oteld_query::promql::Labels;
use oteld_query::template::alert::Context;

use crate::evaluate::{Answer, Backend, External, Query, Tick, Vector};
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
    /// The position of the rule in its batch.
    index: usize,
    rule: Rule,
    active: BTreeSet<Labels>,
    vector: Vector,
}

/// Returns the result of each rule. `active` returns the labels of the active alerts of the rule at an index.
pub(crate) async fn of_batch<B: Backend>(
    backend: &B,
    external: &External,
    tick: Tick<'_>,
    rules: &[&Rule],
    active: impl Fn(usize) -> BTreeSet<Labels>,
) -> Vec<Result<RuleResult, QueryError>> {
    let mut answers = answers(backend, tick, rules).await;
    let mut answered = Vec::new();
    for (index, answer) in answers.iter_mut().enumerate() {
        if let Ok(Answer { vector, .. }) = answer
            && !vector.is_empty()
        {
            let vector = std::mem::take(vector);
            answered.push(Answered { index, rule: rules[index].clone(), active: active(index), vector });
        }
    }

    // A rule with queries in its templates is alone in its batch.
    let mut products = products(Expander { backend, external, rule: rules[0], tick }, answered).await;
    let result = |(index, answer): (usize, Result<Answer, QueryError>)| {
        let warning = answer?.warning.map(shortened);
        let product = products.remove(&index).unwrap_or_else(|| Ok(Product::empty(rules[index])))?;
        Ok(RuleResult { product, warning })
    };
    answers.into_iter().enumerate().map(result).collect()
}

/// Expands the answers in one visit to another thread. Returns the products by [`Answered::index`].
async fn products<B: Backend>(
    expander: Expander<'_, B>,
    answered: Vec<Answered>,
) -> BTreeMap<usize, Result<Product, QueryError>> {
    if answered.is_empty() {
        return BTreeMap::new();
    }
    let limit = expander.tick.group.limit;
    let indexes = Vec::from_iter(answered.iter().map(|of| of.index));
    let expand = move |context: &Context| {
        BTreeMap::from_iter(answered.iter().map(|of| (of.index, of.product(limit, context))))
    };
    let products = expander.with_queries(expand).await;
    products.unwrap_or_else(|error| indexes.into_iter().map(|index| (index, Err(error.clone()))).collect())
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
        let Answered { rule, active, vector, .. } = self;
        match rule.kind {
            RuleKind::Recording => series::recorded(rule, limit, vector).map(Product::Series),
            RuleKind::Alerting => expand::alerts(rule, vector, active, limit, context).map(Product::Alerts),
        }
    }
}
