#!/usr/bin/env bash
# Creates a test image from prebuilt binaries and their shared libraries: docker/image.sh oteld:local
#
# Needs a Docker engine, but neither a registry nor a second compilation.
# Use docker/Dockerfile for production images.
#
# Environment: OTELD_BINARIES  directory with oteld and otelctl (default: built by cargo, dev profile)
set -euo pipefail
cd "$(dirname "$0")/.."

[ $# = 1 ] || { echo "usage: docker/image.sh TAG" >&2; exit 2; }
tag=$1
docker info >/dev/null 2>&1 || { echo "image: no Docker engine is reachable" >&2; exit 1; }
root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
chmod 0755 "$root"

binaries=${OTELD_BINARIES:-}
if [ -z "$binaries" ]; then
  cargo binaries
  binaries=${CARGO_TARGET_DIR:-target}/debug
fi
mkdir -p "$root/usr/local/bin" "$root/var/lib/oteld" "$root/tmp"
for binary in oteld otelctl; do
  [ -x "$binaries/$binary" ] || { echo "image: $binaries/$binary is missing or not executable" >&2; exit 1; }
  cp "$binaries/$binary" "$root/usr/local/bin/"
  strip "$root/usr/local/bin/$binary" 2>/dev/null || true
  # Copy the shared libraries and the dynamic loader to their original paths.
  for library in $(ldd "$binaries/$binary" 2>/dev/null | grep -o '/[^ ]*'); do
    mkdir -p "$root$(dirname "$library")"
    cp -L "$library" "$root$library"
  done
done
# Without the cache, the loader misses libraries outside its default directories, such as those of a newer GCC.
[ ! -f /etc/ld.so.cache ] || cp --parents /etc/ld.so.cache "$root"
chmod 1777 "$root/tmp"
# The image's user owns every file, because changing the owner of only the data directory would require root.
tar -C "$root" --numeric-owner --owner=65532 --group=65532 -c . |
  docker import --change 'USER 65532:65532' --change 'WORKDIR /var/lib/oteld' --change 'VOLUME /var/lib/oteld' \
    --change 'ENV PATH=/usr/local/bin' --change 'ENTRYPOINT ["oteld"]' - "$tag" >/dev/null
