#!/usr/bin/env bash
# sled 0.34.7, Rust 1.95, Linux. Expected: with the `no_metrics` feature, metrics take no memory.
# Seen: the histograms are still allocated and zeroed. At opt-level 3 their pages stay untouched; at opt-level "s",
# an empty database has 21 MiB more resident memory.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
cargo init --quiet --vcs none --name finding
echo 'sled = { version = "=0.34.7", features = ["no_metrics"] }' >>Cargo.toml
cat >src/main.rs <<'END'
fn main() {
    let _db = sled::Config::new().temporary(true).open().unwrap();
    print!("{}", std::fs::read_to_string("/proc/self/status").unwrap());
}
END
resident_mib() {
  cargo run --quiet --release --config profile.release.codegen-units=1 --config "profile.release.package.sled.opt-level=$1" |
    awk '/^RssAnon/ { print int($2 / 1024) }'
}
speed=$(resident_mib 3)
size=$(resident_mib '"s"')
echo "opt-level 3: $speed MiB, opt-level s: $size MiB"
[ $((size - speed)) -ge 12 ] || { echo "the behaviour has changed" >&2; exit 1; }
