//! Tests of whole nodes that need access to their clocks and stores.
//!
//! They cannot share a process with the `cluster` tests. A child process holds its parent's file locks and sockets
//! until it executes its program, so a node that restarts at that moment would find them in use.

#![allow(clippy::disallowed_methods, reason = "tests use real sockets and directories")]

mod deletion;
mod repair;
mod retention;
mod senders;

mod cluster;
