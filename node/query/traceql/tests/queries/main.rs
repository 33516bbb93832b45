//! Integration tests of TraceQL, in one binary to save build time.

mod async_traces;
mod differential;
mod reference;
