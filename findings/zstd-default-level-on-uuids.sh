#!/usr/bin/env bash
# zstd 1.5.7 (python-zstandard 0.25.0), on a column of 4,096 UUIDs or trace ids in hexadecimal.
#
# Expected: the default level 3 compresses a page of ids at least as well as level 1, and a shorter minimum match
# length does no harm.
# Seen: for UUIDs, the output of level 3 is 10 % larger than that of level 1, and setting only `minMatch` to 6 recovers
# the loss. The same ids without hyphens are hardly affected. Output, in bytes:
#
#   UUIDs: level 1 75543, level 3 83033, level 3 with minMatch 6 75606
#   trace ids: level 1 65576, level 3 65750, level 3 with minMatch 6 65577
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m venv "$work/venv"
"$work/venv/bin/pip" install --quiet zstandard==0.25.0
"$work/venv/bin/python" - <<'PYTHON'
import random
import uuid

import zstandard

assert zstandard.ZSTD_VERSION == (1, 5, 7), zstandard.ZSTD_VERSION
random.seed(1)
ids = [uuid.UUID(int=random.getrandbits(128), version=4) for _ in range(4096)]


def size(column, level, **overrides):
    parameters = zstandard.ZstdCompressionParameters.from_level(level, source_size=len(column), **overrides)
    return len(zstandard.ZstdCompressor(compression_params=parameters).compress(column))


for name, text in [("UUIDs", str), ("trace ids", lambda id: id.hex)]:
    column = "".join(map(text, ids)).encode()
    fast, default, tuned = size(column, 1), size(column, 3), size(column, 3, min_match=6)
    print(f"{name}: level 1 {fast}, level 3 {default}, level 3 with minMatch 6 {tuned}")
    assert (default > 1.05 * max(fast, tuned)) == (name == "UUIDs")
PYTHON
