"""The dashboard of the cost of telemetry: that of the applications, and oteld's own."""

from panels import LOGS, METRICS, TRACES, graph, logql, node_variables, page, promql, rate, select
from panels import source_variable, stacked, traceql

ITEMS = "oteld_receive_items_total"
CORES = f"sum(max by (instance) (rate({select('oteld_process_cpu_seconds_total')}[$__rate_interval])))"
OWN_SERIES = select("", '__name__=~"oteld_.+"')

DASHBOARD = page(
    "overhead", "Telemetry overhead", "What does telemetry cost, which services send it, and how much is oteld's own?",
    [*node_variables(), *map(source_variable, [METRICS, LOGS, TRACES])],
    "What does an item cost?",
    [
        graph("CPU time per item", "s", "All CPU time, including queries and compaction. Select all nodes.",
              promql(f"{CORES} / ({rate(ITEMS)} > 0)", "CPU time")),
        graph("Network bytes per item", "bytes", "To lower this, enable compression in the exporters.",
              promql(f"{rate('oteld_receive_body_bytes_total', 'signal')} / ({rate(ITEMS, 'signal')} > 0)",
                     "{{signal}}")),
        graph("Items per request", "short", "Every request waits for an fsync, so larger batches are cheaper.",
              promql(f"{rate(ITEMS, 'signal')} / ({rate('oteld_receive_requests_total', 'signal')} > 0)",
                     "{{signal}}")),
    ],
    "Which services send the most?",
    [
        graph("Spans by service", "cps", "The top ten in the data source's tenant. Sampled spans are weighted.",
              promql(f"topk(10, {rate('traces_spanmetrics_calls_total', 'service', scope='')})", "{{service}}", METRICS)
              .interval("1m")),
        graph("Log bytes by service", "Bps", "The top ten in the data source's tenant. Scans all logs in the range.",
              logql('topk(10, sum by (service_name) (bytes_rate({service_name=~".+"}[$__auto])))', "{{service_name}}"))
        .interval("1m"),
        stacked("Spans dropped by sampling", "cps", "Head sampling drops spans on arrival, tail sampling later.",
                promql(rate("oteld_sampling_dropped_spans_total", "stage"), "{{stage}}")),
    ],
    "How much is oteld's own?",
    [
        stacked("Own series", "short", "Series of oteld's metrics. Each tenant adds some on every front.",
                promql(f"count by (instance) ({OWN_SERIES})", "{{instance}}")),
        graph("Own spans", "cps", "One span per query, from all nodes. Needs `telemetry.endpoint`.",
              traceql('{resource.service.name = "oteld"} | rate()')),
        graph("Own log records", "cps", "From all nodes. Needs `telemetry.endpoint`.",
              logql('sum by (detected_level) (rate({service_name="oteld"}[$__auto]))', "{{detected_level}}"))
        .interval("1m"),
    ],
)
