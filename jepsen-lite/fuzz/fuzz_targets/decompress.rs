//! Fuzzes the decompression of request bodies.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| oteld_fuzz::ingest::decompress(data));
