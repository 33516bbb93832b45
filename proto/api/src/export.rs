//! The protocol of `otelctl export` (`docs/guides/exporting.md`).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::data::Time;

/// Returns one page of the `metrics`, `logs` or `traces` of a tenant. It fails rather than return a partial page.
pub const EXPORT_PATH: &str = "/api/v1/export/{signal}";

/// The response header with the `cursor` of the next page. The last page has none; any page can be empty.
pub const CURSOR_HEADER: &str = "oteld-next-cursor";
/// The response header with the number of points, log records or spans in the page.
pub const ROWS_HEADER: &str = "oteld-rows";
/// The response header with the number of native histogram samples that the page lacks, because OTLP cannot represent them.
pub const OMITTED_HEADER: &str = "oteld-omitted-rows";
/// The response header with the numbers of finished and of all shards, as in `3/64`.
pub const PROGRESS_HEADER: &str = "oteld-shards";

pub const JSON_LINES_TYPE: &str = "application/x-ndjson";
pub const PROTOBUF_TYPE: &str = "application/x-protobuf";

/// Selects a page. All pages of an export need the same query and times.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ExportParameters {
    /// A series selector for metrics, a log query for logs, or a span filter for traces. The default selects everything.
    pub query: Option<String>,
    /// The first event time. The default is the oldest row.
    pub start: Option<Time>,
    /// The first event time after the range. The default is no limit.
    pub end: Option<Time>,
    /// The `Oteld-Next-Cursor` header of the previous page.
    pub cursor: Option<String>,
    #[serde(default)]
    pub encoding: Encoding,
    /// The memory for the rows of a page, in bytes: up to 64 MiB, and by default 16 MiB.
    pub page_bytes: Option<usize>,
}

/// The format of a page.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Encoding {
    /// One OTLP/JSON export request per line.
    #[default]
    Json,
    /// One OTLP export request.
    Protobuf,
}
