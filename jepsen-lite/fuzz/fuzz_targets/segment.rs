//! Fuzzes the segment format, with its pages, columns and indexes.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| oteld_fuzz::store::segment(data));
