//! Fuzzes OTLP JSON of all signals.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| oteld_fuzz::ingest::json(data));
