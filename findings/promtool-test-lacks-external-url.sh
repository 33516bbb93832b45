#!/usr/bin/env bash
# `promtool test rules` of Debian's package prometheus 2.42.0+ds-5. Version 3.5.3 behaves the same.
#
# Expected: the `external_url` of a test reaches the template functions `externalURL` and `pathPrefix`, as the server's
# `--web.external-url` does.
# Seen: it reaches only the variable `$externalURL`. The functions fail, so an annotation that uses them cannot be tested.
# Output:
#
#   $externalURL: http://ops/prometheus
#   externalURL: error calling externalURL: runtime error: invalid memory address or nil pointer dereference
#   pathPrefix: error calling pathPrefix: runtime error: invalid memory address or nil pointer dereference
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
apt-get download -q prometheus='2.42.0+ds-5*' >/dev/null
dpkg -x prometheus_*.deb .
# The test expects no alert, so that promtool prints the one that fires.
cat >test.yaml <<'YAML'
rule_files: [rules.yaml]
tests:
  - interval: 1m
    external_url: http://ops/prometheus
    alert_rule_test: [{eval_time: 1m, alertname: A}]
YAML
for action in '$externalURL' externalURL pathPrefix; do
  echo "groups: [{name: g, rules: [{alert: A, expr: vector(1), annotations: {a: '{{ $action }}'}}]}]" >rules.yaml
  usr/bin/promtool test rules test.yaml >output 2>&1 || true
  echo "$action: $(grep -oE 'http://[a-z/]*|error calling [^>]*' output)"
done | tee found
diff found - <<'TEXT'
$externalURL: http://ops/prometheus
externalURL: error calling externalURL: runtime error: invalid memory address or nil pointer dereference
pathPrefix: error calling pathPrefix: runtime error: invalid memory address or nil pointer dereference
TEXT
