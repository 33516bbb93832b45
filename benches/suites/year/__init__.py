"""Run a cluster through more than a year of data, and check that its resources stop growing.

    benches/run.py year
    benches/run.py year --days 40 --retention-days 4

Three nodes run with TLS, tokens, tiering, rollups, service statistics and retention. Their wall clock advances a day
at a time, whereas their timers run normally. Every day, all pods get new names, their alerts start and end, the log
records of a user are deleted, one tenant arrives and another leaves. Every week has a backup, and every month a new
certificate. Every tenth day, the third node restarts, and queries must return the exact numbers of raw rows and of
rolled-up points. Finally, that node loads its data of each of these days again, several times and in random order, so
that a change in the speed of the machine affects all quarters alike.

Prints the median of each resource by quarter of the run. Fails if the last quarter exceeds the one before by more than
5 %, or if a query is wrong. Needs libfaketime.
"""

import pathlib
import random
import statistics
import sys
import time

from harness.command import positive
from harness.report import number, print_rows
from harness.server import fail_if_any
from suites.year.cluster import Cluster
from suites.year.company import Company

GROWTH_MAX = 0.05
RESTART_DAYS = 10
LOAD_ROUNDS = 9


def add_options(add):
    add("--data", type=pathlib.Path, metavar="DIR", help="keep the data and logs in this new directory")
    add("--days", type=positive, default=400, help="simulate this many days [%(default)s]")
    add("--retention-days", type=positive, default=14, help="keep rows this long, rollups 4 times [%(default)s]")
    add("--pods", type=positive, default=20, help="run this many pods in the main tenant [%(default)s]")
    add("--day-seconds", type=positive, default=4, help="let a day last at least this long [%(default)s]")


def simulate(cluster, options):
    """Yields the resources at the end of each day."""
    company = Company(cluster, options)
    for day in range(1, options.days + 1):
        ends = time.monotonic() + options.day_seconds
        cluster.advance_clock(day)
        company.live(day)
        time.sleep(max(0, ends - time.monotonic()))
        resources = cluster.all_resources()
        if day % RESTART_DAYS == 0:
            company.check(day)
            resources["start of node-3, ms"] = cluster.restart_last_node() * 1000
            cells = (f"{name} {number(value)}" for name, value in resources.items())
            print(f"day {day}:", "; ".join(cells), file=sys.stderr)
        yield resources


def load_times_ms(cluster, days):
    """Returns the median time to load the saved data, by day."""
    times = {day: [] for day in days}
    for _ in range(LOAD_ROUNDS):
        for day in random.sample(days, len(days)):
            times[day].append(cluster.load_saved(day) * 1000)
    return {day: statistics.median(of_day) for day, of_day in times.items()}


def quarter_medians(days, name):
    quarters = (days[len(days) * quarter // 4 : len(days) * (quarter + 1) // 4] for quarter in range(4))
    return [float(statistics.median(day[name] for day in quarter if name in day)) for quarter in quarters]


def run(options):
    if options.days < 4 * RESTART_DAYS:
        options.parser.error(f"--days must be at least {4 * RESTART_DAYS}")
    with Cluster(options) as cluster:
        days = list(simulate(cluster, options))
    for day, ms in load_times_ms(cluster, range(RESTART_DAYS, options.days + 1, RESTART_DAYS)).items():
        days[day - 1]["loading of node-3, ms"] = ms
    rows = []
    problems = []
    for name in days[RESTART_DAYS - 1]:
        medians = quarter_medians(days, name)
        growth = medians[3] / medians[2] - 1
        rows.append({"median": name, **dict(zip(("Q1", "Q2", "Q3", "Q4"), medians)), "growth": f"{growth:+.1%}"})
        if growth > GROWTH_MAX:
            problems.append(f"{name} grew by {growth:.1%}")
    print_rows(rows)
    fail_if_any(problems)
