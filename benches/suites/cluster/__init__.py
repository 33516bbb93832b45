"""Measure how the cost of ingest, queries and rebalancing grows with the number of nodes.

    benches/run.py cluster --oteld old=/tmp/oteld --oteld new=target/release/oteld
    benches/run.py cluster --part ingest --nodes 3 --nodes 9 --signal traces --size large --fronts one

Each measurement gets a new cluster with 64 shards and three replicas (one on a single node). Every node is a front and
a storage node, and the first three form the meta group. Load starts when the shards are placed and the nodes are idle.
Service statistics and rollups are disabled, except in the part `idle`. The data comes from otelgen and metricload.

Parts:
  ingest        Sends gzipped OTLP/HTTP requests that were encoded in advance, to one front or to all in turn. A large
                request has 1,000 items, like that of a Collector. A small one has 10, usually of one pod. An item is a
                span, a log record or a data point. Fails unless a query then counts every item.
  queries       Runs eight queries on flushed data, without the result cache, --repeat times on every front. Fails if a
                result is partial, or differs between clusters.
  disturbances  Sends small queries at a fixed rate and light writes to the first node, while another node is slow,
                is frozen, joins or is drained. Latency counts from the scheduled start. Needs at least three nodes.
                Fails if a result differs from the quiet one without being marked as partial.
  networks      Connects the nodes through each network of `jepsen-lite proxy`, which must be in --bin. Measures the
                bytes between zones during a load, and then the latency of writes, of repeated small queries, and of
                word counts that the front has not seen. On two networks, three more nodes then join. Fails if a
                result is partial or wrong.
  rebalance     Loads three nodes and adds six, regardless of --nodes. The cost includes starting them and polling the
                status. The segment bytes that change owner are estimated from the share of replicas that moved.
  recovery      Restores a backup, and imports a tiered bucket, into empty clusters of the same size. The cost includes
                otelctl. Fails unless all data is tiered, and a query counts every item.
  idle          Measures an empty cluster.

Counters:
  CPU           User and system time of all nodes.
  bytes         TCP payload in both directions of all connections to the nodes' `listen.node` ports, as `ss` reports it.
                This includes HTTP/2 framing, Raft, and any connection of a node to itself. A connection that closes
                loses the traffic since its last reading, and causes a warning.
  messages      TCP segments with payload on those connections. On loopback, that is about one per write of up to 64 KiB.
  fsyncs        WAL group commits of all nodes (`oteld_store_wal_groups_total`).

CPU, bytes and messages are net values unless they are called gross: the rate of the idle cluster, multiplied by the
elapsed time, is subtracted. Ratios use net values. Ingest counts bytes, messages and fsyncs until the end of the flush.
"""

from harness.command import add_query_options, positive
from harness.load import SIGNALS
from suites.cluster import disturbances, idle, ingest, networks, queries, rebalance, recovery
from suites.cluster.workload import REQUEST_ITEMS

PARTS = {
    "ingest": ingest,
    "queries": queries,
    "disturbances": disturbances,
    "networks": networks,
    "rebalance": rebalance,
    "recovery": recovery,
    "idle": idle,
}
DEFAULT_NODES = (1, 3, 9, 24)


def add_options(add):
    add_query_options(add)
    add("--part", choices=PARTS, action="append", help="run only this part; repeatable")
    add("--nodes", type=positive, action="append", help="run a cluster of this size; repeatable [1, 3, 9, 24]")
    add("--items", type=positive, default=500_000, help="send about this many items per signal [%(default)s]")
    add("--small-items", type=positive, default=30_000, help="send about this many in small requests [%(default)s]")
    add("--signal", choices=SIGNALS, action="append", help="ingest: send only this signal; repeatable")
    add("--size", choices=REQUEST_ITEMS, action="append", help="ingest: send only requests of this size")
    add("--fronts", choices=ingest.FRONTS, action="append", help="ingest: send only to one front, or only to all")
    add("--connections", type=positive, default=4, help="keep this many write requests in flight [%(default)s]")
    add("--network", choices=networks.NETWORKS, action="append", help="networks: use only this one; repeatable")
    # The default starts no flush. All replicas would flush at once on the same cores, which would decide the p99.
    add("--write-spans", type=positive, default=10, help="networks: send this many spans per write [%(default)s]")
    add("--query-rate", type=positive, default=10, help="disturbances, networks: queries a second [%(default)s]")
    add("--seconds", type=positive, default=20, help="disturbances, networks, idle: measure this long [%(default)s]")
    add("--idle-seconds", type=positive, default=4, help="measure the rate to subtract this long [%(default)s]")


def run(options):
    options.nodes = sorted(set(options.nodes or DEFAULT_NODES))
    for name in options.part or PARTS:
        print(f"## {name}\n", flush=True)
        PARTS[name].run(options)
