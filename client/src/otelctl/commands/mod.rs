//! The commands, each with its arguments, its requests and its output.

pub(crate) mod analysis;
pub(crate) mod backup;
pub(crate) mod cardinality;
pub(crate) mod cert;
pub(crate) mod cluster;
pub(crate) mod delete;
pub(crate) mod diagnose;
pub(crate) mod doctor;
pub(crate) mod export;
pub(crate) mod import;
pub(crate) mod logs;
pub(crate) mod migrate;
pub(crate) mod node;
pub(crate) mod query;
pub(crate) mod retention;
pub(crate) mod rollups;
pub(crate) mod rules;
pub(crate) mod sampling;
pub(crate) mod services;
pub(crate) mod shards;
pub(crate) mod storage;
pub(crate) mod tenant;
pub(crate) mod token;
pub(crate) mod trace;
pub(crate) mod usage;
