//! Trace queries for the Jaeger and Tempo APIs: TraceQL, lookup by id, and tag names and values.
//!
//! All spans of a trace are in one shard, so filters over a whole trace run on one storage node. The
//! exception is a trace that was in progress when the shard count changed: it is split over two shards, and
//! the front evaluates it.

pub mod ast;
mod lexer;
pub mod parser;

mod batch_filter;
mod candidates;
mod cell_histograms;
mod columns;
mod confidence;
mod display;
mod fields;
mod filter;
mod frequent_values;
mod group_key;
mod item;
mod pipeline;
mod predicate;
mod projection;
mod replicates;
pub mod stream_fields;
mod series_builder;
mod series_operators;
mod shard_sample;
mod slices;
mod span_scan;
mod summary;
pub mod trace;
mod trace_range;
mod distant_spans;
pub mod tree;
mod whole_traces;

pub mod by_id;
pub mod compare;
pub mod crossing;
pub mod selection;
mod execution;
pub mod metrics;
pub mod names;
pub mod search;
pub mod scattered;
pub mod series;

#[cfg(test)]
mod tests;

pub use by_id::{TracesReply, TracesRequest};
pub use compare::{CompareReply, CompareRequest};
pub use confidence::Bounds;
pub use distant_spans::{LOOKUP_TRACES_MAX, TRACE_BYTES, continued_traces};
pub use execution::{MetricsExecution, MetricsResult, MetricsRound};
pub use metrics::{MetricsReply, MetricsRequest};
pub use names::{Name, NamesOf, NamesReply, NamesRequest, ValueKind};
pub use parser::{parse, parse_metrics, parse_unfinished};
pub use search::{SearchReply, SearchRequest, SpanSummary, TraceSummary};
pub use series_builder::OperandSeries;
pub use shard_sample::{NextSample, ShardSample};
pub use span_scan::collect_traces;
