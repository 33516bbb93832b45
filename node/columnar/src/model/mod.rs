//! The store's representation of the OpenTelemetry data model, independent of the OTLP wire format.
//!
//! Names and semantics follow opentelemetry-proto 1.x. Times are nanoseconds since the Unix epoch.

pub mod applied;
pub mod identity;
pub mod log;
pub mod metric;
mod native_histogram;
mod recent_strings;
pub mod remote_write;
pub mod resource;
pub mod rows;
pub mod sample;
pub mod span;
pub mod split;
mod text;
pub mod value;
pub mod weight;

pub use applied::AppliedBodies;
pub use identity::{RequestId, SeriesId, StreamId, Tenant};
pub use log::{LogLine, LogRecord, RecordClassifier};
pub use metric::{
    Exemplar, ExponentialBuckets, ExponentialHistogram, Histogram, Metric, MetricKind, Point, PointValue,
    Quantile, Series, Summary, Temporality,
};
pub use native_histogram::{ResetHint, SparseBuckets, SparseHistogram};
pub use recent_strings::RecentStrings;
pub use resource::{Resource, SERVICE_NAME, Scope, Stream, TENANT_LABEL, service_name};
pub use rows::{LogRow, MetricRow, Rows, SpanRow};
pub use span::{Span, SpanEvent, SpanLink};
pub use split::{Split, Splits};
pub use text::value_text;
pub use value::{AnyValue, Attributes, leads_to, path_prefixes};

pub use oteld_types::rollup::Resolution;
pub use oteld_types::{Shard, Signal, Window, conventions, internal_tenant, tombstone};
