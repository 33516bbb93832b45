#!/usr/bin/env bash
# quick_cache 0.8.0 and 1.0.0, `unsync::Cache` with its default hasher. Expected: equal sequences of calls on two caches
# have equal hits, because the cache uses no clock and no threads.
# Seen: that holds in 0.8, but not in 1.0.0, whose evictions depend on the hasher's random seed. A deterministic
# simulation that uses the cache stops being repeatable after the update. A hasher with a fixed seed restores it.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
cargo init --quiet --vcs none --name finding
cat >>Cargo.toml <<'END'
old = { package = "quick_cache", version = "=0.8.0", default-features = false }
new = { package = "quick_cache", version = "=1.0.0", default-features = false }
END
cat >src/main.rs <<'END'
use std::collections::BTreeSet;
use std::hash::{BuildHasherDefault, DefaultHasher};

/// Runs the same accesses on 20 new caches, and tells whether all have the same hits.
macro_rules! verdict {
    ($new_cache:expr) => {{
        let mut outcomes = BTreeSet::new();
        for _ in 0..20 {
            let mut cache = $new_cache;
            let mut state = 1_u64;
            let mut hits = Vec::new();
            for _ in 0..20_000 {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                let key = (state >> 33) % 500;
                let is_hit = cache.get(&key).is_some();
                if !is_hit {
                    cache.insert(key, ());
                }
                hits.push(is_hit);
            }
            outcomes.insert(hits);
        }
        if outcomes.len() == 1 { "repeatable" } else { "varies" }
    }};
}

fn main() {
    let fixed = BuildHasherDefault::<DefaultHasher>::new;
    println!(
        "0.8: {}; 1.0.0: {}; 1.0.0 with a fixed seed: {}",
        verdict!(old::unsync::Cache::new(100)),
        verdict!(new::unsync::Cache::new(100)),
        verdict!(new::unsync::Cache::with(100, new::UnitWeighter, fixed(), new::unsync::DefaultLifecycle::default())),
    );
}
END
seen=$(cargo run --quiet)
echo "$seen"
[ "$seen" = "0.8: repeatable; 1.0.0: varies; 1.0.0 with a fixed seed: repeatable" ] || { echo "the behaviour has changed" >&2; exit 1; }
