#!/usr/bin/env bash
# foyer 0.22.6, block engine on a directory. Expected: the files receive only the entries that are inserted.
# Seen: an entry is padded to 4 KiB with whatever its reused write buffer held before. After `clear`, and after the files
# were overwritten with zeros, inserting small entries writes parts of a removed entry to the disk again.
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
    cache.insert(1, "removed-value ".repeat(100));
    cache.storage().wait().await;
    cache.clear().await.unwrap();
    for file in std::fs::read_dir("cache").unwrap().flatten() {
        std::fs::write(file.path(), vec![0; file.metadata().unwrap().len() as usize]).unwrap();
    }
    for key in 2..10 {
        cache.insert(key, "new".to_owned());
        cache.storage().wait().await;
    }
    cache.close().await.unwrap();
}
END
cargo run --quiet
seen="files with the removed value: $(grep -rl removed-value cache | wc -l)"
echo "$seen"
[ "$seen" = "files with the removed value: 1" ] || { echo "the behaviour has changed" >&2; exit 1; }
