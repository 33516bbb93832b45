//! Fuzzes Loki push, as protobuf and as JSON.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| oteld_fuzz::ingest::loki_push(data));
