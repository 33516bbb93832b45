"""Defines the ten panels of the dashboard, and their requests as Grafana aligns them."""

import dataclasses
import typing

from harness.report import VICTORIA_LOGS, VICTORIA_METRICS
from suites.dashboards.traffic import SCRAPE_SECONDS

LINES_MAX = 100


class Period(typing.NamedTuple):
    seconds: int
    step: int


PERIODS = {"15m": Period(900, 15), "6h": Period(21_600, 60), "7d": Period(604_800, 1800)}


@dataclasses.dataclass(frozen=True)
class Panel:
    """In a query, `$step` stands for the step, and `$rate` for Grafana's `$__rate_interval`."""

    name: str
    signal: str
    query: str
    logsql: str | None = None
    is_list: bool = False

    def request(self, label, period, now):
        """Returns the path and the parameters for the server `label` at the time `now`, in Unix seconds."""
        step = period.step
        rate = max(step + SCRAPE_SECONDS, 4 * SCRAPE_SECONDS)
        query = self.query.replace("$step", f"{step}s").replace("$rate", f"{rate}s")
        end = now // step * step + (step if self.signal == "logs" else 0)
        times = {"start": end - period.seconds, "end": end, "step": f"{step}s"}
        if self.signal == "metrics":
            return f"{'' if label == VICTORIA_METRICS else '/prometheus'}/api/v1/query_range", times | {"query": query}
        if self.signal == "traces":
            return "/tempo/api/metrics/query_range", times | {"q": query, "start": now - period.seconds, "end": now}
        limit = {"limit": LINES_MAX} if self.is_list else {}
        if label == VICTORIA_LOGS:
            endpoint = "query" if self.is_list else "stats_query_range"
            return f"/select/logsql/{endpoint}", times | limit | {"query": self.logsql}
        return "/loki/api/v1/query_range", times | limit | {"query": query}


PANELS = [
    Panel("request rate", "metrics", "sum by (service) (rate(requests_total[$rate]))"),
    Panel("failure rate", "metrics", 'sum by (route) (rate(requests_total{service="cart",status=~"5.."}[$rate]))'),
    Panel("longest queue", "metrics", "max by (service) (queue_length)"),
    Panel(
        "log volume",
        "logs",
        'sum by (service_name) (count_over_time({service_name=~".+"} [$step]))',
        "* | stats by (service.name) count()",
    ),
    Panel(
        "lines with a word",
        "logs",
        'sum(count_over_time({service_name=~".+"} |= "timeout" [$step]))',
        "timeout | stats count()",
    ),
    Panel(
        "failures in JSON lines",
        "logs",
        'sum by (route) (count_over_time({service_name="cart"} | json | status >= 500 [$step]))',
        '{service.name="cart"} | unpack_json fields (route, status) | filter status:>=500 | stats by (route) count()',
    ),
    Panel("newest lines", "logs", '{service_name="cart"}', '{service.name="cart"}', is_list=True),
    Panel("span rate", "traces", "{} | rate() by (resource.service.name)"),
    Panel("failed spans", "traces", "{ status = error } | count_over_time() by (span.http.route) | topk(5)"),
    Panel("p95 of a service", "traces", '{ resource.service.name = "cart" } | quantile_over_time(duration, 0.95)'),
]
