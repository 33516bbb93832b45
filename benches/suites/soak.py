"""Detect resource leaks under mixed load, while storage nodes are killed.

    benches/run.py soak --rounds 90 --rate 600

After each round, storage-2 or storage-3 is killed and restarted. storage-1 and the front run throughout. Fails if their
open files, threads or resident MiB grow by more than 10 % and by more than two, from rounds 6 to 15 to the last ten.
"""

import contextlib
import http.client
import json
import statistics
import subprocess
import time

from harness.command import UsageError, positive
from harness.load import SIGNALS, otelload_command, repeating
from harness.oteld import start_members
from harness.report import print_rows
from harness.server import fail_if_any

SAMPLES_PER_ROUND = 20
QUERIES = {
    "/prometheus/api/v1/query": {"query": 'count({__name__=~".+"})'},
    "/loki/api/v1/query": {"query": 'sum(count_over_time({service_name=~".+"}[1m]))'},
    "/jaeger/api/services": {},
}


def query(front):
    time.sleep(2)
    for path, parameters in QUERIES.items():
        # A kill can fail a query.
        with contextlib.suppress(OSError, http.client.HTTPException):
            front.get(path, parameters, 60)


def medians(samples):
    """Smooths out the spikes caused by individual flushes and queries."""
    return {key: statistics.median_low(sample[key] for sample in samples) for key in samples[0]}


def run_rounds(front, storage, samples, options):
    """Appends the resource usage to `samples`, and yields a row every ten rounds."""
    measured = (storage[0], front)
    for number in range(1, options.rounds + 1):
        for _ in range(SAMPLES_PER_ROUND):
            time.sleep(options.seconds / SAMPLES_PER_ROUND)
            samples.append(
                {f"{node.label}: {key}": value for node in measured for key, value in node.resources().items()}
            )
        if number % 10 == 0 or number == options.rounds:
            usage = medians(samples[-SAMPLES_PER_ROUND:])
            yield {"round": number, **usage, "storage-1: disk, MiB": storage[0].allocated_mib()}
        victim = storage[1 + number % 2]
        victim.kill()
        victim.launch()


def check_writes(writers):
    """Waits for the load generators. Without acknowledged writes, the run would prove nothing."""
    for signal, writer in writers.items():
        output = writer.communicate()[0]
        if not output or not json.loads(output)["items"]:
            yield f"no {signal} were acknowledged"


def check_growth(samples):
    before = medians(samples[5 * SAMPLES_PER_ROUND : 15 * SAMPLES_PER_ROUND])
    after = medians(samples[-10 * SAMPLES_PER_ROUND :])
    print()
    print_rows({"median": key, "rounds 6 to 15": before[key], "last ten rounds": after[key]} for key in before)
    for key, value in before.items():
        # The absolute threshold ignores noise in small counts, such as one idle thread added to five.
        if after[key] > max(1.1 * value, value + 2):
            yield f"{key} grew from {value} to {after[key]}"


def add_options(add):
    add("--rounds", type=positive, default=90, help="run this many rounds, at least 25 [%(default)s]")
    add("--seconds", type=positive, default=60, help="make each round this long [%(default)s]")
    add("--rate", type=positive, default=1000, help="send this many items per second [%(default)s]")


def run(options):
    if options.rounds < 25:
        raise UsageError("--rounds must be at least 25: rounds 6 to 15 are compared with the last ten")
    load = {"batch": 100, "rate": max(1, options.rate // len(SIGNALS)), "duration": options.rounds * options.seconds}
    with contextlib.ExitStack() as stack:
        front, storage = start_members(options, stack)
        writers = {}
        for signal in SIGNALS:
            command = otelload_command(front, signal, **load)
            writers[signal] = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE))
            stack.callback(writers[signal].kill)
        samples = []
        with repeating(lambda: query(front)):
            print_rows(run_rounds(front, storage, samples, options))
        fail_if_any([*check_writes(writers), *check_growth(samples)])
