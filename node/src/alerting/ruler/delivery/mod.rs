//! Sends notifications to the destinations of tenants (`docs/design/alerts.md`).
//!
//! One front owns each tenant. It updates the tenant's ledger from the states of the rules (`scan`), adds `clues` and links to
//! the messages that are due (`dispatch`, `compose`), formats them (`render`, `chat`, `pagerduty`, `body_template`) and sends them
//! (`transport`, `mail`, `simulated`). Every front copies all ledgers, and saves them (`ledgers`).

mod ledgers;
mod scan;
mod dispatch;
mod clues;
mod compose;
mod names;
mod render;
mod chat;
mod pagerduty;
mod body_template;
mod transport;
mod mail;
mod simulated;

pub(super) use self::clues::{ClueCache, ClueSearch, Topic, latest_topics};
pub(super) use self::ledgers::{LedgerTable, TenantLedger};
pub(super) use self::names::ascii_names;
pub(super) use self::render::annotations_with;
pub(super) use self::transport::retry_after;
pub(crate) use self::transport::{Transport, kind_of, target_of};
