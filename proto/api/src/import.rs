//! The protocol of `otelctl import` (`docs/import.md`).

/// Accepts OTLP/HTTP requests on the query port, at `/metrics`, `/logs` and `/traces` below this path.
pub const IMPORT_PATH: &str = "/api/v1/import";

/// Marks a log request as a range of the block of records that its idempotency key names. The value is the position
/// of the request's first record in that block. Requests may overlap, and each record is stored once.
pub const RECORD_OFFSET_HEADER: &str = "oteld-record-offset";

/// With the value `true`, declares that a log request has all records of each stream and timestamp that it contains. Equal
/// records in other requests are then copies.
pub const COMPLETE_TIMESTAMPS_HEADER: &str = "oteld-complete-timestamps";

/// Number of records in a block. The identities of stored records depend on it.
pub const BLOCK_RECORDS: u32 = 1024;
