//! Tests the checkers, the report, the metadata workload, the determinism of the simulation and reads with a
//! slow node.

mod checkers;
mod report;
mod metadata;
mod determinism;
mod slow_node;
