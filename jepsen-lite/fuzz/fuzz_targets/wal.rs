//! Fuzzes WAL replay.
#![no_main]

use oteld_fuzz::store::WAL;

libfuzzer_sys::fuzz_target!(|data: &[u8]| oteld_fuzz::store::recover(WAL, data));
