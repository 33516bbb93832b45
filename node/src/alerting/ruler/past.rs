//! Connects revisions to range queries, and to the stored series of rules.

use std::ops::RangeInclusive;

use oteld_query::QueryError;
use oteld_query::logql::{QueryResult, QueryTime, Samples};
use oteld_query::promql::{Data, Labels, Matcher, MatrixSeries, Plan, QueryOutput, Sample, Timeline};
use oteld_rules::{Group, History, Language, Query, Rule};

use super::backend::{GroupBackend, Written};
use super::catalog::GroupId;
use super::revisions::signals_of;
use crate::read::execute;
use crate::read::leaf_client::{LeafOptions, QueryOutcome};
use crate::tenancy::TenantView;

impl History for GroupBackend {
    async fn query_steps(
        &self,
        queries: Vec<(Query, Timeline)>,
    ) -> Result<Vec<Option<Vec<MatrixSeries>>>, QueryError> {
        let (first, steps) = &queries[0];
        let view = &self.view(&first.source_tenants);
        match first.language {
            Language::PromQl if queries.len() == 1 || self.may_batch(view) => {
                self.run_after_deletions(view, || self.promql_steps(view, queries.clone())).await
            }
            Language::LogQl => Ok(vec![
                self.run_after_deletions(view, || self.logql_steps(view, first.clone(), *steps)).await?,
            ]),
            // The intervals of TraceQL cannot overlap.
            Language::PromQl | Language::TraceQl => Ok(vec![None; queries.len()]),
        }
    }

    async fn samples(
        &self,
        matchers: Vec<Matcher>,
        time_ms: RangeInclusive<i64>,
    ) -> Result<Vec<MatrixSeries>, QueryError> {
        let read = &self.ruler.data.read;
        let view = &self.view(&[]);
        let options = LeafOptions { only_raw: true, skips_usage: true, ..LeafOptions::default() };
        let plan = Plan::samples(&matchers, time_ms, &read.limits)?;
        let series = |output, _| matrix(output).ok_or_else(QueryError::wrong_reply);
        self.run(execute::promql::execute(read, view, options, plan, series)).await
    }

    async fn correct(&self, samples: Vec<(Labels, i64, Sample)>) -> Result<(), QueryError> {
        self.store(samples, Written::Again).await
    }

    fn is_shared(&self, metric: &str) -> bool {
        let ruler = &self.ruler;
        let catalog = ruler.catalog();
        let times =
            |id: &GroupId, group: &Group| ruler.schedule(id, group).earlier_by(ruler.offset_ms(group));
        let Some(own) = catalog.groups.get(&self.id).map(|group| times(&self.id, group)) else { return true };
        catalog
            .recorders(&self.id.tenant, metric)
            .any(|(id, group, _)| *id != self.id && times(id, group).meets(own))
    }

    fn expired_ms(&self, rule: &Rule, group: &Group) -> i64 {
        let state = self.ruler.local.view.state();
        let now_unix_nano = self.ruler.env.clock.now_unix_nanos();
        let mut expired_unix_nano = 0;
        for tenant in self.view(&group.source_tenants).tenants() {
            for signal in signals_of(rule.language) {
                let deletions = state.tombstones.of_tenant(&tenant.0, *signal).map(|of| &of.deletion);
                let ends = deletions.filter(|of| !of.is_request()).map(|of| of.range_at(now_unix_nano).end);
                expired_unix_nano =
                    ends.fold(state.storage_floor(&tenant.0, *signal), u64::max).max(expired_unix_nano);
            }
        }
        (expired_unix_nano / 1_000_000) as i64
    }

    fn was_silenced(&self, alert: &Labels, time_ms: RangeInclusive<i64>) -> bool {
        let policy = self.ruler.catalog().policy(&self.id.tenant);
        policy.is_silenced_throughout(alert, *time_ms.start(), *time_ms.end())
    }

    fn is_forgotten(&self, alert: &Labels, time_ms: i64) -> bool {
        let known = self.ruler.ledgers.borrow().get(&self.id.tenant);
        let policy = self.ruler.catalog().policy(&self.id.tenant);
        known.ledger.lacks(alert, time_ms, &policy) && !oteld_env::mutant("stored-alert-counts-as-announced")
    }
}

impl GroupBackend {
    async fn promql_steps(
        &self,
        view: &TenantView,
        queries: Vec<(Query, Timeline)>,
    ) -> Result<Vec<Option<Vec<MatrixSeries>>>, QueryError> {
        let read = &self.ruler.data.read;
        let limits = read.limits.clone();
        let plan =
            move |(query, steps): (Query, _)| Plan::range(&query.text, steps, query.lookback_ms, &limits);
        let plans: Vec<_> =
            self.blocking(move || queries.into_iter().map(plan).collect::<Result<_, _>>()).await?;
        let dependent = Vec::from_iter(plans.iter().map(Plan::is_range_dependent));
        let series = move |outputs: Vec<QueryOutput>, _| {
            let series = |(output, is_dependent): (QueryOutput, bool)| {
                if is_dependent || output.is_range_dependent { None } else { matrix(output) }
            };
            Ok(outputs.into_iter().zip(dependent).map(series).collect())
        };
        execute::promql::execute_together(read, view, LeafOptions::default(), plans, series).await
    }

    async fn logql_steps(
        &self,
        view: &TenantView,
        Query { text, .. }: Query,
        steps: Timeline,
    ) -> Result<Option<Vec<MatrixSeries>>, QueryError> {
        let [start_unix_nano, end_unix_nano, step_nanos] =
            [steps.start_ms, steps.end_ms, steps.step_ms].map(|ms| ms.max(0) as u64 * 1_000_000);
        let plan = self
            .plan_logql(text.clone(), QueryTime::Range { start_unix_nano, end_unix_nano, step_nanos })
            .await?;
        if plan.range_query(&text).is_none() {
            return Ok(None);
        }
        let to_series = |Samples { labels, values }| MatrixSeries {
            labels: Labels::from_iter(labels),
            samples: values.into_iter().map(|(nanos, value)| ((nanos / 1_000_000) as i64, value)).collect(),
            histograms: Vec::new(),
        };
        let series = move |outcome: QueryOutcome<QueryResult>| match outcome.value {
            QueryResult::Matrix(all) => Ok(Some(all.into_iter().map(to_series).collect())),
            _ => Ok(None),
        };
        execute::logql::execute(&self.ruler.data.read, view, LeafOptions::default(), plan, series).await
    }
}

fn matrix(output: QueryOutput) -> Option<Vec<MatrixSeries>> {
    if let Data::Matrix(series) = output.data { Some(series) } else { None }
}
