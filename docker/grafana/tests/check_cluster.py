"""Runs the queries of all dashboards, links and alert rules against a real cluster: check_cluster.py BINARIES."""

import pathlib
import re
import signal
import sys
import tempfile
import threading

import traffic
from files import DASHBOARDS, GRAFANA, PROMETHEUS, RULES, panels
from grafana import Prometheus, finite_values, interpolate, provisioned
from servers import NODES, Servers, eventually

# These panels show faults, momentary load or features that the traffic does not use. They need samples, which may
# all be zero. Every other panel needs a value other than zero.
MAY_BE_ZERO = {
    "cluster": ["Unreachable nodes", "Shards without quorum", "Under-replicated shards", "Failed requests",
                "Store faults", "Remaining snapshot transfer"],
    "ingest": ["Failed writes", "Rejected items", "Denied requests", "Ingest memory usage",
               "Delayed and discarded writes", "Discarded items"],
    "storage": ["Failed background rounds", "Object store errors", "Missing or corrupt objects", "Block cache lookups",
                "Downloads"],
    "queries": ["Failed and partial queries", "Slow queries", "Concurrency", "Query memory", "Refused queries",
                "Failed and skipped evaluations", "Delivery to Alertmanager"],
    "overhead": ["Spans dropped by sampling"],
}
# These rules depend on the speed and the free space of the test machine. The unit tests cover their thresholds.
MACHINE_RULES = {"OteldWritesSlow", "OteldDiskSlow", "OteldQueriesSlow", "OteldDiskFillingUp", "OteldRulesSlow",
                 "OteldNodeSlow"}


# Dashboards

def resolve_variables(dashboard, servers, monitoring, select_all):
    """Returns the data sources by reference, and the variables with either "All" or each value selected."""
    sources, variables = {}, {}
    for variable in dashboard["templating"]["list"]:
        name = variable["name"]
        if variable["type"] == "datasource":
            default = provisioned(f"oteld-{variable['query']}", servers.front["query"])
            sources[f"${{{name}}}"] = monitoring if name == "monitoring" else default
            continue
        options = sources[variable["datasource"]["uid"]].options(interpolate(variable["query"], variables))
        assert name != "node" or len(options) == len(NODES), f"nodes: {options}"
        assert name != "service" or set(traffic.SERVICES) <= set(options), f"services: {options}"
        if variable["multi"]:
            variables[name] = variable["allValue"] if select_all else options
        else:
            (variables[name],) = options
    return sources, variables


def check_panel(panel, sources, variables, may_be_zero):
    results = [sources[target["datasource"]["uid"]].run(target, variables) for target in panel["targets"]]
    for target, values in zip(panel["targets"], results):
        assert values, f"no data: {target}"
    assert may_be_zero or any(map(any, results)), "all values are zero"


def check_dashboards(servers, mode, monitoring):
    for name, dashboard in DASHBOARDS.items():
        for select_all in (True, False):
            resolved = eventually(f"{mode}, {name}", resolve_variables, dashboard, servers, monitoring, select_all)
            for panel in panels(dashboard):
                may_be_zero = panel["title"] in MAY_BE_ZERO.get(name, [])
                eventually(f"{mode}, {name}, {panel['title']}", check_panel, panel, *resolved, may_be_zero)
        print(f"ok: {mode}: the {len(panels(dashboard))} panels of the {name} dashboard have data")


def check_state_panel(monitoring, expected):
    (panel,) = [panel for panel in panels(DASHBOARDS["cluster"]) if panel["title"] == "State"]
    texts = panel["fieldConfig"]["defaults"]["mappings"][0]["options"]
    shown = [texts[str(int(value))]["text"] for value in monitoring.run(panel["targets"][0], {"job": "oteld"})]
    assert shown == [expected], f"the State panel shows {shown}"


# Links

def span_link(link, query, trace_id, span):
    """Returns the query and the time range of a link from a span."""
    attributes, start = span
    tags = ", ".join(f'{tag["value"]}="{attributes[tag["key"]]}"' for tag in link.get("tags", []))
    before, after = (60 * int(link[key].removesuffix("m")) for key in ("spanStartTimeShift", "spanEndTimeShift"))
    query = interpolate(query, {"__tags": tags, "__span.traceId": trace_id})
    return {"query": query, "start": start + before, "end": start + after}


