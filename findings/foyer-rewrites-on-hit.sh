#!/usr/bin/env bash
# foyer 0.22.6, policy WriteOnInsertion. Expected: an entry is written to disk once, when it is inserted.
# Seen: every memory hit through `get_or_fetch` writes it again. One entry of 1 MiB and 50 hits write 51 MiB, which
# evicts other entries from the disk tier. Hits through `get` write nothing.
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

async fn open() -> HybridCache<u64, Vec<u8>> {
    let device = FsDeviceBuilder::new("cache").with_capacity(256 << 20).build().unwrap();
    let builder = HybridCache::builder().with_policy(HybridCachePolicy::WriteOnInsertion).memory(100);
    builder.storage().with_engine_config(BlockEngineConfig::new(device)).build().await.unwrap()
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let cache = open().await;
    let written_mib = || cache.statistics().disk_write_bytes() >> 20;
    cache.insert(1, vec![7; 1 << 20]);
    for _ in 0..50 {
        cache.get(&1).await.unwrap().unwrap();
        cache.storage().wait().await;
    }
    print!("after get: {} MiB, ", written_mib());
    for _ in 0..50 {
        let entry = cache.get_or_fetch(&1, || async { std::io::Result::Ok(Vec::new()) }).await.unwrap();
        assert_eq!(entry.source(), Source::Memory);
        cache.storage().wait().await;
    }
    println!("after get_or_fetch: {} MiB", written_mib());
}
END
seen=$(cargo run --quiet)
echo "$seen"
[ "$seen" = "after get: 1 MiB, after get_or_fetch: 51 MiB" ] || { echo "the behaviour has changed" >&2; exit 1; }
