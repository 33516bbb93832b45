//! Integration tests of TraceQL, in one binary to save build time.

mod async_traces;
mod differential;
mod estimates;
mod reference;
mod start_seconds;
