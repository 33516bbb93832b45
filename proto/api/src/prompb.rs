//! The messages of Prometheus remote read and of remote write 1.0
//! (<https://prometheus.io/docs/prometheus/latest/querying/remote_read_api/>).

use bytes::Bytes;
use prost::Message;

/// The values of `ResponseType`. `SAMPLES` is the default.
pub const SAMPLES: i32 = 0;
pub const STREAMED_CHUNKS: i32 = 1;

#[derive(Message)]
pub struct ReadRequest {
    #[prost(message, repeated, tag = "1")]
    pub queries: Vec<Query>,
    /// In order of preference.
    #[prost(int32, repeated, tag = "2")]
    pub accepted_response_types: Vec<i32>,
}

/// Both times are inclusive. The hints are omitted.
#[derive(Message)]
pub struct Query {
    #[prost(int64, tag = "1")]
    pub start_ms: i64,
    #[prost(int64, tag = "2")]
    pub end_ms: i64,
    #[prost(message, repeated, tag = "3")]
    pub matchers: Vec<LabelMatcher>,
}

#[derive(Message)]
pub struct LabelMatcher {
    #[prost(int32, tag = "1")]
    pub operator: i32,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(string, tag = "3")]
    pub value: String,
}

/// A `ReadResponse`, a `QueryResult`, a `ChunkedReadResponse` or a `WriteRequest`. Each has a list as its first field,
/// whose items are decoded one at a time to save memory.
#[derive(Message)]
pub struct List {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub items: Vec<Bytes>,
}

/// The message of one frame of a streamed response.
#[derive(Message)]
pub struct ChunkedReadResponse {
    #[prost(message, repeated, tag = "1")]
    pub series: Vec<ChunkedSeries>,
    /// The position of the query in the request.
    #[prost(int64, tag = "2")]
    pub query_index: i64,
}

#[derive(Message)]
pub struct ChunkedSeries {
    #[prost(message, repeated, tag = "1")]
    pub labels: Vec<Label>,
    #[prost(message, repeated, tag = "2")]
    pub chunks: Vec<Chunk>,
}

/// The times are those of the first and the last sample.
#[derive(Message)]
pub struct Chunk {
    #[prost(int64, tag = "1")]
    pub first_ms: i64,
    #[prost(int64, tag = "2")]
    pub last_ms: i64,
    #[prost(int32, tag = "3")]
    pub encoding: i32,
    #[prost(bytes = "bytes", tag = "4")]
    pub data: Bytes,
}

#[derive(Message)]
pub struct TimeSeries {
    #[prost(message, repeated, tag = "1")]
    pub labels: Vec<Label>,
    #[prost(message, repeated, tag = "2")]
    pub samples: Vec<Sample>,
    #[prost(message, repeated, tag = "4")]
    pub histograms: Vec<Histogram>,
}

/// Not strings, so that oteld rejects only the series whose labels are not UTF-8.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Message)]
pub struct Label {
    #[prost(bytes = "bytes", tag = "1")]
    pub name: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
}

#[derive(Message)]
pub struct Sample {
    /// The bits of a double; `None` means zero. Optional, so that a zero can be written.
    #[prost(fixed64, optional, tag = "1")]
    pub value_bits: Option<u64>,
    #[prost(int64, tag = "2")]
    pub time_ms: i64,
}

/// Has either the integer fields, whose buckets are differences from the previous bucket, or the float fields.
#[derive(Clone, Message)]
pub struct Histogram {
    #[prost(uint64, optional, tag = "1")]
    pub integer_count: Option<u64>,
    #[prost(double, optional, tag = "2")]
    pub count: Option<f64>,
    /// The bits of a double. prost would omit a negative zero.
    #[prost(fixed64, tag = "3")]
    pub sum_bits: u64,
    #[prost(sint32, tag = "4")]
    pub schema: i32,
    #[prost(double, tag = "5")]
    pub zero_threshold: f64,
    #[prost(uint64, optional, tag = "6")]
    pub integer_zero_count: Option<u64>,
    #[prost(double, optional, tag = "7")]
    pub zero_count: Option<f64>,
    #[prost(message, repeated, tag = "8")]
    pub negative_spans: Vec<BucketSpan>,
    #[prost(sint64, repeated, tag = "9")]
    pub negative_deltas: Vec<i64>,
    #[prost(double, repeated, tag = "10")]
    pub negative_counts: Vec<f64>,
    #[prost(message, repeated, tag = "11")]
    pub positive_spans: Vec<BucketSpan>,
    #[prost(sint64, repeated, tag = "12")]
    pub positive_deltas: Vec<i64>,
    #[prost(double, repeated, tag = "13")]
    pub positive_counts: Vec<f64>,
    #[prost(int32, tag = "14")]
    pub reset_hint: i32,
    #[prost(int64, tag = "15")]
    pub time_ms: i64,
    #[prost(double, repeated, tag = "16")]
    pub custom_bounds: Vec<f64>,
}

/// The value of `Histogram::reset_hint` for a histogram that is not a counter.
pub const GAUGE_HINT: i32 = 3;

/// A run of buckets. Its offset is relative to the end of the previous run.
#[derive(Clone, PartialEq, Message)]
pub struct BucketSpan {
    #[prost(sint32, tag = "1")]
    pub offset: i32,
    #[prost(uint32, tag = "2")]
    pub length: u32,
}
