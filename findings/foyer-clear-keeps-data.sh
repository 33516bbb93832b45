#!/usr/bin/env bash
# foyer 0.22.6, block engine on a directory. Expected: `HybridCache::clear` removes the cached data from the disk.
# Seen: it zeroes only the first page of each block. The entry is no longer found, but its value is still in the files,
# so a cache that held a secret must be erased separately.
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

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let device = FsDeviceBuilder::new("cache").with_capacity(64 << 20).build().unwrap();
    let builder = HybridCache::builder().with_policy(HybridCachePolicy::WriteOnInsertion).memory(100);
    let cache: HybridCache<u64, String> =
        builder.storage().with_engine_config(BlockEngineConfig::new(device)).build().await.unwrap();
    cache.insert(1, "cached-value".to_owned());
    cache.storage().wait().await;
    cache.clear().await.unwrap();
    print!("found: {}", cache.get(&1).await.unwrap().is_some());
    cache.close().await.unwrap();
}
END
seen="$(cargo run --quiet), files with the value: $(grep -rl cached-value cache | wc -l)"
echo "$seen"
[ "$seen" = "found: false, files with the value: 1" ] || { echo "the behaviour has changed" >&2; exit 1; }
