//! Fuzzes OTLP protobuf logs.
#![no_main]

use oteld_columnar::model::Signal;

libfuzzer_sys::fuzz_target!(|data: &[u8]| oteld_fuzz::ingest::protobuf(Signal::Logs, data));
