//! Integration tests of the query engines, in one binary to save build time.

mod columns;
mod golden;
mod promql;
mod traceql;
