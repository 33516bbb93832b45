#!/usr/bin/env bash
# Loki's query pipeline, as run by logcli 3.5.8 from conda-forge.
#
# Expected: templates read zero-padded fields as decimal numbers, and `round` gives the nearest integer.
# Seen: `int` reads them as octal, so the hour 08 becomes 0 without an error, although `float64` reads it correctly.
# `round` moves a negative number down even if the integer above is nearer. Output:
#
#   int .hour: 0
#   int .millis: 8
#   float64 .hour: 8
#   round .drift 0: -3
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
micromamba create -q -y -p ./env --override-channels -c conda-forge loki-logcli==3.5.8
for call in 'int .hour' 'int .millis' 'float64 .hour' 'round .drift 0'; do
  echo 'hour=08 millis=010 drift=-2.1' |
    env/bin/logcli --stdin -q -o raw query "| logfmt | line_format \"$call: {{ $call }}{{ .__error__ }}\""
done | tee found
diff found - <<'TEXT'
int .hour: 0
int .millis: 8
float64 .hour: 8
round .drift 0: -3
TEXT
