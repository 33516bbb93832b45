#!/usr/bin/env bash
# promql-parser 0.11.1. Expected: `[1s5000000000ms]` is a range of 5,000,001 s (58 days).
# Seen: a duration component above 2^32 - 1 is skipped without an error, so the range is 1 s.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
cargo init --quiet --vcs none --name finding
cat >>Cargo.toml <<'END'
promql-parser = "=0.11.1"
END
cat >src/main.rs <<'END'
use promql_parser::parser::{Expr, parse};

fn main() {
    let ranges = ["up[1s4000000000ms]", "up[1s5000000000ms]"].map(|query| match parse(query).unwrap() {
        Expr::MatrixSelector(selector) => selector.range,
        other => panic!("unexpected expression: {other}"),
    });
    println!("{ranges:?}");
}
END
seen=$(cargo run --quiet)
echo "$seen"
[ "$seen" = "[4000001s, 1s]" ] || { echo "the behaviour has changed" >&2; exit 1; }
