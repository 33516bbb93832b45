//! Sends notifications to the destinations of tenants (`docs/design/alerts.md`).
//!
//! One front owns each tenant. It updates the tenant's ledger from the states of the rules (`dispatch`), adds clues and links to
//! the messages that are due (`compose`), formats them (`render`) and sends them (`transport`). Every front copies all ledgers,
//! and saves them (`ledgers`).

mod ledgers;
mod dispatch;
mod compose;
mod render;
mod transport;

pub(super) use self::compose::ClueCache;
pub(super) use self::ledgers::{LedgerTable, TenantLedger};
pub(crate) use self::transport::{Transport, kind_of, target_of};
