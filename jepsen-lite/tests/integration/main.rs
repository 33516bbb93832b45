//! Tests the checkers, the report, the metadata workload and the determinism of the simulation.

mod checkers;
mod report;
mod metadata;
mod determinism;
