#!/bin/sh
# A RUSTC_WRAPPER that adds libFuzzer's coverage instrumentation to oteld's crates only, so that the fuzzer does not
# spend its time exploring dependencies. Cargo does not track this file: clean the build after changing it.
case $CARGO_PKG_NAME/$CARGO_CRATE_NAME in
  */build_script_*) ;;
  oteld-*)
    set -- "$@" --cfg fuzzing -Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
      -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
      -Cllvm-args=-sanitizer-coverage-trace-compares
    ;;
esac
exec "$@"
