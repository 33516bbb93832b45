//! Decides what the destinations of a tenant are told about its alerts (`docs/design/alerts.md`).
//!
//! The [`Policy`] has the tenant's destinations and silences. Its [`Ledger`] records the episodes of its alerts, and which
//! [`Recipient`] has received their start and their end. The difference between the two is the next [`Message`].

mod policy;
mod ledger;
mod observe;
mod message;

pub use ledger::{Episode, EpisodeKey, Ledger, RETENTION_MS, Stage};
pub use message::{Entry, Message};
pub(crate) use observe::OPEN_PER_NAME_MAX;
pub use observe::{END_ANNOTATION, Observer, RuleOutcome};
pub use policy::{AlertSelector, Destination, Policy, Recipient, Route, Silence};

#[cfg(test)]
mod tests;
