//! Analyses that no query language expresses: log patterns, error groups, similar traces, incident diagnosis, service
//! statistics and the faults of senders.
//!
//! Each analysis is a leaf request. Storage nodes reduce their rows to a reply whose size does not depend on the row count,
//! and merging replies gives the same result in any order. `docs/analysis.md` describes the methods.

pub mod mask;
mod drain;
pub mod patterns;
mod stack_trace;
pub mod failure;
pub mod admission;
mod peers;
pub mod trace;
pub mod timeline;
pub mod errors;
pub mod breakdown;
mod vector;
mod vector_index;
mod whole_traces;
pub mod similar;
pub mod operations;
pub mod diagnosis;
pub mod baseline;
pub mod traits;
pub mod statistics;
pub mod doctor;

#[cfg(test)]
mod tests;

pub use trace::{Operation, TraceOverview};
pub use vector::TraceVector;
pub use vector_index::VectorCache;
