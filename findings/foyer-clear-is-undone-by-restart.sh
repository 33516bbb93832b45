#!/usr/bin/env bash
# foyer 0.22.6, block engine on a directory. Expected: an entry that `HybridCache::clear` removed stays removed.
# Seen: if anything is inserted after the clear, the next process finds the cleared entry again. The writer keeps the
# index page of its current block in memory, and writes it back with the old entries. Without the insert, the entry
# stays removed.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
cargo init --quiet --vcs none --name finding
cat >>Cargo.toml <<'END'
foyer = "=0.22.6"
tokio = { version = "1", features = ["macros", "rt", "time"] }
END
cat >src/main.rs <<'END'
use foyer::*;

async fn open(dir: &str) -> HybridCache<u64, String> {
    let device = FsDeviceBuilder::new(dir).with_capacity(64 << 20).build().unwrap();
    let builder = HybridCache::builder().with_policy(HybridCachePolicy::WriteOnInsertion).memory(100);
    builder.storage().with_engine_config(BlockEngineConfig::new(device)).build().await.unwrap()
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    for (dir, inserts_again) in [("idle", false), ("used", true)] {
        let cache = open(dir).await;
        cache.insert(1, "cleared".to_owned());
        cache.storage().wait().await;
        cache.clear().await.unwrap();
        if inserts_again {
            cache.insert(2, "later".to_owned());
            cache.storage().wait().await;
        }
        let before = cache.get(&1).await.unwrap().is_some();
        cache.close().await.unwrap();
        let after = open(dir).await.get(&1).await.unwrap().is_some();
        print!("{dir}: found {before}, after reopening {after}; ");
    }
}
END
seen=$(cargo run --quiet)
echo "$seen"
[ "$seen" = "idle: found false, after reopening false; used: found false, after reopening true; " ] ||
  { echo "the behaviour has changed" >&2; exit 1; }
