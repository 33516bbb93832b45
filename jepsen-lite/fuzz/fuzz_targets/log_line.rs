//! Fuzzes the parsers of log lines.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &str| oteld_fuzz::query::log_line(data));
