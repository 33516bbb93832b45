#!/usr/bin/env bash
# foyer 0.22.6. Expected: closing and dropping a hybrid cache closes its files.
# Seen: they stay open. Each reopening of a 256 MiB cache in one process adds 16 file descriptors. Linux only.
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
    let descriptors = || std::fs::read_dir("/proc/self/fd").unwrap().count();
    let (before, mut leaked) = (descriptors(), Vec::new());
    for _ in 0..3 {
        open().await.close().await.unwrap();
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        leaked.push(descriptors() - before);
    }
    println!("leaked descriptors: {leaked:?}");
}
END
seen=$(cargo run --quiet)
echo "$seen"
[ "$seen" = "leaked descriptors: [16, 32, 48]" ] || { echo "the behaviour has changed" >&2; exit 1; }
