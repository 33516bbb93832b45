//! The paths, parameters and responses of oteld's own HTTP API, its OpenAPI document, and the messages and chunks of
//! Prometheus remote read.

pub mod admin;
pub mod analysis;
pub mod chunks;
pub mod data;
pub mod doctor;
pub mod export;
pub mod import;
pub mod notifications;
pub mod openapi;
pub mod profile;
pub mod prompb;
pub mod rollups;
pub mod rules;
pub mod saved;
pub mod search;
pub mod services;
pub mod sign_in;
pub mod slos;
pub mod span_tree;
pub mod usage;

/// The DNS name that `otelctl cert` puts into node certificates, and the default of `tls.node_name`.
pub const NODE_CERTIFICATE_NAME: &str = "node.oteld.internal";
