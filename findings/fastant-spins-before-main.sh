#!/usr/bin/env bash
# fastant 0.1.11, the clock of foyer's storage engine, on x86-64 Linux with an invariant TSC. Expected: a program pays
# for calibrating the clock when it first reads it.
# Seen: every run of a program that links the crate takes at least 20 ms of CPU before `main`, even if it never reads the
# clock. A constructor busy-waits in rounds of 10 ms until two of them agree. The same program without the crate takes
# about 1 ms. This shows up in the CPU of short commands and of restarts.
set -euo pipefail
grep -qw nonstop_tsc /proc/cpuinfo || { echo "needs x86-64 Linux with an invariant TSC" >&2; exit 77; }
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
cargo init --quiet --vcs none --name finding
echo 'fastant = "=0.1.11"' >>Cargo.toml
mkdir src/bin
echo 'fn main() {}' >src/bin/plain.rs
cat >src/main.rs <<'END'
fn main() {
    if std::env::args().nth(1).is_some() {
        println!("{:?}", fastant::Instant::now());
    }
}
END
cargo build --quiet --release

mean_cpu_ms() {
  local TIMEFORMAT='%U %S'
  { time for _ in {1..50}; do "target/release/$1"; done; } 2>&1 | awk '{ printf "%d", ($1 + $2) * 1000 / 50 }'
}
plain=$(mean_cpu_ms plain)
linked=$(mean_cpu_ms finding)
echo "CPU per run: $plain ms without fastant, $linked ms with it"
# The rounds are in wall-clock time, so a busy machine charges less.
[ $((linked - plain)) -ge 8 ] || { echo "the behaviour has changed" >&2; exit 1; }
