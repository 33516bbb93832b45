//! Fuzzes Prometheus remote write 1.0 and 2.0.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| oteld_fuzz::ingest::remote_write(data));
