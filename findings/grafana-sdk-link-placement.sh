#!/usr/bin/env bash
# Grafana's Foundation SDK for Python moves every dashboard link into the controls menu, although no caller asked for it.
#
# grafana-foundation-sdk 0.0.21: `placement` is an optional field that shows a link somewhere other than above the panels.
# The model initializes it to its only possible value. `.placement(None)`, which the type hint forbids, omits the field.
#
# Output seen:
#   default: inControlsMenu, with None: None
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m venv "$work/venv"
"$work/venv/bin/pip" install -q --disable-pip-version-check grafana-foundation-sdk==0.0.21
"$work/venv/bin/python" - <<'PYTHON'
import sys

from grafana_foundation_sdk.builders.dashboard import DashboardLink

default = DashboardLink("docs").build().to_json().get("placement")
cleared = DashboardLink("docs").placement(None).build().to_json().get("placement")
print(f"default: {default}, with None: {cleared}")
sys.exit(0 if default == "inControlsMenu" and cleared is None else 1)
PYTHON
