//! Fuzzes LogQL queries and their templates.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &str| oteld_fuzz::query::logql(data));
