//! Integration tests of TraceQL, in one binary to save build time.

mod differential;
mod reference;
