//! Fuzzes rollup blocks.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| oteld_fuzz::query::rollup_block(data));
