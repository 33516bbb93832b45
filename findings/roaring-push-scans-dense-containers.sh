#!/usr/bin/env bash
# roaring 0.12.0, building a posting list from a million ascending ids.
#
# Expected: `try_push`, which only appends, is at least as fast as `insert`.
# Seen: that holds for a sparse list. If every second id is present, `try_push` takes several times as long,
# because each call searches an 8 KiB container backwards for its maximum. Output, as the ratio of the times:
#
#   one id in 2: try_push / insert = 8.1
#   one id in 100: try_push / insert = 0.2
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
cargo init -q --name finding --vcs none
cargo add -q roaring@=0.12.0
cat >src/main.rs <<'RUST'
use std::{hint::black_box, time::Instant};

use roaring::RoaringBitmap;

fn seconds(stride: u32, add: fn(&mut RoaringBitmap, u32)) -> f64 {
    let run = |_| {
        let (start, mut list) = (Instant::now(), RoaringBitmap::new());
        (0..1_000_000).for_each(|id| add(&mut list, id * stride));
        black_box(list);
        start.elapsed()
    };
    (0..9).map(run).min().unwrap().as_secs_f64()
}

fn main() {
    for stride in [2, 100] {
        let ratio = seconds(stride, |list, id| list.try_push(id).unwrap()) / seconds(stride, |list, id| _ = list.insert(id));
        println!("one id in {stride}: try_push / insert = {ratio:.1}");
        assert!(if stride == 2 { ratio > 3.0 } else { ratio < 1.0 });
    }
}
RUST
cargo run -q --release
