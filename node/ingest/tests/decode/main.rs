//! Tests the decoders through the public API of the crate.

mod attribute_cache;
mod identity;
mod loki;
mod redacted_identity;
mod series_cache;
