//! Splits a request's rows by shard.
//!
//! Routing is a pure function of the request and the shard layouts. A retry through any node therefore sends
//! each row to the same shard, where it is deduplicated (PROTOCOL, failure 8).

use std::collections::BTreeMap;

use oteld_store::model::{RequestId, Rows, Shard, Split, Splits, Tenant};

/// Groups a request's rows by shard, preserving their order within each shard.
pub fn route(tenant: &Tenant, request: RequestId, splits: &Splits, rows: Rows) -> BTreeMap<Shard, Rows> {
    match rows {
        Rows::Metrics(rows) => {
            // Consecutive rows usually share a resource and metric, so cache the previous row's shard.
            let mut last: Option<(*const (), *const (), Split, Shard)> = None;
            let groups = group(rows, |row| {
                let resource = std::sync::Arc::as_ptr(&row.series.resource).cast();
                let metric = std::sync::Arc::as_ptr(&row.series.metric).cast();
                let split = splits.at(row.point.time_unix_nano);
                match last {
                    Some((r, m, s, shard)) if (r, m, s) == (resource, metric, split) => shard,
                    _ => {
                        let series = &row.series;
                        let shard = split.shard_of_series(tenant, &series.resource, &series.metric.name);
                        last = Some((resource, metric, split, shard));
                        shard
                    }
                }
            });
            groups.into_iter().map(|(shard, rows)| (shard, Rows::Metrics(rows))).collect()
        }
        Rows::Logs(rows) => {
            let groups = group(rows, |row| {
                splits.at(row.record.effective_time_unix_nano()).shard_of_log(row.stream.id, request)
            });
            groups.into_iter().map(|(shard, rows)| (shard, Rows::Logs(rows))).collect()
        }
        Rows::Traces(rows) => {
            let groups = group(rows, |row| {
                splits.at(row.span.start_time_unix_nano).shard_of_trace(tenant, &row.span.trace_id)
            });
            groups.into_iter().map(|(shard, rows)| (shard, Rows::Traces(rows))).collect()
        }
    }
}

fn group<R>(rows: Vec<R>, mut shard_of: impl FnMut(&R) -> Shard) -> BTreeMap<Shard, Vec<R>> {
    let mut groups: BTreeMap<Shard, Vec<R>> = BTreeMap::new();
    for row in rows {
        groups.entry(shard_of(&row)).or_default().push(row);
    }
    groups
}
