//! End-to-end PromQL tests, from query text to result, with rows on two leaves.

mod aggregations;
mod cardinality;
mod differential;
mod functions;
mod labels;
mod native;
mod opentelemetry;
mod operators;
mod runner;
mod scripts;
mod selectors;
mod senders;
mod steps;
mod streaming;
mod world;
mod writers;
