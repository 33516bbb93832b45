#!/usr/bin/env bash
# Runs `benches/run.py membership` with one Docker container per node, and accepts the same options.
# Exit status: 0 passed, 1 failed, 77 Docker is unavailable.
#
# Environment: BINARIES          directory of oteld, otelctl and otelload (default: built by cargo, release profile)
#              DOCKER_INSTALL=0  use a running engine only; never install or start one
set -euo pipefail
cd "$(dirname "$0")/.."

work=$(mktemp -d)
say() { printf 'grow: %s\n' "$*" >&2; }
no_engine() { say "skipped: $*"; exit 77; }
. docker/engine.sh
trap 'stop_engine; rm -rf "$work"' EXIT

if [ -z "${BINARIES:-}" ]; then
  cargo build --release
  cargo build --release -p oteld-benches
  BINARIES=${CARGO_TARGET_DIR:-target}/release
fi
ensure_engine
OTELD_BINARIES=$BINARIES docker/image.sh oteld:grow
benches/run.py membership --bin "$BINARIES" --image oteld:grow "$@"
