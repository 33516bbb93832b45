//! Compares the failed or slow spans behind an anomaly with the other spans of their operations.

use std::ops::Range;

use oteld_api::analysis as api;
use oteld_query::QueryError;
use oteld_query::analysis::diagnosis::{Evidence, EvidenceKind};
use oteld_query::analysis::traits::{Sides, Trait, find_traits};
use oteld_query::analysis::{Operation, failure};
use oteld_query::promql::quoted;
use oteld_query::traceql::metrics::Intervals;
use oteld_query::traceql::{self, MetricsExecution, ShardSample};

use super::request::Context;
use crate::read::execute;
use crate::read::leaf_client::QueryOutcome;

/// The number of values that are counted for each attribute.
const VALUES_MAX: usize = 10;
/// The number of a peer's callers whose spans are compared.
const OPERATIONS_MAX: usize = 10;

/// The traces in which spans are compared.
pub(super) struct Periods {
    pub window: Range<u64>,
    /// Empty if it is unknown.
    pub baseline: Range<u64>,
    pub sample: Option<ShardSample>,
}

/// The failed or slow spans of some operations.
pub(super) struct SpanSelection {
    /// The TraceQL condition for all spans of the operations.
    operations: String,
    /// `None` selects the failed spans.
    slower_than_ms: Option<f64>,
}

impl SpanSelection {
    pub(super) fn failed(operations: &[Operation]) -> Self {
        let condition = |Operation { service, name }: &Operation| {
            format!("resource.service.name = {} && name = {}", quoted(service), quoted(name))
        };
        let conditions = Vec::from_iter(operations.iter().take(OPERATIONS_MAX).map(condition));
        let any = conditions.join(" || ");
        SpanSelection {
            operations: if conditions.len() > 1 { format!("({any})") } else { any },
            slower_than_ms: None,
        }
    }

    /// Returns `None` for evidence about logs or about absent spans.
    pub(super) fn of(evidence: &Evidence) -> Option<Self> {
        let is_slow = evidence.kind != EvidenceKind::Failures;
        let slower_than_ms = is_slow.then(|| evidence.expected.midpoint(evidence.observed).round());
        (!evidence.operations.is_empty())
            .then(|| SpanSelection { slower_than_ms, ..SpanSelection::failed(&evidence.operations) })
    }

    fn condition(&self) -> String {
        self.slower_than_ms.map_or_else(failure::traceql_condition, |ms| format!("duration > {ms}ms"))
    }

    /// Returns the TraceQL query of the selected spans.
    pub(super) fn query(&self) -> String {
        format!("{{ {} && {} }}", self.operations, self.condition())
    }

    /// Finds the traits of the selected spans in the window. The result is `None` if there are no such spans.
    pub(super) async fn explain(
        &self,
        context: &Context,
        Periods { window, baseline, sample }: &Periods,
    ) -> Result<QueryOutcome<Option<api::AffectedSpans>>, QueryError> {
        let mut now = self.compare(context, window.clone(), *sample, &self.condition()).await?;
        if now.value.selection.spans == 0 {
            return Ok(now.map(|_| None));
        }
        // After a deployment, every span of the window has the new version. Only the baseline shows that it is new.
        let before = baseline.start..baseline.end.min(window.start);
        let mut earlier = Sides::default();
        if !before.is_empty() {
            let found = self.compare(context, before, *sample, "true").await?;
            now.incomplete.extend(found.incomplete);
            earlier = found.value;
        }
        Ok(now.map(|Sides { selection, baseline }| {
            Some(api::AffectedSpans {
                query: format!("{{ {} }}", self.operations),
                slower_than_ms: self.slower_than_ms,
                count: (selection.spans as f64 / sample.map_or(1.0, ShardSample::share)) as u64,
                traits: find_traits(&selection, &[&baseline, &earlier.selection])
                    .into_iter()
                    .map(convert)
                    .collect(),
            })
        }))
    }

    /// Does not extrapolate, because the test of a trait's significance needs true counts.
    async fn compare(
        &self,
        context: &Context,
        time: Range<u64>,
        sample: Option<ShardSample>,
        condition: &str,
    ) -> Result<QueryOutcome<Sides>, QueryError> {
        let text = format!("{{ {} }} | compare({{ {condition} }}, {VALUES_MAX})", self.operations);
        let query = traceql::parse_metrics(&text, context.state.limits.query_length_max)?;
        let execution = MetricsExecution::new(query, Intervals::one(time), 0);
        let found =
            execute::traceql::metrics_of_sample(&context.state, &context.tenant, sample, execution).await?;
        Ok(execute::merge(&context.state, move || found.map(|result| Sides::of(&result.series))).await)
    }
}

fn convert(found: Trait) -> api::Trait {
    let text = found.to_string();
    let Trait { attribute, value, share, other_share, is_upper_bound } = found;
    api::Trait { text, attribute, value, share, other_share, is_upper_bound }
}
