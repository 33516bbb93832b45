//! Finds the ids of candidate traces from columns alone, so that few traces need to be read as a whole.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use foldhash::HashMap;
use oteld_columnar::model::Signal;
use oteld_columnar::scan::{Deduplication, Flow, Order, Phase, Predicate, ScanRequest, ScanScope};
use oteld_query_foundation::{LeafContext, QueryError, vectorized};

use super::filter::Filter;

/// A span filter that matches more traces than this is not selective, and its lookup is abandoned.
const SELECTIVE_TRACES_MAX: usize = 4096;
/// Fetching this many traces is cheaper than looking up another span filter.
const FEW_TRACES: usize = 16;
/// Maximum number of pages that a lookup reads if most segments are outside the query's time range.
const LOOKUP_PAGES_MAX: usize = 512;
/// Maximum number of pages that a lookup reads if another filter is already known to be selective.
const REFINEMENT_PAGES_MAX: usize = 64;
/// Maximum number of segments outside the query's time range that a lookup may prune.
const EXTRA_SEGMENTS_MAX: usize = 128;

/// The position of a trace in search results: the start of its latest candidate span, and its id.
pub(super) type Rank = (Reverse<u64>, [u8; 16]);

/// Returns the first `count` traces by rank. A superseded version of a span can rank its trace too early.
pub(super) fn newest(
    context: &LeafContext<'_>,
    scope: &ScanScope,
    filter: &Filter,
    count: usize,
) -> Result<BTreeSet<Rank>, QueryError> {
    let predicate = &filter.root.predicate();
    let profile = context.budget.profile();
    let request = ScanRequest {
        order: Order::NewestFirst,
        // Duplicates collapse into one rank per trace anyway.
        deduplication: Deduplication::Off,
        ..ScanRequest::new(Signal::Traces, scope, predicate)
    };
    let mut ranks = BTreeSet::<Rank>::new();
    let mut latest = HashMap::default();
    profile.describe(|| format!("filter spans | keep the {count} newest traces | fetch them by id"));
    vectorized::scan(context, &request, &mut |mut batch| {
        let _timer = profile.time(Phase::Filter);
        batch.retain(&filter.candidates(&batch, profile)?);
        for (time, id) in batch.times()?.iter().copied().map(Reverse).zip(batch.trace_ids()?) {
            if ranks.len() == count && ranks.last() < Some(&(time, id)) {
                continue;
            }

            // A trace ranks by its newest candidate span, so replace its previous rank.
            let best = latest.entry(id).or_insert(time);
            ranks.remove(&(*best, id));
            *best = time.min(*best);
            ranks.insert((*best, id));
            if ranks.len() > count
                && let Some((_, evicted)) = ranks.pop_last()
            {
                latest.remove(&evicted);
            }
        }

        // Once the set is full, spans older than its last entry cannot change it.
        Ok(ranks
            .last()
            .filter(|_| ranks.len() == count)
            .map_or(Flow::Continue, |(time, _)| Flow::Cutoff(time.0)))
    })?;
    Ok(ranks)
}

/// Returns a small superset of the matching traces if the query joins several span filters, by intersecting the trace
/// ids of the selective ones (a semi-join). A filter's span may be outside the query's time range, so the lookups
/// have no time bounds.
pub(super) fn by_selective_filters(
    context: &LeafContext<'_>,
    range: &ScanScope,
    filter: &Filter,
) -> Result<Option<BTreeSet<[u8; 16]>>, QueryError> {
    let scope = &context.scope(&(0..u64::MAX));
    let parts = filter.root.required_filters();
    if parts.len() < 2 {
        return Ok(None);
    }
    // A query on recent data must depend neither on the object store nor on the length of the retention.
    let [(local, tiered), (all_local, all_tiered)] =
        [range, scope].map(|scope| context.scan.segment_counts(Signal::Traces, scope));
    if all_tiered > tiered || all_local > local + EXTRA_SEGMENTS_MAX {
        return Ok(None);
    }

    let mut pages_max = if all_local <= 2 * local { usize::MAX } else { LOOKUP_PAGES_MAX };
    let mut found: Option<BTreeSet<[u8; 16]>> = None;
    for part in parts {
        let predicate = &part.predicate();
        if matches!(predicate, Predicate::True) || found.as_ref().is_some_and(|ids| ids.len() <= FEW_TRACES) {
            continue;
        }
        let request = ScanRequest {
            order: Order::NewestFirst,
            deduplication: Deduplication::Off,
            ..ScanRequest::new(Signal::Traces, scope, predicate)
        };

        // An abandoned lookup has incomplete ids and is discarded. Skipping a filter only widens the
        // superset.
        let mut ids = BTreeSet::new();
        let mut pages = 0;
        let mut is_selective = true;
        vectorized::scan(context, &request, &mut |mut batch| {
            let _timer = context.budget.profile().time(Phase::Filter);
            batch.retain(&filter.may_satisfy(part, &batch)?);
            let matching = batch.trace_ids()?.into_iter();
            ids.extend(matching.filter(|id| found.as_ref().is_none_or(|found| found.contains(id))));
            // Memtable batches have no time bounds, and cannot be pruned.
            pages += usize::from(batch.time_bounds().is_some());
            is_selective = ids.len() <= SELECTIVE_TRACES_MAX && pages <= pages_max;
            Ok(if is_selective { Flow::Continue } else { Flow::Stop })
        })?;
        if is_selective {
            (found, pages_max) = (Some(ids), REFINEMENT_PAGES_MAX);
        }
    }
    Ok(found)
}
