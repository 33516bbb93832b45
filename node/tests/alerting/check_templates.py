"""Checks that the expected results of oteld's alert template tests are those of the promtool on PATH.

Cases that need a later version of promtool are skipped and listed.
"""
import ast
import json
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

CASES = Path(__file__).resolve().parents[2] / "query/foundation/src/template/alert/cases.txt"
TARGET = '{instance="db1.example.org:9100", job="node"}'
# The same data as in tests.rs, next to the cases.
SERIES = {
    "load" + TARGET: "1234.5678",
    'disk{mount="/var"}': "0.5",
    'disk{mount="/"}': "0.75",
}
HISTOGRAMS = {"latency" + TARGET: "{{schema:0 count:3 sum:6.5 offset:1 buckets:[1 2]}}"}
NEEDS_VERSION_3 = "[3] "


def read_cases():
    """Yields the metric, the template and the expected result of each case."""
    metric = None
    for line in CASES.read_text(encoding="utf-8").split("\n"):
        if line.startswith("@ "):
            metric = line[2:]
        elif line and not line.startswith("#"):
            yield metric, *line.replace("␤", "\n").split(" => ", 1)


def promtool(work, *arguments):
    environment = {**os.environ, "TZ": "UTC"}
    return subprocess.run(["promtool", *arguments], cwd=work, env=environment, encoding="utf-8",
                          stdout=subprocess.PIPE, stderr=subprocess.STDOUT).stdout


def load_errors(work, cases):
    """Writes one rule file per case, and returns promtool's errors by the number of the case."""
    for number, (metric, template, _) in enumerate(cases):
        rule = {"alert": f"Case{number}", "expr": metric, "annotations": {"text": template.removeprefix(NEEDS_VERSION_3)}}
        (work / f"{number}.yaml").write_text(json.dumps({"groups": [{"name": str(number), "rules": [rule]}]}))
    output = promtool(work, "check", "rules", *(f"{number}.yaml" for number in range(len(cases))))
    return {int(number): error for number, error in re.findall(r'"Case(\d+)": annotation "text": (.*)', output)}


def expansions(work, numbers, series):
    """Returns the annotation of each case. The test expects no alerts, so that promtool prints them all."""
    test = {
        "interval": "1m",
        "external_labels": {"region": "north"},
        "external_url": "http://ops/oteld",
        "input_series": [{"series": name, "values": value} for name, value in series.items()],
        "alert_rule_test": [{"eval_time": "2m", "alertname": f"Case{number}"} for number in numbers],
    }
    rule_files = [f"{number}.yaml" for number in numbers]
    (work / "test.yaml").write_text(json.dumps({"rule_files": rule_files, "tests": [test]}))
    output = promtool(work, "test", "rules", "test.yaml")
    found = re.findall(r'Labels:\{alertname="Case(\d+)".*\s+Annotations:\{(?:text=(".*"))?\}', output)
    if len(found) != len(numbers):
        sys.exit(f"promtool printed {len(found)} of {len(numbers)} alerts:\n{output}")
    texts = {int(number): ast.literal_eval(quoted or '""') for number, quoted in found}
    return {number: "FAILS" if text.startswith("<error expanding") else text for number, text in texts.items()}


def main():
    cases = list(read_cases())
    with tempfile.TemporaryDirectory() as directory:
        work = Path(directory)
        version = re.search(r"version (\S+)", promtool(work, "--version"))[1]
        is_old = version.startswith("2.")
        errors = load_errors(work, cases)
        loaded = [number for number, (metric, _, _) in enumerate(cases)
                  if number not in errors and not (is_old and metric == "latency")]
        texts = expansions(work, loaded, SERIES if is_old else SERIES | HISTOGRAMS)
    skipped = 0
    different = 0
    for number, (_, template, expected) in enumerate(cases):
        missing = re.search(r'function "(toDuration|now|urlQueryEscape)" not defined', errors.get(number, ""))
        if missing or is_old and template.startswith(NEEDS_VERSION_3):
            skipped += 1
            print(f"skipped, needs {missing[1] if missing else 'promtool 3'}: {template!r}")
        elif texts.get(number, "INVALID") != expected:
            different += 1
            print(f"DIFFERENT: {template}\n  table:    {expected}\n  promtool: {errors.get(number) or texts[number]}")
    print(f"promtool {version}: {len(cases) - skipped - different} templates agree, {different} differ, {skipped} skipped")
    sys.exit(1 if different else 0)


if __name__ == "__main__":
    main()
