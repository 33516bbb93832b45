//! The workload: self-verifying items, the requests that write and query them, and response parsing.

pub mod item;
pub mod request;
pub mod query;
pub mod answer;
