//! Tests the decoders through the public API of the crate.

mod loki;
mod series_cache;
