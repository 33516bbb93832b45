//! Estimates the heap size of collections and replies, for charging them to a query's memory budget.
//! `tests/memory` compares the charges with the real allocations.

use oteld_store::scan::{ScanBudget, ScanError};

use crate::{LeafReply, logql, traceql};

/// Estimates the size of the nodes of a `BTreeMap<K, V>` with `len` entries. A node has room for 11 entries,
/// and insertion in key order leaves it about half full.
pub(crate) fn btree_bytes<K, V>(len: usize) -> usize {
    let slots = match len {
        0 => 0,
        1..=11 => 12,
        _ => 12 + 2 * len,
    };
    slots * (size_of::<K>() + size_of::<V>())
}

/// Estimates the size of a LogQL label set.
pub(crate) fn log_labels_bytes(labels: &logql::Labels) -> usize {
    let text: usize = labels.iter().map(|(name, value)| name.len() + value.len()).sum();
    size_of::<logql::Labels>() + btree_bytes::<String, String>(labels.len()) + text
}

/// Makes room for `additional` items, and charges the new capacity until the query ends. The capacity grows
/// by a quarter, because doubling would reject queries that need little more than half of the budget.
#[inline]
pub fn grow<T>(items: &mut Vec<T>, additional: usize, budget: &ScanBudget) -> Result<(), ScanError> {
    let spare = items.capacity() - items.len();
    if spare < additional {
        let additional = additional.max(items.len() / 4).max(1024 / size_of::<T>().max(1));
        budget.reserve((additional - spare) * size_of::<T>())?;
        items.reserve_exact(additional);
    }
    Ok(())
}

impl LeafReply {
    /// Estimates the size of a reply that was deserialized from `wire_bytes` bytes. Packed samples keep their
    /// size, whereas short labels grow more than tenfold.
    pub fn decoded_bytes(&self, wire_bytes: usize) -> usize {
        match self {
            LeafReply::Prom(reply) => reply.bytes(),
            LeafReply::Log(reply) => log_reply_bytes(reply),
            LeafReply::Trace(traceql::LeafReply::Metrics(reply)) => trace_metrics_bytes(reply),
            LeafReply::Trace(traceql::LeafReply::Compare(reply)) => reply.bytes(),
            // These replies consist of structs with named fields, and their item counts are limited.
            LeafReply::Trace(_) => 2 * wire_bytes,
            LeafReply::Analysis(reply) => reply.decoded_bytes(wire_bytes),
        }
    }
}

fn log_reply_bytes(reply: &logql::LeafReply) -> usize {
    match reply {
        logql::LeafReply::Entries(reply) => {
            let entries = reply.entries.iter().map(|entry| {
                let labels = log_labels_bytes(&entry.metadata) + log_labels_bytes(&entry.parsed);
                size_of_val(entry) + entry.line.len() + labels
            });
            entries.chain(reply.streams.iter().map(|labels| log_labels_bytes(labels))).sum()
        }
        logql::LeafReply::Samples(ranges) => {
            let series = ranges.iter().flatten().map(|series| {
                let values = series.steps.iter().map(|(_, partial)| size_of_val(&partial.values[..]));
                let packed = series.packed.iter().map(|packed| size_of_val(packed) + packed.values.len());
                size_of_val(series)
                    + series.labels.bytes()
                    + size_of_val(&series.steps[..])
                    + values.chain(packed).sum::<usize>()
            });
            series.sum()
        }
        logql::LeafReply::Streams(streams) => streams.iter().map(log_labels_bytes).sum(),
        logql::LeafReply::Volumes(volumes) => volumes.iter().map(|one| log_labels_bytes(&one.labels)).sum(),
    }
}

fn trace_metrics_bytes(reply: &traceql::MetricsReply) -> usize {
    let series = reply.series.iter().map(|(group, intervals)| {
        let text = group.iter().flatten().map(|(_, text)| text.len());
        let buckets = intervals
            .values()
            .map(|one| one.buckets.bytes() + one.exemplar.as_deref().map_or(0, size_of_val));
        let summaries = btree_bytes::<u32, traceql::metrics::Summary>(intervals.len());
        size_of_val(&group[..]) + summaries + text.chain(buckets).sum::<usize>()
    });
    series.sum()
}
