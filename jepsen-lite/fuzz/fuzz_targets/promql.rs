//! Fuzzes PromQL queries.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &str| oteld_fuzz::query::promql(data));
