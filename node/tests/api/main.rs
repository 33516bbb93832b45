//! Tests through the library's API, in the test process: receivers, query routers and whole nodes.
//!
//! The tests share a process, so none may select a mutant or install a global tracing subscriber.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test that fails says where")]

mod nodes;
mod otlp;
mod prometheus;
mod traces;

#[allow(clippy::disallowed_methods, reason = "probes real sockets")]
#[path = "../ports/mod.rs"]
mod ports;
mod stub;
