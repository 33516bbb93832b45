//! The admin API used by `otelctl`. The client crate defines its request and response types.

pub mod http;
mod gather;
pub(crate) mod access;
mod objects;
mod membership;
pub mod outliers;
mod widths;
mod explosions;
mod zones;
pub(crate) mod forecast;
mod orphans;
pub(crate) mod time;
pub mod recovery;
mod expiry;
pub(crate) mod notices;
mod settings;
mod rollups;
pub mod sampling;
pub mod backlogs;
pub mod backup;
pub mod backup_settings;
pub mod compare;
pub mod topology;
pub mod verdict;
