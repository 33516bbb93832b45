"""The dashboard of the applications that send telemetry, based on docs/service-statistics.md."""

from panels import LOGS, METRICS, TRACES, graph, label_variable, log_lines, logql, page, promql, quantile, rate
from panels import service_map, source_variable, stacked, sum_by, trace_list, with_all

CALLS = "traces_spanmetrics_calls_total"
SELECTED = 'service=~"$service"'
RECEIVED = f'{SELECTED}, span_kind=~"SPAN_KIND_SERVER|SPAN_KIND_CONSUMER"'
FAILED = 'status_code="STATUS_CODE_ERROR"'
CALLERS = 'client=~"$service"'
SERVICES = 'service_name=~"$service"'


def by_minute(expression, legend):
    """The statistics, and SDKs by default, have one point per minute, which `$__rate_interval` must allow for."""
    return promql(expression, legend, METRICS).interval("1m")


def requests(by, where="", suffix="calls_total"):
    """Adds the rates of the server and consumer spans and of the internal root spans, whose kinds differ."""
    received = rate(f"traces_spanmetrics_{suffix}", f"{by}, span_kind", where, RECEIVED)
    internal_roots = rate(f"traces_internal_root_{suffix}", f"{by}, span_kind", where, SELECTED)
    return sum_by(by, f"{received} or {internal_roots}")


def p99(by):
    return f"histogram_quantile(0.99, {requests(by, suffix='duration_milliseconds')})"


DASHBOARD = page(
    "services", "Services", "Which service fails or is slow, in which operation, and what do its traces and logs say?",
    [
        *map(source_variable, [METRICS, LOGS, TRACES]),
        with_all(label_variable("service", "Service", METRICS, CALLS, "service")),
    ],
    "Which service fails or is slow?",
    [
        graph("Requests", "reqps", "Server, consumer and internal root spans. The last two minutes are incomplete.",
              by_minute(requests("service"), "{{service}}")),
        graph("Error ratio", "percentunit", "Requests with the error status.",
              by_minute(f"{requests('service', FAILED)} / {requests('service')}", "{{service}}")),
        graph("p99 duration", "ms", "Duration of requests.",
              by_minute(p99("service"), "{{service}}")),
    ],
    "In which operation or dependency?",
    [
        graph("Failing operations", "reqps", "The ten operations with the most failed requests.",
              by_minute(f"topk(10, {requests('service, span_name', FAILED)} > 0)",
                        "{{service}} {{span_name}}")),
        graph("Slowest operations", "ms", "The ten operations with the highest p99 duration.",
              by_minute(f"topk(10, {p99('service, span_name')})", "{{service}} {{span_name}}")),
        graph("Failing dependencies", "reqps", "Failed calls from the selected services to other services.",
              by_minute(rate("traces_service_graph_request_failed_total", "client, server", scope=CALLERS) + " > 0",
                        "{{client}} → {{server}}")),
    ],
    [service_map("Service map", "Calls between all services, regardless of the selection.")],
    "What do the traces and logs say?",
    [
        graph("p99 HTTP duration, with exemplars", "s",
              "Needs the SDK's `http.server.request.duration` with explicit buckets. Each dot links to a trace.",
              by_minute(quantile(0.99, "http_server_request_duration_seconds", "service_name", scope=SERVICES),
                        "{{service_name}}").exemplar(True)),
        stacked("Log records by level", "cps", "All log records of the selected services.",
                logql(f"sum by (detected_level) (rate({{{SERVICES}}}[$__auto]))", "{{detected_level}}")).interval("1m"),
    ],
    [
        trace_list("Failed traces", "The newest traces with a failed span in the selected services.",
                   '{resource.service.name =~ "${service:pipe}" && status = error}'),
        log_lines("Warnings and errors", "Expand a line for the link to its trace.",
                  f'{{{SERVICES}}} | detected_level=~"warn|error|critical|fatal"'),
    ],
)
