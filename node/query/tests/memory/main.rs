//! Compares the peak allocation of queries with their memory budget, on data that amplifies their needs,
//! and checks that they can be cancelled at any time.
//! Run with `--nocapture` to see the measurements.

#![allow(clippy::unwrap_used, reason = "helpers of tests are tests too")]

mod harness;
mod promql;
mod regexes;
mod coverage;
mod analysis;
mod logql;
mod traceql;
mod cancellation;
