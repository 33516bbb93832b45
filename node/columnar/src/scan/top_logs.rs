//! Collects the first log records in time order from column batches, in a bounded heap.

use std::collections::BTreeMap;

use foldhash::HashMap;
use xxhash_rust::xxh3::xxh3_128;

use crate::column::canonical::{supersedes, value_bytes};
use crate::model::{LogRow, RequestId, Signal};
use crate::scan::{
    ColumnBatch, Counter, Deduplication, Flow, MemoryReservation, Order, Phase, Predicate, Projection, Scan,
    ScanBudget, ScanError, ScanRequest, ScanScope,
};

/// Up to this size, the heap also keeps the records beyond its limit that have the timestamp of the last one.
const TIES_BYTES_MAX: usize = 16 << 20;

/// The identity of a record: time, request id and position in the request.
type RecordKey = (u64, RequestId, u32);

/// The observed time and the arrival time of a record.
type TieBreaker = (u64, u64);

/// The `limit` oldest or newest of the log records added, deduplicated.
///
/// Ties are broken by observed time, arrival time, request id and position in the request, which gives the send order.
/// [`Order::NewestFirst`] is the exact reverse of [`Order::OldestFirst`].
pub struct TopLogs<'a> {
    order: Order,
    limit: usize,
    /// The records by time, tie breaker and identity.
    rows: BTreeMap<(u64, TieBreaker, RecordKey), Box<LogRow>>,
    tie_breakers: HashMap<RecordKey, TieBreaker>,
    bytes: usize,
    budget: &'a ScanBudget,
    memory: MemoryReservation<'a>,
}

impl<'a> TopLogs<'a> {
    pub fn new(order: Order, limit: usize, budget: &'a ScanBudget) -> Self {
        let (rows, tie_breakers) = Default::default();
        TopLogs { order, limit, rows, tie_breakers, bytes: 0, budget, memory: budget.reservation() }
    }

    /// Adds the selected records of `batch`, and returns the cutoff for the rest of the scan. Only records that
    /// enter the heap are materialized.
    pub fn add(&mut self, mut batch: ColumnBatch<'_>) -> Result<Flow, ScanError> {
        if self.limit == 0 {
            return Ok(Flow::Stop);
        }
        let _timer = self.budget.profile().time(Phase::Materialize);
        if batch.len() > self.limit {
            self.preselect(&mut batch)?;
        }
        self.budget.profile().add(Counter::RowsMaterialized, batch.len() as u64);
        batch.logs(&Projection::ALL)?.into_iter().for_each(|row| self.insert(row));
        let Some(excess) = self.rows.len().checked_sub(self.limit) else {
            return self.memory.resize(self.bytes).map(|()| Flow::Continue);
        };
        let (cutoff, ..) = self.nth_last(excess);
        for _ in 0..excess {
            let key = self.nth_last(0);
            // The first copy of a resent record can still turn up, and move it behind the others of its timestamp.
            if key.0 == cutoff && self.order == Order::NewestFirst && self.bytes <= TIES_BYTES_MAX {
                break;
            }
            self.remove(key);
        }
        self.memory.resize(self.bytes)?;
        Ok(Flow::Cutoff(cutoff))
    }

    /// Deselects the rows whose time is beyond that of the first `limit` distinct records. The batch must have more rows.
    fn preselect(&self, batch: &mut ColumnBatch<'_>) -> Result<(), ScanError> {
        let ranks: Vec<u64> = batch.times()?.iter().map(|time| self.order.rank(*time)).collect();
        let mut first = ranks.clone();
        let mut rank_max = *first.select_nth_unstable(self.limit - 1).1;
        first[..self.limit].sort_unstable();
        // Rows with equal times may be copies, if a front batched a push together with its retry.
        if first[..self.limit].windows(2).any(|pair| pair[0] == pair[1]) {
            let mut records = Vec::from_iter(ranks.iter().copied().zip(batch.record_keys()?));
            records.sort_unstable();
            records.dedup();
            rank_max = records.get(self.limit - 1).map_or(u64::MAX, |(rank, _)| *rank);
        }
        batch.retain(&ranks.iter().map(|rank| *rank <= rank_max).collect::<Vec<_>>());
        Ok(())
    }

    fn insert(&mut self, row: LogRow) {
        let time = row.record.effective_time_unix_nano();
        let key = if oteld_env::mutant("equal-logs-merged") {
            (time, RequestId(xxh3_128(&value_bytes(&row))), 0)
        } else {
            (time, row.id(), row.ordinal)
        };
        let row = self.remove(key).filter(|held| !supersedes(&row, &**held)).unwrap_or_else(|| Box::new(row));
        self.bytes += row.memory_bytes();
        let tie_breaker = (row.record.observed_time_unix_nano, row.record.arrival_unix_nano);
        self.tie_breakers.insert(key, tie_breaker);
        self.rows.insert((time, tie_breaker, key), row);
    }

    fn remove(&mut self, key: RecordKey) -> Option<Box<LogRow>> {
        let row = self.rows.remove(&(key.0, self.tie_breakers.remove(&key)?, key))?;
        self.bytes -= row.memory_bytes();
        Some(row)
    }

    /// Returns the record that precedes the last `count` in the order.
    fn nth_last(&self, count: usize) -> RecordKey {
        let mut keys = self.rows.keys().map(|(.., key)| *key);
        let key = if self.order == Order::NewestFirst { keys.nth(count) } else { keys.nth_back(count) };
        key.expect("the heap has more records")
    }

    /// Returns the records in order.
    pub fn into_rows(self) -> Vec<LogRow> {
        let rows = self.rows.into_values().map(|row| *row);
        if self.order == Order::NewestFirst { rows.rev().take(self.limit).collect() } else { rows.collect() }
    }
}

/// Returns the first `limit` log records in `scope`, in the order of [`TopLogs`].
pub fn read_logs(
    scan: &dyn Scan,
    scope: &ScanScope,
    budget: &ScanBudget,
    order: Order,
    limit: usize,
) -> Result<Vec<LogRow>, ScanError> {
    let request = ScanRequest {
        order,
        deduplication: Deduplication::Off,
        ..ScanRequest::new(Signal::Logs, scope, &Predicate::True)
    };
    let mut top = TopLogs::new(order, limit, budget);
    scan.scan(&request, budget, &mut |batch| top.add(batch))?;
    Ok(top.into_rows())
}
