//! Restricts a query to the rows that some selectors permit (`docs/design/security.md`).
//!
//! Invariant: the reply to a restricted request equals that of a store that has only the permitted rows, and no service
//! statistics. The engines know nothing about it, because [`RestrictedScan`] hides the other rows from them.

mod filter;
mod scan;

use std::collections::BTreeSet;

pub use oteld_promql::copies::RULE_RESULT_KEY;
use oteld_query_foundation::{LeafContext, Limits, QueryError, QueryErrorKind};
use serde::{Deserialize, Serialize};

use self::filter::Filter;
use self::scan::RestrictedScan;
use crate::dispatch::{LeafCaches, LeafReply, LeafRequest, leaf};

/// The rows that a caller may read. The default permits all.
///
/// It has one policy for each party that restricts the caller, such as its token and a proxy. A row must satisfy every
/// policy, and satisfies one if any of its selectors matches. A selector has label matchers in braces, such as
/// `{k8s_namespace_name="shop"}`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restriction {
    policies: Vec<Vec<String>>,
    /// The names of the series whose declared metadata is permitted. Declarations have no labels for the policies to test.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    described_series: BTreeSet<String>,
    /// The traces that the caller may read, but that the front evaluates instead of the storage nodes.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    skipped_traces: BTreeSet<[u8; 16]>,
}

impl Restriction {
    /// Adds a policy. Without selectors, it permits no row.
    #[must_use]
    pub fn and_any_of(mut self, selectors: Vec<String>) -> Self {
        self.policies.push(selectors);
        self
    }

    /// Permits the metadata that remote write declared for the series with these names, which must be permitted ones.
    #[must_use]
    pub fn with_metadata_of(self, described_series: BTreeSet<String>) -> Self {
        Restriction { described_series, ..self }
    }

    /// Also hides the spans of these traces. That is no matter of access, so [`Self::permits_all`] ignores it.
    #[must_use]
    pub fn without_traces(self, skipped_traces: BTreeSet<[u8; 16]>) -> Self {
        Restriction { skipped_traces, ..self }
    }

    /// Returns whether a storage node must apply the restriction.
    pub fn hides_rows(&self) -> bool {
        !self.permits_all() || !self.skipped_traces.is_empty()
    }

    pub fn permits_all(&self) -> bool {
        self.policies.is_empty()
    }

    /// # Errors
    /// If a selector is invalid. Every request with this restriction would then fail.
    pub fn check(&self, limits: &Limits) -> Result<(), QueryError> {
        Filter::compile(self, limits).map(drop)
    }

    /// Same as [`LeafCaches::execute`], for the permitted rows.
    ///
    /// # Errors
    /// Also if a selector is invalid, or if the request cannot be restricted.
    pub fn execute(
        &self,
        caches: &LeafCaches,
        context: &LeafContext<'_>,
        request: &LeafRequest,
    ) -> Result<LeafReply, QueryError> {
        // The coverage only tells the planner which days have rollups.
        if !self.hides_rows() || matches!(request, LeafRequest::Coverage(_)) {
            return caches.execute(context, request);
        }
        if !reads_only_rows(request) {
            return Err(QueryError::new(
                QueryErrorKind::NotSupported,
                "this request cannot be restricted by a selector",
            ));
        }
        if oteld_env::mutant("selector-not-applied") {
            return leaf(context, request);
        }
        let filter = Filter::compile(self, context.limits)?;
        let scan =
            RestrictedScan { inner: context.scan, filter: &filter, skipped_traces: &self.skipped_traces };
        // The caches are derived from all rows, and must not learn of only some.
        leaf(&LeafContext { scan: &scan, ..context.clone() }, request)
    }
}

/// Returns whether a request reveals nothing but rows. A new request is refused until it is listed here.
fn reads_only_rows(request: &LeafRequest) -> bool {
    use LeafRequest::*;
    let is_statistics = matches!(
        request,
        Fingerprints(_) | Checkpoints(_) | Counts(_) | Stored(_) | Compute(_) | Links(_) | LinkedCalls(_)
    );
    request.merges_across_tenants() || is_statistics || matches!(request, Export(_) | FirstNames(_))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use oteld_columnar::model::identity::stream_id;
    use oteld_columnar::model::{RequestId, Resource, Rows, Scope, Shard, Span, SpanRow, Stream, Tenant};
    use oteld_columnar::scan::ScanBudget;
    use oteld_query_testing::{START, TestStore};
    use oteld_traceql::{TracesRequest, by_id};

    use super::*;
    use crate::Request;

    /// Returns the span of a team, which is also its name. All teams use the same ids.
    fn span_of(team: &str) -> SpanRow {
        let resource =
            Arc::new(Resource { attributes: [("team", team)].into_iter().collect(), ..Resource::default() });
        let scope = Arc::<Scope>::default();
        let stream =
            Arc::new(Stream { id: stream_id(&Tenant::default(), &resource, &scope), resource, scope });
        let span = Span {
            trace_id: [1; 16],
            span_id: [2; 8],
            name: team.into(),
            start_time_unix_nano: START,
            end_time_unix_nano: START + 1,
            ..Span::default()
        };
        SpanRow { stream, span }
    }

    #[tokio::test]
    async fn version_of_a_span_is_shown_only_with_its_own_resource() {
        let store = TestStore::empty().await;
        let lookup = TracesRequest { trace_ids: [[1; 16]].into(), time_unix_nano: 0..u64::MAX }.into();
        let names = |restriction: Restriction| {
            let replies = store.on_leaves(&ScanBudget::unlimited(), |context| {
                restriction.execute(&LeafCaches::default(), context, &lookup).unwrap()
            });
            let traces = by_id::merge(TracesRequest::replies(replies).unwrap()).unwrap();
            Vec::from_iter(traces.into_values().flatten().map(|row| row.span.name.to_string()))
        };
        let teams = ["bank", "shop"];
        for (team, id) in teams.into_iter().zip(1..) {
            store.store.flush().await.unwrap();
            store.append(RequestId(id), [(Shard(0), Rows::Traces(vec![span_of(team)]))]).await;
        }
        for _ in 0..2 {
            let kept = names(Restriction::default());
            assert_eq!(kept.len(), 1);
            for team in teams {
                let shown = names(Restriction::default().and_any_of(vec![format!(r#"{{team="{team}"}}"#)]));
                assert_eq!(shown, Vec::from_iter(kept.iter().filter(|name| *name == team).cloned()));
            }
            store.store.flush().await.unwrap();
            store.store.compact().await.unwrap();
        }
    }
}
