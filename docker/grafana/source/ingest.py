"""The dashboard of the write path."""

from panels import graph, node_variables, page, promql, quantile, rate, stacked, total

LATENCY = "oteld_write_duration_seconds"

DASHBOARD = page(
    "ingest", "Ingest", "What arrives, what is refused, and why are writes slow?", node_variables(),
    "What arrives?",
    [
        stacked("Items by signal", "cps", "Acknowledged points, log records and spans.",
                promql(rate("oteld_receive_items_total", "signal"), "{{signal}}")),
        stacked("Bytes by protocol", "Bps", "Request bodies before decompression.",
                promql(rate("oteld_receive_body_bytes_total", "protocol"), "{{protocol}}")),
        graph("Requests by front", "reqps", "Long-lived gRPC connections can load the fronts unevenly.",
              promql(rate("oteld_receive_requests_total", "instance"), "{{instance}}")),
    ],
    "What is refused?",
    [
        graph("Failed writes", "reqps", "Clients may retry these, except for invalid and oversized requests.",
              promql(rate("oteld_receive_replication_failures_total"), "no quorum"),
              promql(rate("oteld_receive_refused_total"), "size, memory or rate limit"),
              promql(rate("oteld_receive_invalid_total"), "invalid")),
        graph("Rejected items", "cps", "Items dropped from accepted requests. Clients do not retry them.",
              promql(rate("oteld_receive_items_rejected_total", "signal"), "{{signal}}")),
        graph("Denied requests", "reqps", "Authentication failures on all APIs. The audit log names the clients.",
              promql(rate("oteld_auth_failures_total", "reason"), "{{reason}}")),
    ],
    "Why are writes slow?",
    [
        graph("Write latency", "s", "Time from the last byte of a request to its acknowledgement.",
              promql(quantile(0.5, LATENCY, where='stage="receive"'), "p50"),
              promql(quantile(0.99, LATENCY, where='stage="receive"'), "p99")),
        graph("p99 by stage", "s", "`replicate` waits for a quorum of `append`, which includes `fsync` and `publish`.",
              promql(quantile(0.99, LATENCY, "stage", 'stage!="receive"'), "{{stage}}")),
    ],
    [
        graph("p99 fsync by node", "s", "A quorum hides one slow disk from clients until another node fails.",
              promql(quantile(0.99, LATENCY, "instance", 'stage="fsync"'), "{{instance}}")),
        graph("Ingest memory usage", "percentunit", "At 100 %, requests wait and are then refused.",
              promql(f"{total('oteld_admit_memory_bytes', 'instance')}"
                     f" / {total('oteld_admit_memory_limit_bytes', 'instance')}", "{{instance}}")).max(1),
        graph("Cached series", "short", "Recently received series. A steep rise indicates growing cardinality.",
              promql(total("oteld_receive_cached_series", "instance"), "{{instance}}")),
    ],
    "Which tenant is responsible?",
    [
        graph("Items by tenant", "cps", "The ten tenants that send the most.",
              promql(f"topk(10, {rate('oteld_tenant_received_items_total', 'tenant')})", "{{tenant}}")),
        graph("Delayed and discarded writes", "reqps", "`otelctl tenant list` shows the latest examples.",
              promql(f"topk(10, {rate('oteld_tenant_delayed_writes_total', 'tenant')})", "{{tenant}} delayed"),
              promql(f"topk(10, {rate('oteld_tenant_discarded_requests_total', 'tenant, reason')})",
                     "{{tenant}} {{reason}}")),
        graph("Discarded items", "cps", "These items are lost, except for duplicates.",
              promql(f"topk(10, {rate('oteld_tenant_discarded_items_total', 'tenant, reason')})",
                     "{{tenant}} {{reason}}")),
    ],
)
