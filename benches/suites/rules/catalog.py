"""Reads rule files, and copies their rules until there are enough. oteld serves as the parser of YAML and PromQL."""

import argparse
import dataclasses
import itertools
import json
import pathlib
import re
from collections.abc import Iterator
from typing import Any

from harness.oteld import Oteld
from harness.server import BenchmarkError, Server

type Json = dict[str, Any]

# A quoted string or an identifier of PromQL.
TOKEN = re.compile(r"""\"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'|`[^`]*`|[\w:]+""")
# Both servers write these metrics themselves.
ALERT_METRICS = {"ALERTS", "ALERTS_FOR_STATE"}


@dataclasses.dataclass(frozen=True)
class Rule:
    # As in a rule file.
    definition: Json
    # The nodes of the syntax tree, as `/api/v1/parse_query` returns them.
    nodes: list[Json]

    def selectors(self) -> list[Json]:
        return [node for node in self.nodes if node.get("name") and "matchers" in node]


@dataclasses.dataclass(frozen=True)
class Group:
    interval_seconds: int
    rules: list[Rule]


def read_groups(options: argparse.Namespace) -> list[Group]:
    """Returns the groups below --rules-dir, without the rules in other languages than PromQL."""
    groups = []
    with Oteld("parser", options) as server:
        server.ctl("rules", "load", options.rules_dir)
        listed = list_groups(server)
        server.ctl("rules", "delete", *{group["file"] for group in listed})
        for group in listed:
            rules = [parse_rule(server, status) for status in group["rules"] if status["language"] == "promql"]
            if rules:
                groups.append(Group(round(group["interval"]), rules))
    if not groups:
        raise BenchmarkError(f"cannot find PromQL rules in {options.rules_dir}")
    return groups


def list_groups(server: Server) -> list[Json]:
    """Returns the state of the groups from rule files, without that of oteld's built-in alerts."""
    groups = server.json("/api/v1/rules")["data"]["groups"]
    return [group for group in groups if pathlib.PurePath(group["file"]).suffix]


def parse_rule(server: Oteld, status: Json) -> Rule:
    definition = {"expr": status["query"], "labels": status.get("labels", {})}
    if status["type"] == "recording":
        definition["record"] = status["name"]
    else:
        definition["alert"] = status["name"]
        definition["annotations"] = status["annotations"]
        definition["for"] = f"{status['duration']:.0f}s"
        definition["keep_firing_for"] = f"{status['keepFiringFor']:.0f}s"
    return Rule(definition, list(walk(server.json("/api/v1/parse_query", query=status["query"])["data"])))


def walk(tree: object) -> Iterator[Json]:
    if isinstance(tree, dict):
        yield {str(key): value for key, value in tree.items()}
        tree = list(tree.values())
    if isinstance(tree, list):
        for child in tree:
            yield from walk(child)


def repeat_groups(groups: list[Group], count: int) -> list[Group]:
    """Returns `count` rules. Each copy reads and records its own metrics, so no cache can serve one from another."""
    repeated = []
    for copy in itertools.count():
        for group in groups:
            if count == 0:
                return repeated
            rules = [renamed(rule, f"copy{copy}_" if copy else "") for rule in group.rules[:count]]
            repeated.append(Group(group.interval_seconds, rules))
            count -= len(rules)
    return repeated


def renamed(rule: Rule, prefix: str) -> Rule:
    metrics = {selector["name"] for selector in rule.selectors()} - ALERT_METRICS
    expression = TOKEN.sub(lambda token: prefix * (token[0] in metrics) + token[0], rule.definition["expr"])
    names = {key: prefix + rule.definition[key] for key in ("alert", "record") if key in rule.definition}
    nodes = [
        node | {"name": prefix + node["name"]} if "matchers" in node and node["name"] in metrics else node
        for node in rule.nodes
    ]
    return Rule(rule.definition | names | {"expr": expression}, nodes)


def write_files(groups: list[Group], directory: pathlib.Path) -> list[pathlib.Path]:
    """Writes one file per group, in JSON, which is valid YAML."""
    directory.mkdir()
    files = []
    for number, group in enumerate(groups):
        rules = [rule.definition for rule in group.rules]
        content = {"groups": [{"name": f"group-{number}", "interval": f"{group.interval_seconds}s", "rules": rules}]}
        files.append(directory / f"{number}.yaml")
        files[-1].write_text(json.dumps(content, ensure_ascii=False), encoding="utf-8")
    return files
