#!/usr/bin/env bash
# object_store documents that a range which ends after the object returns the remainder. LocalFileSystem does that in
# `get_range`, but fails in `get_ranges` with the same range. The error reports equal expected and actual sizes.
# InMemory returns the remainder from both methods, so a test that uses it does not show the difference.
#
# object_store 0.14.2 with the feature `fs`, on Linux.
#
# Output seen, for bytes 6..20 of an object of 10 bytes:
#   memory get_range: b"6789"
#   memory get_ranges: [b"6789"]
#   local get_range: b"6789"
#   local get_ranges: Generic LocalFileSystem error: Out of range of file DIR/digits, expected: 4, actual: 4
set -euo pipefail
expected=$(sed -n 's/^#   //p' "$0")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir src
cat >Cargo.toml <<'TOML'
[package]
name = "overrun"
version = "0.1.0"
edition = "2024"

[dependencies]
object_store = { version = "=0.14.2", default-features = false, features = ["fs"] }
pollster = "=0.4.0"
TOML
cat >src/main.rs <<'RUST'
use object_store::local::LocalFileSystem;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};

async fn read(name: &str, store: impl ObjectStore) {
    let path = Path::from("digits");
    store.put(&path, "0123456789".into()).await.unwrap();
    println!("{name} get_range: {:?}", store.get_range(&path, 6..20).await.unwrap());
    match store.get_ranges(&path, &[6..20]).await {
        Ok(parts) => println!("{name} get_ranges: {parts:?}"),
        Err(error) => println!("{name} get_ranges: {error}"),
    }
}

fn main() {
    pollster::block_on(read("memory", InMemory::new()));
    pollster::block_on(read("local", LocalFileSystem::new_with_prefix(".").unwrap()));
}
RUST
seen=$(cargo run --quiet | sed "s|$(pwd -P)|DIR|")
echo "$seen"
[ "$seen" = "$expected" ]
