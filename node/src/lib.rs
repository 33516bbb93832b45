//! The oteld node: fronts, storage nodes and meta members in one binary.

// These macros panic on a closed pipe; see the module `output`.
#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

pub mod config;
pub mod faults;
pub mod output;
pub mod signals;
pub mod tls;
pub mod telemetry;
pub mod tenancy;
pub mod lease;
pub mod cluster_view;
pub mod readiness;
pub mod peers;
mod parameters;
mod rejection;
pub mod auth;
pub mod quota;

pub mod storage;
pub mod metadata_sync;
pub mod write;
pub mod read;
mod jobs;
pub mod derived;
pub mod moves;
pub mod gatherer;
pub mod admin;
mod deletion;
mod usage;
mod doctor;
mod edit;
pub mod alerting;
mod mcp;
mod console;

pub mod server;
mod demo;
pub mod dev;
mod inspect;
pub mod cli;
