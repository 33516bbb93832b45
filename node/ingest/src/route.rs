//! Splits a request's rows by shard.
//!
//! Routing is a pure function of the request and the shard layouts. A retry through any node therefore sends
//! each row to the same shard, where it is deduplicated (PROTOCOL, failure 8).

use std::collections::BTreeMap;

use oteld_columnar::batch::SeriesRef;
use oteld_columnar::model::identity::SeriesRouter;
use oteld_columnar::model::{RequestId, Rows, Shard, Split, Splits, Tenant};

/// Groups a request's rows by shard. Points and log records keep their order, and spans are sorted by trace and start.
pub fn route(
    tenant: &Tenant,
    request: RequestId,
    splits: &Splits,
    rows: Rows<SeriesRef>,
) -> BTreeMap<Shard, Rows<SeriesRef>> {
    match rows {
        Rows::Metrics(rows) => {
            let mut router = SeriesRouter::new(tenant);
            let groups = group(rows, |row| {
                splits.at(row.point.time_unix_nano).shard_of_route(row.series.route(&mut router))
            });
            groups.into_iter().map(|(shard, rows)| (shard, Rows::Metrics(rows))).collect()
        }
        Rows::Logs(rows) => {
            let groups = group(rows, |row| {
                // A record with a content id must meet its copies from other requests.
                let id = if row.request.content_hash().is_some() { row.request } else { request };
                splits.at(row.record.effective_time_unix_nano()).shard_of_log(row.stream.id, id)
            });
            groups.into_iter().map(|(shard, rows)| (shard, Rows::Logs(rows))).collect()
        }
        Rows::Traces(rows) => {
            let mut groups = group(rows, |row| {
                splits.at(row.span.start_time_unix_nano).shard_of_trace(tenant, &row.span.trace_id)
            });
            // Requests are ordered by resource. A flush reads whole traces, and is faster if their spans are adjacent.
            for rows in groups.values_mut() {
                rows.sort_by_cached_key(|row| {
                    (u128::from_be_bytes(row.span.trace_id), row.span.start_time_unix_nano)
                });
            }
            groups.into_iter().map(|(shard, rows)| (shard, Rows::Traces(rows))).collect()
        }
    }
}

/// Groups restored rows of one window by shard. They come from `shard` of a cluster with the sharding rule `source`.
///
/// The result does not depend on the request that restores them, so a row meets its original and its copies from
/// other restores.
pub fn route_restored(
    tenant: &Tenant,
    source: Option<Split>,
    shard: Shard,
    splits: &Splits,
    rows: Rows<SeriesRef>,
) -> BTreeMap<Shard, Rows<SeriesRef>> {
    if rows.is_empty() {
        return BTreeMap::new();
    }
    let target = splits.at(rows.event_time_unix_nano(0));
    match (equivalent_shard(source, shard, target), rows) {
        (Some(shard), rows) => BTreeMap::from([(shard, rows)]),
        (None, Rows::Logs(rows)) => {
            // Version 1 routes a request by its idempotency key, which only the source's shard reveals.
            let source = source.filter(|source| (source.version, target.version) == (1, 1));
            let groups = group(rows, |row| {
                let routed_by =
                    source.and_then(|source| source.request_for_shard(row.stream.id, row.request, shard));
                target.shard_of_log(row.stream.id, routed_by.unwrap_or(row.request))
            });
            groups.into_iter().map(|(shard, rows)| (shard, Rows::Logs(rows))).collect()
        }
        // The shards of points and spans do not depend on the request id.
        (None, rows) => route(tenant, RequestId(0), splits, rows),
    }
}

/// Returns the shard of `target` that gets exactly the rows of `shard` in `source`; `None` unless the rules are equal.
pub fn equivalent_shard(source: Option<Split>, shard: Shard, target: Split) -> Option<Shard> {
    let source =
        source.filter(|source| (source.version, source.shards) == (target.version, target.shards))?;
    let index = shard.0.checked_sub(source.first.0).filter(|index| *index < target.shards)?;
    Some(Shard(target.first.0 + index))
}

fn group<R>(rows: Vec<R>, mut shard_of: impl FnMut(&R) -> Shard) -> BTreeMap<Shard, Vec<R>> {
    // Counting first allocates each group once. Consecutive rows often share their shard.
    let shards: Vec<Shard> = rows.iter().map(&mut shard_of).collect();
    let mut counts: BTreeMap<Shard, usize> = BTreeMap::new();
    shards.chunk_by(|a, b| a == b).for_each(|run| *counts.entry(run[0]).or_default() += run.len());
    let mut groups: BTreeMap<Shard, Vec<R>> =
        counts.into_iter().map(|(shard, count)| (shard, Vec::with_capacity(count))).collect();
    let mut rows = rows.into_iter();
    for run in shards.chunk_by(|a, b| a == b) {
        groups.entry(run[0]).or_default().extend(rows.by_ref().take(run.len()));
    }
    groups
}
