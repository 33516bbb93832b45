//! Collects the metrics that this front's queries read, until they are committed to the metadata
//! (`docs/design/retention.md`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use oteld_cluster::command::Command;
use oteld_cluster::handle::MetaHandle;
use oteld_columnar::model::Tenant;
use oteld_query::usage::UNNAMED_READ;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info};

use crate::cluster_view::ClusterView;

/// A front commits at most once in this interval, and only if a metric was read for the first time that day.
const COMMIT_INTERVAL: Duration = Duration::from_secs(60);

/// The time between the attempts of a front that is stopping.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Limits on one key, and on the keys of one commit. Further keys are recorded as unknown reads.
const KEY_BYTES_MAX: usize = 4 << 10;
const PENDING_BYTES_MAX: usize = 512 << 10;

/// The recent reads of metrics, as [keys](oteld_query::usage::read_keys).
pub struct MetricReads {
    view: ClusterView,
    pending: Mutex<Pending>,
}

#[derive(Default)]
struct Pending {
    by_tenant: BTreeMap<String, BTreeSet<String>>,
    bytes: usize,
}

impl Pending {
    fn add(&mut self, mut tenant: &str, mut key: String) {
        if self.by_tenant.get(tenant).is_some_and(|keys| keys.contains(&key)) {
            return;
        }
        if key.len() > KEY_BYTES_MAX || self.bytes > PENDING_BYTES_MAX {
            UNNAMED_READ.clone_into(&mut key);
        }
        if self.bytes > PENDING_BYTES_MAX && !self.by_tenant.contains_key(tenant) {
            tenant = "";
        }
        let bytes = tenant.len() + key.len();
        if self.by_tenant.entry(tenant.to_owned()).or_default().insert(key) {
            self.bytes += bytes;
        }
    }
}

impl MetricReads {
    pub(crate) fn new(view: ClusterView) -> Self {
        MetricReads { view, pending: Mutex::default() }
    }

    pub(crate) fn record(&self, tenant: &str, keys: impl Iterator<Item = String>) {
        let state = self.view.state();
        keys.filter(|key| !state.was_read_today(tenant, key))
            .for_each(|key| self.pending.lock().add(tenant, key));
    }

    /// Returns the time since which reads are known, in Unix nanoseconds, and the keys that a tenant has read since. The
    /// reads of other fronts arrive within [`COMMIT_INTERVAL`].
    pub(crate) fn recent(&self, Tenant(tenant): &Tenant) -> (u64, BTreeSet<String>) {
        // A key leaves `pending` only after it has reached the view.
        let pending = self.pending.lock().by_tenant.get(&**tenant).cloned();
        let (since, mut keys) = self.view.state().recent_reads(tenant);
        keys.extend(pending.into_iter().flatten());
        (since, keys)
    }

    /// Commits the new reads periodically, until the future is dropped.
    pub(crate) async fn commit_periodically(self: Arc<Self>, meta: MetaHandle) {
        loop {
            sleep(COMMIT_INTERVAL).await;
            self.commit(&meta).await;
        }
    }

    /// Commits the new reads of a front that is stopping. Retries for at most `remaining`, and deducts the time that it took.
    pub(crate) async fn commit_last(&self, meta: &MetaHandle, remaining: &mut Duration) {
        let started = Instant::now();
        let attempts = async {
            while !self.commit(meta).await {
                sleep(RETRY_INTERVAL).await;
            }
        };
        if timeout(*remaining, attempts).await.is_err() {
            info!("cannot record the metrics that were read last: the meta group does not respond");
        }
        *remaining = remaining.saturating_sub(started.elapsed());
    }

    /// Commits the new reads. Returns false if that fails; they then stay pending.
    async fn commit(&self, meta: &MetaHandle) -> bool {
        let reads = self.pending.lock().by_tenant.clone();
        if reads.is_empty() {
            return true;
        }
        if let Err(error) = meta.propose(Command::RecordMetricReads { reads: reads.clone() }).await {
            debug!(%error, "cannot record the metrics that were read");
            return false;
        }
        if meta.read().await.is_ok() {
            self.forget(&reads);
        }
        true
    }

    fn forget(&self, committed: &BTreeMap<String, BTreeSet<String>>) {
        let mut pending = self.pending.lock();
        for (tenant, keys) in std::mem::take(&mut *pending).by_tenant {
            let is_new = |key: &String| committed.get(&tenant).is_none_or(|known| !known.contains(key));
            keys.into_iter().filter(is_new).for_each(|key| pending.add(&tenant, key));
        }
    }
}
