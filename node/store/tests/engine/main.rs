//! Tests of the store's public API on a simulated disk that crashes, fills up and fails.

#![allow(clippy::unwrap_used, reason = "a test may")]

mod dataset;
mod gate;
mod reads;
mod recorder;
mod uploads;
mod world;

mod appends;
mod backfills;
mod backlogs;
mod claims;
mod clustered_traces;
mod cold_reads;
mod column_batches;
mod corruption;
mod deduplication;
mod deletion;
mod digests;
mod golden;
mod histories;
mod installs;
mod large_values;
mod leave;
mod limits;
mod linked_columns;
mod merge_memory;
mod other_builds;
mod overlaps;
mod page_copies;
mod points;
mod pruning;
mod races;
mod scans;
mod series_index;
mod size_classes;
mod snapshots;
mod tasks;
mod shared_objects;
mod tiering;
mod trace_assembly;
mod object_faults;
mod purging;
mod backup_exports;
