//! Fuzzes the manifest format.
#![no_main]

use oteld_fuzz::store::MANIFEST;

libfuzzer_sys::fuzz_target!(|data: &[u8]| oteld_fuzz::store::recover(MANIFEST, data));
