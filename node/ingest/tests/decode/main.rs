//! Tests the decoders through the public API of the crate.

mod attribute_cache;
mod loki;
mod series_cache;
