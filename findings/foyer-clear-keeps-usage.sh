#!/usr/bin/env bash
# foyer 0.22.6, memory cache. Expected: after `clear`, the usage is 0 and the whole capacity is available again.
# Seen: the usage still counts the removed entries. A cache that was full keeps only its newest entry from then on, and
# each further `clear` raises the usage above the capacity.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
cargo init --quiet --vcs none --name finding
echo 'foyer = "=0.22.6"' >>Cargo.toml
cat >src/main.rs <<'END'
fn main() {
    let cache: foyer::Cache<u64, u64> = foyer::CacheBuilder::new(100).with_shards(1).build();
    for _ in 0..3 {
        (0..100).for_each(|key| drop(cache.insert(key, key)));
        let kept = (0..100).filter(|key| cache.contains(key)).count();
        cache.clear();
        print!("kept {kept}, usage after clear {}; ", cache.usage());
    }
}
END
seen=$(cargo run --quiet)
echo "$seen"
expected="kept 100, usage after clear 100; kept 1, usage after clear 101; kept 1, usage after clear 102; "
[ "$seen" = "$expected" ] || { echo "the behaviour has changed" >&2; exit 1; }
