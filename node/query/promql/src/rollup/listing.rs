//! Finds the series whose raw points have expired, for listings of series and labels.

use std::collections::BTreeSet;
use std::sync::Arc;

use oteld_columnar::model::{Metric, Resolution, Scope, Series, Signal, Window};
use oteld_columnar::scan::{FormatError, ScanScope, SelectSeries, SeriesPredicate, SeriesSamples};
use oteld_query_foundation::LeafContext;

use super::super::samples::Part;
use super::block::BlockReader;
use super::{Day, coverage, envelope, rollup_tenant};

/// Returns the scopes of the blocks of the days in which `raw` has expired points.
pub(crate) fn expired_scopes(context: &LeafContext<'_>, raw: &ScanScope) -> Vec<ScanScope> {
    let start = raw.time_unix_nano.start;
    let end = raw.time_unix_nano.end.min(context.scan.retention_floor(Signal::Metrics, &raw.tenant));
    if start >= end {
        return Vec::new();
    }
    // A block is stored at the end of its day.
    let time_unix_nano =
        Window::of(start).start_unix_nano()..Day::of(Window::of(end - 1)).time_unix_nano().end;
    let scope = |resolution| ScanScope {
        tenant: rollup_tenant(&raw.tenant, resolution),
        shards: raw.shards.clone(),
        time_unix_nano: time_unix_nano.clone(),
    };
    Resolution::ALL.map(scope).into()
}

/// Restricts a selection to the series that are not checkpoints.
pub(crate) struct WithoutCheckpoints<S>(pub S);

impl<S: SelectSeries> SelectSeries for WithoutCheckpoints<S> {
    fn matches_metric(&mut self, metric: &Arc<Metric>) -> bool {
        &*metric.name != coverage::METRIC && self.0.matches_metric(metric)
    }

    fn matches_scope(&mut self, scope: &Scope) -> bool {
        self.0.matches_scope(scope)
    }

    fn each_predicate(&mut self, visit: &mut dyn FnMut(SeriesPredicate<'_>)) {
        self.0.each_predicate(visit);
    }

    fn matches(&mut self, series: &Series) -> bool {
        &*series.metric.name != coverage::METRIC && self.0.matches(series)
    }
}

/// Returns the series that the blocks of a stored series have, such as its buckets. `found` must include exemplars.
pub(crate) fn parts_of_blocks(found: &SeriesSamples<'_>) -> Result<BTreeSet<Part>, FormatError> {
    let mut parts = BTreeSet::new();
    for block in envelope::blocks(found) {
        let mut reader = BlockReader::new(block.bytes)?;
        while let Some((part, _)) = reader.next()? {
            parts.insert(part);
        }
    }
    Ok(parts)
}
