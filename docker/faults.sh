#!/usr/bin/env bash
# Runs `jepsen-lite run --driver compose` on cluster.yml with an image of local binaries, and accepts the same options.
# Exit status: that of jepsen-lite, or 77 if Docker is unavailable.
#
# Environment: OTELD_BINARIES    directory of oteld, otelctl and jepsen-lite (default: built by cargo, dev profile)
#              DOCKER_INSTALL=0  use a running engine only; never install or start one
set -euo pipefail
cd "$(dirname "$0")/.."

work=$(mktemp -d)
say() { printf 'faults: %s\n' "$*" >&2; }
no_engine() { say "skipped: $*"; exit 77; }
. docker/engine.sh
trap 'stop_engine; rm -rf "$work"' EXIT

ensure_engine
ensure_compose
docker/image.sh oteld:faults
OTELD_IMAGE=oteld:faults "${OTELD_BINARIES:-${CARGO_TARGET_DIR:-target}/debug}/jepsen-lite" run --driver compose "$@"
