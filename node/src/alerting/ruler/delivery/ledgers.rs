//! A front's copy of the ledgers of all tenants, and the file with which it survives a restart of all fronts.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use oteld_cluster::checked_file;
use oteld_rules::notification::Ledger;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use tracing::warn;

use crate::alerting::ruler::{Catalog, Ruler};

/// How long the ledger of a tenant without destinations is retained. It can arrive before the metadata that has them.
const ORPHAN_RETENTION_MS: i64 = 60_000;
const SAVE_RETRY_DELAY: Duration = Duration::from_secs(10);

/// A ledger, as fronts send and save it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(in crate::alerting::ruler) struct TenantLedger {
    pub tenant: String,
    pub ledger: Ledger,
    /// The table's count of changes when the ledger was stored.
    #[serde(skip)]
    pub sequence: u64,
    #[serde(skip)]
    stored_at_ms: i64,
}

#[derive(Default)]
pub(in crate::alerting::ruler) struct LedgerTable {
    pub sequence: u64,
    /// The `erasure_id` of the latest catalog whose erasures all ledgers reflect.
    erasure_id: u64,
    ledgers: BTreeMap<String, Arc<TenantLedger>>,
}

impl LedgerTable {
    pub(in crate::alerting::ruler) fn get(&self, tenant: &str) -> Arc<TenantLedger> {
        self.ledgers.get(tenant).cloned().unwrap_or_default()
    }

    /// Applies `change` to a tenant's ledger. Returns whether it had an effect.
    fn change(&mut self, tenant: &str, now_ms: i64, change: impl FnOnce(&mut Ledger)) -> bool {
        let known = self.get(tenant);
        let mut ledger = known.ledger.clone();
        change(&mut ledger);
        // A duplicate must not count as a change, or two fronts would echo it forever.
        if ledger == known.ledger {
            return false;
        }
        self.sequence += 1;
        let changed =
            TenantLedger { tenant: tenant.to_owned(), ledger, sequence: self.sequence, stored_at_ms: now_ms };
        self.ledgers.insert(tenant.to_owned(), Arc::new(changed));
        true
    }

    /// Returns the ledgers that were stored after `sequence`, oldest first.
    pub(in crate::alerting::ruler) fn changes_after(&self, sequence: u64) -> Vec<Arc<TenantLedger>> {
        let mut changes = Vec::from_iter(self.ledgers.values().filter(|of| of.sequence > sequence).cloned());
        changes.sort_by_key(|ledger| ledger.sequence);
        changes
    }

    /// Discards the ledgers of the tenants that no longer have destinations.
    pub(super) fn retain(&mut self, has_destinations: impl Fn(&str) -> bool, now_ms: i64) -> bool {
        let count = self.ledgers.len();
        self.ledgers
            .retain(|tenant, of| has_destinations(tenant) || now_ms - of.stored_at_ms < ORPHAN_RETENTION_MS);
        let is_changed = self.ledgers.len() < count;
        self.sequence += u64::from(is_changed);
        is_changed
    }
}

impl Ruler {
    pub(super) fn change_ledger(&self, tenant: &str, change: impl FnOnce(&mut Ledger)) {
        self.ledgers.send_if_modified(|table| {
            table.change(tenant, self.now_ms(), |ledger| {
                change(ledger);
                if let Some(erasures) = self.catalog().erasures.get(tenant) {
                    ledger.erase(erasures);
                }
            })
        });
    }

    /// Applies the erasures of the current catalog to all ledgers, and has their file written again.
    pub(in crate::alerting::ruler) fn erase_ledgers(&self, catalog: &Catalog) {
        for tenant in catalog.erasures.keys() {
            self.change_ledger(tenant, |_| {});
        }
        self.ledgers.send_modify(|table| {
            table.erasure_id = catalog.erasure_id;
            table.sequence += 1;
        });
    }

    /// Returns the greatest id of a tombstone whose text is neither in the alerts nor in the file of the ledgers.
    pub(crate) fn erased_id(&self) -> u64 {
        self.saved_erasure_id.load(Relaxed)
    }

    pub(in crate::alerting::ruler) fn merge_ledger(&self, other: &TenantLedger) {
        self.change_ledger(&other.tenant, |ledger| ledger.merge(&other.ledger, self.now_ms()));
    }

    pub(super) async fn load_ledgers(self: &Arc<Self>) {
        let ruler = self.clone();
        let load = move || {
            let Some(bytes) = checked_file::read(&*ruler.env.disk, &ruler.ledger_path)? else {
                return Ok(());
            };
            let ledgers: Vec<TenantLedger> = rmp_serde::from_slice(&bytes).map_err(io::Error::other)?;
            ledgers.iter().for_each(|ledger| ruler.merge_ledger(ledger));
            Ok::<_, io::Error>(())
        };
        if let Err(error) = self.env.tasks.blocking(load).await {
            warn!(%error, "cannot read the record of notifications; firing alerts may be announced again");
        }
    }

    /// Saves the ledgers whenever they change.
    pub(super) async fn save_ledgers(self: &Arc<Self>) {
        let mut changes = self.ledgers.subscribe();
        loop {
            let saved = *self.saved_ledgers.borrow();
            let Ok((sequence, erasure_id)) = changes
                .wait_for(|table| table.sequence > saved)
                .await
                .map(|table| (table.sequence, table.erasure_id))
            else {
                return;
            };
            let ruler = self.clone();
            let save = move || {
                let ledgers = ruler.ledgers.borrow().changes_after(0);
                let bytes = rmp_serde::to_vec_named(&ledgers).expect("a ledger is plain data");
                checked_file::write(&*ruler.env.disk, &ruler.ledger_path, &bytes)
            };
            match self.env.tasks.blocking(save).await {
                Ok(()) => {
                    self.saved_ledgers.send_replace(sequence);
                    self.saved_erasure_id.store(erasure_id, Relaxed);
                }
                Err(error) => {
                    warn!(%error, "cannot save the record of notifications; retrying");
                    sleep(SAVE_RETRY_DELAY).await;
                }
            }
        }
    }
}
