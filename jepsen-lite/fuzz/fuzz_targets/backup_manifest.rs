//! Fuzzes backup manifests.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| oteld_fuzz::backup::manifest(data));
