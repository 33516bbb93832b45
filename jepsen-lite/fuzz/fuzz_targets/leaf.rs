//! Fuzzes leaf requests and replies.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| oteld_fuzz::query::leaf_message(data));
