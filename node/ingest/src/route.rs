//! Splits a request's rows by shard.
//!
//! Routing is a pure function of the request and the shard layouts. A retry through any node therefore sends
//! each row to the same shard, where it is deduplicated (PROTOCOL, failure 8).

use std::collections::BTreeMap;

use oteld_columnar::batch::WriteRows;
use oteld_columnar::model::identity::SeriesRouter;
use oteld_columnar::model::{RequestId, Shard, Signal, Split, Splits, Tenant};
use oteld_columnar::page::Records;

/// Groups a request's rows by shard. Points and log records keep their order, and spans are sorted by trace and start.
pub fn route(
    tenant: &Tenant,
    request: RequestId,
    splits: &Splits,
    rows: WriteRows,
) -> BTreeMap<Shard, WriteRows> {
    match rows {
        WriteRows::Points(rows) => {
            let mut router = SeriesRouter::new(tenant);
            let shards = Vec::from_iter(rows.iter().map(|row| {
                splits.at(row.point.time_unix_nano).shard_of_route(row.series.route(&mut router))
            }));
            group(rows, &shards).into_iter().map(|(shard, rows)| (shard, WriteRows::Points(rows))).collect()
        }
        WriteRows::Records(records) if records.signal() == Signal::Logs => {
            route_logs(request, splits, &records)
        }
        WriteRows::Records(records) => route_spans(tenant, splits, &records),
    }
}

fn route_logs(request: RequestId, splits: &Splits, records: &Records) -> BTreeMap<Shard, WriteRows> {
    let rows = records.log_keys().zip(records.event_times_unix_nano()).enumerate();
    let shards = rows.map(|(index, (key, time))| {
        // A record with a content id must meet its copies from other requests.
        let id = if key.request.content_hash().is_some() { key.request } else { request };
        splits.at(time).shard_of_log(records.stream(index).id, id)
    });
    group_records(records, &Vec::from_iter(shards))
}

/// The order of the spans of a batch. Requests are ordered by resource, but a flush reads whole traces, and is faster if
/// their spans are adjacent.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SpanOrder {
    trace_id: u128,
    start_unix_nano: u64,
    index: usize,
}

fn route_spans(tenant: &Tenant, splits: &Splits, records: &Records) -> BTreeMap<Shard, WriteRows> {
    let rows = records.span_keys().zip(records.event_times_unix_nano()).enumerate();
    let (shards, spans): (Vec<Shard>, Vec<SpanOrder>) = rows
        .map(|(index, (key, start_unix_nano))| {
            let shard = splits.at(start_unix_nano).shard_of_trace(tenant, &key.trace_id);
            (shard, SpanOrder { trace_id: u128::from_be_bytes(key.trace_id), start_unix_nano, index })
        })
        .unzip();
    let select = |(shard, mut spans): (Shard, Vec<SpanOrder>)| {
        spans.sort_unstable();
        (shard, WriteRows::Records(records.select(spans.iter().map(|span| span.index))))
    };
    group(spans, &shards).into_iter().map(select).collect()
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
    rows: WriteRows,
) -> BTreeMap<Shard, WriteRows> {
    let Some(time_unix_nano) = rows.event_times_unix_nano().next() else { return BTreeMap::new() };
    let target = splits.at(time_unix_nano);
    match (equivalent_shard(source, shard, target), rows) {
        (Some(shard), rows) => BTreeMap::from([(shard, rows)]),
        (None, WriteRows::Records(records)) if records.signal() == Signal::Logs => {
            // Version 1 routes a request by its idempotency key, which only the source's shard reveals.
            let source = source.filter(|source| (source.version, target.version) == (1, 1));
            let shards = records.log_keys().enumerate().map(|(index, key)| {
                let stream = records.stream(index).id;
                let routed_by =
                    source.and_then(|source| source.request_for_shard(stream, key.request, shard));
                target.shard_of_log(stream, routed_by.unwrap_or(key.request))
            });
            group_records(&records, &Vec::from_iter(shards))
        }
        // The shards of points and spans do not depend on the request id.
        (None, rows) => route(tenant, RequestId(0), splits, rows),
    }
}

/// Returns the shard of `target` that gets exactly the rows of `shard` in `source`; `None` unless the rules are equal.
pub fn equivalent_shard(source: Option<Split>, shard: Shard, target: Split) -> Option<Shard> {
    let source =
        source.filter(|source| (source.version, source.width()) == (target.version, target.width()))?;
    source.shards().zip(target.shards()).find_map(|(from, to)| (from == shard).then_some(to))
}

fn group_records(records: &Records, shards: &[Shard]) -> BTreeMap<Shard, WriteRows> {
    let groups = group(0..records.len(), shards).into_iter();
    groups.map(|(shard, indices)| (shard, WriteRows::Records(records.select(indices)))).collect()
}

/// Groups `rows`, given the shard of each.
fn group<R>(rows: impl IntoIterator<Item = R>, shards: &[Shard]) -> BTreeMap<Shard, Vec<R>> {
    // Counting first allocates each group once. Consecutive rows often share their shard.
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
