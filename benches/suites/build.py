"""Measure the time from a fresh clone to the console and the tests, and the time that an edit takes.

    benches/run.py build --commit 43780b41 --commit HEAD

Each commit is cloned and built from nothing, which takes hours on two cores. An edit adds a statement to a function
body. Commits without the aliases of .cargo/config.toml get the commands that their README and CONTRIBUTING.md named.
"""

import dataclasses
import os
import pathlib
import re
import resource
import subprocess
import time

from harness.command import REPEATED
from harness.report import number, print_rows
from harness.server import BenchmarkError

REPOSITORY = pathlib.Path(__file__).resolve().parents[2]
# The function that an edit changes, by the part of the code that it is in.
FUNCTIONS = {
    "PromQL": "merge_exemplars",
    "LogQL": "group_streams",
    "TraceQL": "distinct_ids",
    "compaction": "is_final_flush",
    "columns": "zeroed_buffer",
    "environment": "thread_cpu_time",
    "HTTP handler": "query_text",
}
ENGINES = ("PromQL", "LogQL", "TraceQL")


@dataclasses.dataclass(frozen=True)
class Step:
    name: str
    # Cargo's arguments.
    command: str
    # The function to edit first.
    function: str | None = None


def steps(has_aliases):
    console = "demo --help" if has_aliases else "build --release"
    optimized = "quick" if has_aliases else "build --release"
    yield Step("clone to console", console)
    yield Step("compile the tests", "test --workspace --no-run")
    yield Step("run the tests", "test --workspace")
    for engine in ENGINES:
        package = f"oteld-{engine.lower()}" if has_aliases else "oteld-query"
        yield Step(f"edit {engine}, test", f"test -p {package}", FUNCTIONS[engine])
    yield Step("first optimized build", optimized)
    for part, function in FUNCTIONS.items():
        yield Step(f"edit {part}, optimized build", optimized, function)


def edit(clone, function):
    """Adds a statement that was never compiled before to the start of a function."""
    search = ["git", "grep", "--files-with-matches", "--word-regexp", f"fn {function}", "*.rs"]
    paths = subprocess.run(search, cwd=clone, capture_output=True, text=True).stdout.split()
    if len(paths) != 1:
        raise BenchmarkError(f"cannot edit `{function}`: {len(paths)} files define it; update FUNCTIONS")
    path = clone / paths[0]
    statement = f"    std::hint::black_box({time.time_ns()}_u64);\n"
    path.write_text(re.sub(rf"\bfn {function}\b[^{{]*{{\n", rf"\g<0>{statement}", path.read_text(), count=1))


def child_cpu_seconds():
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def measure(commit, clone, step):
    if step.function:
        edit(clone, step.function)
    environment = {name: value for name, value in os.environ.items() if name != "CARGO_TARGET_DIR"}
    earlier_cpu = child_cpu_seconds()
    begun = time.monotonic()
    result = subprocess.run(
        ["cargo", *step.command.split()],
        cwd=clone,
        env=environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    if result.returncode != 0:
        raise BenchmarkError(f"`cargo {step.command}` failed at {commit}:\n{result.stdout[-4000:]}")
    return {
        "commit": commit,
        "step": step.name,
        "command": f"`cargo {step.command}`",
        "seconds": number(time.monotonic() - begun, 0),
        "CPU seconds": number(child_cpu_seconds() - earlier_cpu, 0),
    }


def rows(options):
    for commit in options.commit or ["HEAD"]:
        clone = options.data / commit
        if not clone.exists():
            subprocess.run(["git", "clone", "--quiet", "--no-checkout", REPOSITORY, clone], check=True)
            subprocess.run(["git", "checkout", "--quiet", commit], cwd=clone, check=True)
        subprocess.run(["cargo", "fetch", "--quiet", "--locked"], cwd=clone, check=True)
        has_aliases = "[alias]" in (clone / ".cargo/config.toml").read_text()
        for step in steps(has_aliases):
            if options.only.search(step.name):
                yield measure(commit, clone, step)


def add_options(add):
    add("--commit", help="measure this commit; repeatable [HEAD]", **REPEATED)
    add("--only", type=re.compile, default="", metavar="REGEX", help="run only the steps whose names match")
    add("--data", type=pathlib.Path, metavar="DIR", help="keep the clones and their artifacts in this directory")


def run(options):
    print_rows(rows(options))
