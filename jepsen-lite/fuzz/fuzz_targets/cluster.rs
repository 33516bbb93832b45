//! Fuzzes the cluster metadata and its commands.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| oteld_fuzz::cluster::metadata(data));