def check_links(address):
    """Follows an exemplar to its trace, and from there to the metrics, the logs and back to the trace."""
    metrics = provisioned("oteld-prometheus", address)
    (link,) = metrics.settings["exemplarTraceIdDestinations"]
    trace_id = metrics.exemplars("http_server_request_duration_seconds_bucket")[0]["labels"][link["name"]]
    tempo = metrics.destination(link)
    spans = tempo.spans(trace_id)
    assert len(spans) == 3, f"exemplar to trace: {spans}"

    link = tempo.settings["tracesToMetrics"]
    for each in link["queries"]:
        request = span_link(link, each["query"], trace_id, spans[0])
        result = tempo.destination(link).post("query_range", step=60, **request)["result"]
        assert any(finite_values(result)), f"trace to metrics: {request}"

    for traces, service_count in [(tempo, 1), (provisioned("oteld-jaeger", address), len(traffic.SERVICES))]:
        link = traces.settings["tracesToLogsV2"]
        assert link["customQuery"], "Grafana ignores the query"
        logs = traces.destination(link)
        lines = logs.line_labels(**span_link(link, link["query"], trace_id, traces.spans(trace_id)[0]))
        assert len({labels["service_name"] for labels in lines}) == service_count, f"trace to logs: {lines}"
        (field,) = logs.settings["derivedFields"]
        linked = {interpolate(field["url"], {"__value.raw": labels[field["matcherRegex"]]}) for labels in lines}
        assert linked == {trace_id} and logs.destination(field).spans(trace_id), f"log to trace: {linked}"


# Alert rules

def check_rule_list(metrics):
    """Grafana lists the rules of a server without `features` read-only, and does not use a ruler API."""
    assert metrics.settings["manageAlerts"] and "features" not in metrics.get("status/buildinfo")
    rules = [(rule["name"], rule["state"]) for group in metrics.get("rules")["groups"] for rule in group["rules"]]
    assert rules == [("Pending", "pending")], rules


def check_rule_inputs(monitoring, rule):
    monitoring.instant(rule["expr"])
    grouping = re.findall(r"by \(([^)]+)\)", rule["expr"])
    labels = {label for names in grouping for label in names.split(", ")}
    for selector in re.findall(r"\boteld_\w+(?:\{[^}]*\})?", rule["expr"]):
        result = monitoring.instant(selector)
        assert result, f"no series match {selector}"
        assert labels <= set(result[0]["metric"]), f"{selector} lacks one of {labels}"


def check_alerts(monitoring, expected, ignored):
    # With short ranges, the errors of the cluster's startup expire within the test.
    queries = {name: re.sub(r"\[\d+[mh]\]", "[15s]", RULES[name]["expr"]) for name in RULES.keys() - ignored}
    active = {name for name, query in queries.items() if monitoring.instant(query)}
    assert active == expected, f"unexpected {sorted(active - expected)}, missing {sorted(expected - active)}"


def expect(mode, monitoring, state, alerts, ignored=MACHINE_RULES):
    eventually(f"{mode}, {state}", check_state_panel, monitoring, state)
    eventually(f"{mode}, {state}", check_alerts, monitoring, alerts, ignored)
    print(f"ok: {mode}: {state}, with the alerts {sorted(alerts)}")


def check(servers):
    pushed = ("self-telemetry", provisioned("oteld-prometheus", servers.front["query"]))
    scraped = ("scrape", Prometheus(servers.prometheus))
    for mode, monitoring in (pushed, scraped):
        check_dashboards(servers, mode, monitoring)
        for name, rule in RULES.items():
            eventually(f"{mode}, {name}", check_rule_inputs, monitoring, rule)
        print(f"ok: {mode}: the metrics and labels of {len(RULES)} rules exist")
        expect(mode, monitoring, "Healthy", set())
    eventually("links", check_links, servers.front["query"])
    print("ok: the links between metrics, traces and logs return data")
    eventually("rule list", check_rule_list, pushed[1])
    print("ok: the data source lists the rules")

    servers.processes[NODES[2]].kill()
    alerts = {"OteldNodeUnreachable", "OteldShardsUnderReplicated"}
    expect(*pushed, "Degraded", alerts)
    expect(*scraped, "Degraded", alerts | {"OteldScrapeFailing"})

    # Without a quorum, the cluster cannot store its own telemetry. Only the scrape sees this outage.
    servers.processes[NODES[1]].kill()
    alerts = {"OteldShardsWithoutQuorum", "OteldMetaWithoutLeader", "OteldWritesFailing", "OteldRulesFailing"}
    expect(*scraped, "Unavailable", alerts, ignored=RULES.keys() - alerts)


def main():
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    with tempfile.TemporaryDirectory() as work:
        servers, stopped = Servers(pathlib.Path(sys.argv[1]), pathlib.Path(work)), threading.Event()
        try:
            servers.start()
            eventually("backfill", traffic.backfill, servers.front)
            eventually("backup", servers.otelctl, "backup", f"{work}/backup")
            servers.otelctl("rules", "check", PROMETHEUS / "alerts.yaml")
            eventually("rules", servers.otelctl, "rules", "load", GRAFANA / "tests/rules.yaml")
            threading.Thread(target=traffic.run, args=(servers.listen.values(), stopped), daemon=True).start()
            check(servers)
        except BaseException:
            servers.print_logs()
            raise
        finally:
            stopped.set()
            servers.stop()


if __name__ == "__main__":
    main()
