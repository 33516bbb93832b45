//! Fuzzes the batch format.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| oteld_fuzz::store::batch(data));
