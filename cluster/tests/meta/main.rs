//! Tests of the stored metadata format, and the model check of shard moves.

mod golden;
mod search;
