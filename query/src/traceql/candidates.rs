//! Finds the ids of candidate traces from columns alone, so that few traces need to be read as a whole.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use foldhash::HashMap;
use oteld_store::model::Signal;
use oteld_store::scan::{Deduplication, Flow, Order, Phase, Predicate, Projection, ScanRequest, ScanScope};

use super::filter::Filter;
use crate::{LeafContext, QueryError, vectorized};

/// A span filter is selective if it matches at most this many traces, in at most this many pages after pruning.
const SELECTIVE_TRACES_MAX: usize = 512;
const SELECTIVE_PAGES_MAX: usize = 512;
/// Maximum number of segments outside the query's time range that the lookup of such a filter may prune.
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
    let (predicate, profile) = (&filter.root.predicate(), context.budget.profile());
    let request = ScanRequest {
        signal: Signal::Traces,
        scope,
        predicate,
        projection: Projection::ALL,
        order: Order::NewestFirst,
        deduplication: Deduplication::Off,
    };
    let (mut ranks, mut latest) = (BTreeSet::<Rank>::new(), HashMap::default());
    profile.describe(|| format!("filter spans | keep the {count} newest traces | fetch them by id"));
    vectorized::scan(context, &request, &mut |mut batch| {
        let _timer = profile.time(Phase::Filter);
        batch.retain(&filter.candidates(&batch, profile)?);
        for (time, id) in batch.times()?.iter().copied().map(Reverse).zip(batch.trace_ids()?) {
            if ranks.len() == count && ranks.last() < Some(&(time, id)) {
                continue;
            }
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
        Ok(ranks
            .last()
            .filter(|_| ranks.len() == count)
            .map_or(Flow::Continue, |(time, _)| Flow::Cutoff(time.0)))
    })?;
    Ok(ranks)
}

/// Returns a superset of the matching traces if the query joins several span filters, and one that it requires is
/// selective. That filter's span may be outside the query's time range, so the lookup has no time bounds.
pub(super) fn by_selective_filter(
    context: &LeafContext<'_>,
    range: &ScanScope,
    filter: &Filter,
) -> Result<Option<BTreeSet<[u8; 16]>>, QueryError> {
    let (scope, parts) = (&super::scope_of(context, &(0..u64::MAX)), filter.root.required_filters());
    if parts.len() < 2 {
        return Ok(None);
    }
    // A query on recent data must depend neither on the object store nor on the length of the retention.
    let [(local, tiered), (all_local, all_tiered)] =
        [range, scope].map(|scope| context.scan.segment_counts(Signal::Traces, scope));
    if all_tiered > tiered || all_local > local + EXTRA_SEGMENTS_MAX {
        return Ok(None);
    }
    for part in &parts {
        let predicate = &part.predicate();
        if matches!(predicate, Predicate::True) {
            continue;
        }
        let request = ScanRequest {
            signal: Signal::Traces,
            scope,
            predicate,
            projection: Projection::ALL,
            order: Order::NewestFirst,
            deduplication: Deduplication::Off,
        };
        let (mut ids, mut pages, mut is_selective) = (BTreeSet::new(), 0, true);
        vectorized::scan(context, &request, &mut |mut batch| {
            let _timer = context.budget.profile().time(Phase::Filter);
            batch.retain(&filter.may_satisfy(part, &batch)?);
            ids.extend(batch.trace_ids()?);
            // Memtable batches have no time bounds, and cannot be pruned.
            pages += usize::from(batch.time_bounds().is_some());
            is_selective = ids.len() <= SELECTIVE_TRACES_MAX && pages <= SELECTIVE_PAGES_MAX;
            Ok(if is_selective { Flow::Continue } else { Flow::Stop })
        })?;
        if is_selective {
            return Ok(Some(ids));
        }
    }
    Ok(None)
}
