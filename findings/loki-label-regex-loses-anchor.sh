#!/usr/bin/env bash
# Loki's query pipeline, as run by logcli 3.5.8 from conda-forge.
#
# Expected: a label filter's regular expression matches the whole value, so `5.*` selects server errors.
# Seen: a literal followed by `.*` matches anywhere in the value, and selects status 405 too. Similar expressions are
# anchored. Output:
#
#   5.*: status=405 status=451 status=503
#   5.+: status=503
#   [56].*: status=503
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
micromamba create -q -y -p ./env --override-channels -c conda-forge loki-logcli==3.5.8
for pattern in '5.*' '5.+' '[56].*'; do
  printf 'status=%s\n' 200 405 451 503 | env/bin/logcli --stdin -q -o raw query "| logfmt | status=~\"$pattern\"" |
    sort | xargs echo "$pattern:"
done | tee found
diff found - <<'TEXT'
5.*: status=405 status=451 status=503
5.+: status=503
[56].*: status=503
TEXT
