//! The uid of a log record, as `otelctl import` writes it and a front reads it.

/// The attribute by which a sender declares that equal records are copies (OpenTelemetry semantic conventions).
pub const UID_ATTRIBUTE: &str = "log.record.uid";

/// Starts a uid that `otelctl import` has made up. A front uses such a uid, but does not store it.
pub const IMPORT_UID_PREFIX: &str = "otelctl-import:";
