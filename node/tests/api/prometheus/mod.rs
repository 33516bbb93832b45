//! Tests the Prometheus HTTP API router against in-memory rows.

mod catalog;
mod query;

mod fixture;
