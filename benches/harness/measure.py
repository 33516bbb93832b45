"""Defines a benchmark query, and measures the latency of queries."""

import dataclasses
import http.client
import statistics
import sys
import time
import urllib.error
from collections.abc import Callable

from harness.report import EXACT, PEERS

# A query that takes longer is not repeated.
SLOW_MS = 3000


@dataclasses.dataclass(frozen=True)
class Request:
    path: str
    parameters: dict
    # Reduces a response to numbers that can be compared. The first is the number of results.
    digest: Callable[[bytes], list]


@dataclasses.dataclass(frozen=True)
class Query:
    name: str
    oteld: Request
    # By label, for the peers that have an equivalent request.
    peers: dict[str, Request]
    # By label, the allowed relative difference of a peer's digest, which is `EXACT` by default. None if the APIs
    # return different things.
    tolerances: dict[str, float | None] = dataclasses.field(default_factory=dict)
    # Whether the number of results must be equal regardless of the tolerance.
    has_exact_count: bool = False
    # The true digest, if the generator of the data computes it. Its tolerance has the label `EXPECTED`.
    expected: list | None = None

    def request(self, label):
        return self.peers.get(label) if label in PEERS else self.oteld

    def tolerance(self, *labels):
        """Returns the allowed relative difference between the digests of servers, or None if they are incomparable."""
        tolerances = [self.tolerances.get(label, EXACT) for label in labels]
        return None if None in tolerances else max(tolerances)


def requests_for(label, queries):
    return {query.name: request for query in queries if (request := query.request(label))}


def current_results(label, queries, results):
    """Filters saved results, omitting queries whose requests have changed since."""
    current = {name: [request.path, request.parameters] for name, request in requests_for(label, queries).items()}
    return {name: result for name, result in results.items() if result["request"] == current.get(name)}


def print_requests(queries):
    for query in queries:
        print(query.name)
        for request in (query.oteld, *query.peers.values()):
            print(f"    {request.path}", *(f"{key}={value!r}" for key, value in request.parameters.items()))


def rounds(server, queries):
    """Returns the argument of `measure_all` that runs each query --repeat times."""
    return list(requests_for(server.label, queries).items()) * server.options.repeat


def measure(server, request, times):
    """Runs a request once, and returns its result including the earlier `times`."""
    timeout = server.options.timeout
    try:
        begun = time.perf_counter()
        body = server.get(request.path, request.parameters, timeout + 1)
        times = [*times, (time.perf_counter() - begun) * 1000]
        digest = request.digest(body)
    except (OSError, http.client.HTTPException, ValueError, KeyError) as error:
        text = (
            f"{error.code} {error.read(300).decode(errors='replace')}"
            if isinstance(error, urllib.error.HTTPError)
            else repr(error)
        )
        timed_out = time.perf_counter() - begun >= timeout
        return {"failure": f"over {timeout} s" if timed_out else "refused", "error": text.strip()}
    return {"ms": statistics.median(times), "times_ms": times, "digest": digest}


def measure_all(server, requests, is_ingesting=False, may_restart=True):
    """Runs pairs of a name and a request, and returns the results by name.

    Callers repeat all names in rounds, so that a busy moment of the machine affects only one sample of each.
    """
    results = {}
    server.warm_page_cache()
    server.peak_mib()
    for name, request in requests:
        earlier = results.get(name, {"times_ms": [], "peak_mib": 0})
        if "failure" in earlier or min(earlier["times_ms"], default=0) >= SLOW_MS:
            continue
        result = results[name] = measure(server, request, earlier["times_ms"])
        if is_ingesting:
            result["digest"] = None
        peak_mib = max(earlier["peak_mib"], server.peak_mib())
        result.update(peak_mib=peak_mib, request=[request.path, request.parameters], time=int(time.time()))
        outcome = result.get("failure") or f"{result['ms']:.1f} ms"
        print(f"{server.label}: {name}: {outcome}, {result['peak_mib']:.0f} MiB", file=sys.stderr)
        # A cancelled query that keeps running would slow down the next one.
        if "failure" in result and may_restart and not is_ingesting:
            if not server.is_running() or not server.wait_until_idle(0.5, 3):
                server.restart()
    return results
