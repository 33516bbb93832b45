//! Fuzzes Prometheus remote write.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| oteld_fuzz::ingest::remote_write(data));
