//! Counts queries by outcome, and logs those that take longer than `query.slow_threshold`.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::extract::Request;
use http::{StatusCode, Uri};
use oteld_columnar::model::Tenant;
use tokio::time::Instant;
use tracing::warn;

use crate::parameters::ParameterList;
use crate::read::profile::{Recorder, Recording, truncate};
use crate::tenancy::RequestContext;

/// The query APIs, named after their path prefixes. The first is also served without a prefix.
const APIS: [&str; 4] = ["prometheus", "loki", "tempo", "jaeger"];

/// The outcomes of a query: a status below 400, below 500, and any other.
const RESULTS: [&str; 3] = ["ok", "client_error", "server_error"];

/// The status logged if the client disconnects first: nginx's "client closed request".
const STATUS_CANCELLED: u16 = 499;

/// The slow query log of a front.
pub struct SlowLog {
    threshold: Duration,
    counts: [AtomicU64; APIS.len()],
    partial_counts: [AtomicU64; APIS.len()],
    response_counts: [[AtomicU64; RESULTS.len()]; APIS.len()],
}

impl SlowLog {
    /// Creates a log for queries slower than `threshold`. Zero disables the log.
    pub fn new(threshold: Duration) -> Self {
        let (counts, partial_counts, response_counts) = Default::default();
        SlowLog { threshold, counts, partial_counts, response_counts }
    }

    /// Returns the name of each API and its number of slow queries.
    pub fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        APIS.into_iter().zip(self.counts.iter().map(|count| count.load(Ordering::Relaxed)))
    }

    /// Returns the name of each API and its number of partial results, whether they were returned or refused.
    pub fn partial_counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        APIS.into_iter().zip(self.partial_counts.iter().map(|count| count.load(Ordering::Relaxed)))
    }

    /// Returns the number of finished queries for each API and outcome.
    pub fn response_counts(&self) -> impl Iterator<Item = (&'static str, &'static str, u64)> {
        APIS.into_iter().zip(&self.response_counts).flat_map(|(api, counts)| {
            RESULTS
                .into_iter()
                .zip(counts)
                .map(move |(result, count)| (api, result, count.load(Ordering::Relaxed)))
        })
    }

    pub(super) fn start<'a>(&'a self, request: &Request, recorder: &'a Recorder) -> Entry<'a> {
        let tenant =
            RequestContext::of(request.extensions()).view().ok().map(|view| Tenant::new(&view.to_string()));
        let uri = request.uri().clone();
        Entry { log: self, recorder, tenant, uri, started: Instant::now(), status: STATUS_CANCELLED }
    }
}

/// A running query, which is logged on drop if it was slow.
pub(super) struct Entry<'a> {
    log: &'a SlowLog,
    recorder: &'a Recorder,
    tenant: Option<Tenant>,
    uri: Uri,
    started: Instant,
    pub(super) status: u16,
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        let prefix = self.uri.path().split('/').nth(1);
        let api = APIS.iter().position(|api| Some(*api) == prefix).unwrap_or(0);
        let result = usize::from(self.status >= 400) + usize::from(self.status >= 500);
        self.log.response_counts[api][result].fetch_add(1, Ordering::Relaxed);
        let may_be_partial = self.status < 300 || self.status == StatusCode::SERVICE_UNAVAILABLE.as_u16();
        if may_be_partial && !self.recorder.lock().profile.warnings.is_empty() {
            self.log.partial_counts[api].fetch_add(1, Ordering::Relaxed);
        }
        let elapsed = self.started.elapsed();
        if self.log.threshold.is_zero() || elapsed <= self.log.threshold {
            return;
        }
        self.log.counts[api].fetch_add(1, Ordering::Relaxed);

        let Recording { profile, form: mut pairs } = std::mem::take(&mut *self.recorder.lock());
        let in_url = ParameterList::of_url(&self.uri);
        pairs.extend(in_url.pairs().map(|(name, value)| (name.to_owned(), value.to_owned())));
        let mut take = |names: &[&str]| {
            let index = pairs.iter().position(|(name, _)| names.contains(&name.as_str()))?;
            Some(truncate(&pairs.remove(index).1))
        };
        let query = take(&["query", "q", "match[]"]);
        let start = take(&["start"]);
        let end = take(&["end", "time"]);
        // oteld ignores credentials in parameters, but clients send them.
        let is_secret = |name: &str| {
            ["token", "key", "secret", "password", "auth"].iter().any(|word| name.contains(word))
        };
        pairs.retain(|(name, _)| !is_secret(&name.to_ascii_lowercase()));
        let parameters: Vec<_> = pairs.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let stages = profile.stages.iter().map(|stage| format!("{}={}", stage.name, stage.elapsed_us / 1000));
        let slowest = profile.leaves.iter().max_by_key(|call| call.elapsed_us);
        let totals = profile.totals;
        warn!(
            tenant = self.tenant.as_ref().map(|tenant| &*tenant.0),
            api = APIS[api],
            path = truncate(self.uri.path()),
            query,
            start,
            end,
            parameters = truncate(&parameters.join("&")),
            status = self.status,
            duration_ms = elapsed.as_millis() as u64,
            stages_ms = stages.collect::<Vec<_>>().join(" "),
            slowest_node = slowest.map(|call| call.node.as_str()),
            segments = totals.segments,
            segments_pruned = totals.segments_pruned,
            pages = totals.pages,
            pages_pruned = totals.pages_pruned,
            pages_read = totals.pages_read,
            memtable_batches = totals.memtable_batches,
            index_bytes = totals.index_bytes,
            bytes_scanned = totals.bytes_scanned,
            rows_scanned = totals.rows_scanned,
            rows_materialized = totals.rows_materialized,
            peak_memory_bytes = totals.peak_memory_bytes,
            "slow query"
        );
    }
}
