//! The protocol of `otelctl import` (`docs/import.md`).

/// Accepts OTLP/HTTP requests on the query port, at `/metrics`, `/logs` and `/traces` below this path.
pub const IMPORT_PATH: &str = "/api/v1/import";

/// With the value `true`, declares that a log request has all records of each stream and timestamp that it contains. Equal
/// records in other requests are then copies.
pub const COMPLETE_TIMESTAMPS_HEADER: &str = "oteld-complete-timestamps";
