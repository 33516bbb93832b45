"""Loads the dashboards, data sources and alert rules under test."""

import json
import pathlib

import yaml

ROOT = pathlib.Path(__file__).resolve().parents[3]
GRAFANA, PROMETHEUS = ROOT / "docker/grafana", ROOT / "docker/prometheus"

DASHBOARDS = {path.stem: json.loads(path.read_text()) for path in sorted(GRAFANA.glob("dashboards/*.json"))}
PROVISIONING = (GRAFANA / "provisioning/datasources/oteld.yaml").read_text()
DATA_SOURCES = {source["uid"]: source for source in yaml.safe_load(PROVISIONING.replace("$$", "$"))["datasources"]}
RULES = {
    rule["alert"]: rule
    for group in yaml.safe_load((PROMETHEUS / "alerts.yaml").read_text())["groups"]
    for rule in group["rules"]
}


def panels(dashboard):
    return [panel for panel in dashboard["panels"] if panel["type"] != "row"]
