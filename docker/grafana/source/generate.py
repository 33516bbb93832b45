"""Writes the JSON of all dashboards to a directory: generate.py DIRECTORY."""

import pathlib
import sys

from grafana_foundation_sdk.cog.encoder import JSONEncoder

import cluster
import ingest
import overhead
import queries
import services
import storage

if __name__ == "__main__":
    directory = pathlib.Path(sys.argv[1])
    directory.mkdir(exist_ok=True)
    for module in (cluster, ingest, storage, queries, services, overhead):
        text = JSONEncoder(sort_keys=True, indent=2).encode(module.DASHBOARD)
        (directory / f"{module.__name__}.json").write_text(text + "\n")
