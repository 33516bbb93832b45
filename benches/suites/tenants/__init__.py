"""Measure the cost of securing tenants, the isolation between them, and the cost of many small ones.

    benches/run.py tenants cost
    benches/run.py tenants isolation --row everything
    benches/run.py tenants widths --widths 0 4 16

Measurements:
  cost       The ingest CPU of TLS, tokens and redaction on three nodes.
  isolation  A quiet tenant's latency alone, and while another tenant floods on 64 connections per kind of request.
             The quiet tenant has one alerting rule, which is due every second. Its lateness is the time from a
             scheduled evaluation until /api/v1/rules shows that or a later one as successful. It is an upper bound,
             because the client polls between its other requests. In the row `everything`, the flooding tenant has
             limits, sends both heavy queries and writes, and has 100 heavy console alerts of up to 1,000 series each.
  widths     Small tenants on a new cluster per value of `meta.tenant_width`. The clusters and the counters are those
             of the suite `cluster`: 64 shards, three replicas, no service statistics and no rollups. Each tenant has
             its own seed for otelgen and metricload, and uses one front. The tenants take turns to send gzipped
             requests. Ingest includes the flush and the full compaction. Queries run on the compacted data, without
             the result cache, after one round that fills the other caches. Fails if a tenant's result is empty,
             partial, or differs between widths. Net CPU excludes the rate of the idle cluster; gross CPU includes it.
             At the default size, a tenant's metrics are 20 scrapes of 150 series of one pod.
"""

from harness.command import positive
from suites.tenants import cost, isolation, widths

MEASUREMENTS = {"cost": cost, "isolation": isolation, "widths": widths}


def add_options(add):
    add("measurement", choices=MEASUREMENTS, help="select the measurement")
    add("--items", type=positive, help="load this many items per signal and tenant [1000000; widths: 2000]")
    add("--nodes", type=positive, help="run this many nodes [isolation: 1; widths: 24]")
    add("--small-requests", type=int, default=3000, metavar="N", help="cost: send this many [%(default)s]")
    add("--seconds", type=float, default=8, help="isolation: make each quiet period and flood this long [%(default)s]")
    add("--row", choices=isolation.FLOODS, action="append", help="isolation: run only this flood; repeatable")
    add("--widths", type=int, nargs="+", default=[0, 4], metavar="N", help="widths: compare these; 0 is all [0 4]")
    add("--tenants", type=positive, default=200, help="widths: load this many tenants [%(default)s]")
    add("--request-items", type=positive, default=200, help="widths: send this many items per request [%(default)s]")
    add("--connections", type=positive, default=4, help="widths: keep this many writes in flight [%(default)s]")
    add("--repeat", type=positive, default=2, help="widths: run each query this often per tenant [%(default)s]")
    add("--timeout", type=positive, default=60, help="widths: cancel a query after this many seconds [%(default)s]")
    add("--idle-seconds", type=positive, default=8, help="widths: measure the rate to subtract this long [%(default)s]")


def run(options):
    measurement = MEASUREMENTS[options.measurement]
    for name, value in measurement.DEFAULTS.items():
        if getattr(options, name) is None:
            setattr(options, name, value)
    measurement.run(options)
