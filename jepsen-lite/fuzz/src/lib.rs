//! The harnesses of the fuzz targets. Errors are the expected result of invalid input, so the harnesses ignore them.

pub mod dataset;
pub mod ingest;
pub mod query;
pub mod store;
pub mod cluster;
pub mod backup;
