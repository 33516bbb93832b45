"""The queries, panels and variables that all dashboards share, built with Grafana's Foundation SDK."""

import itertools
import string

from grafana_foundation_sdk.builders import common, dashboard, logs, loki, nodegraph, prometheus
from grafana_foundation_sdk.builders import stat, table, tempo, timeseries
from grafana_foundation_sdk.models import common as style
from grafana_foundation_sdk.models import dashboard as model
from grafana_foundation_sdk.models.tempo import SearchTableType

GRID_COLUMNS = 24

# MONITORING has oteld's own metrics, and can be an external Prometheus. The other data sources are oteld's APIs.
MONITORING = style.DataSourceRef("prometheus", "${monitoring}")
METRICS = style.DataSourceRef("prometheus", "${metrics}")
LOGS = style.DataSourceRef("loki", "${logs}")
TRACES = style.DataSourceRef("tempo", "${traces}")

# `job` and `instance` are the only target labels that both self-telemetry and a scrape provide.
CLUSTER = 'job="$job"'
NODES = 'job="$job", instance=~"$node"'


# Expressions

def select(metric, where="", scope=NODES):
    return f"{metric}{{{', '.join(filter(None, [scope, where]))}}}"


def total(metric, by="", where=""):
    return sum_by(by, select(metric, where))


def rate(metric, by="", where="", scope=NODES):
    return sum_by(by, f"rate({select(metric, where, scope)}[$__rate_interval])")


def quantile(fraction, histogram, by="", where="", scope=NODES):
    buckets = rate(f"{histogram}_bucket", f"{by}, le" if by else "le", where, scope)
    return f"histogram_quantile({fraction}, {buckets})"


def sum_by(labels, expression):
    return f"sum by ({labels}) ({expression})" if labels else f"sum({expression})"


# Queries

def promql(expression, legend, source=MONITORING):
    return prometheus.Dataquery().datasource(source).expr(expression).legend_format(legend).range()


def logql(expression, legend=""):
    return loki.Dataquery().datasource(LOGS).query_type("range").expr(expression).legend_format(legend)


def traceql(query):
    return tempo.Dataquery().datasource(TRACES).query_type("traceql").query(query)


# Panels

def panel(builder, title, description, queries, height=8):
    for ref_id, query in zip(string.ascii_uppercase, queries):
        builder.with_target(query.ref_id(ref_id))
    return builder.title(title).description(description).datasource(queries[0].build().datasource).height(height)


def graph(title, unit, description, *queries):
    legend = common.VizLegendOptions().show_legend(True).display_mode(style.LegendDisplayMode.LIST)
    tooltip = common.VizTooltipOptions().mode(style.TooltipDisplayMode.MULTI).sort(style.SortOrder.DESCENDING)
    builder = timeseries.Panel().unit(unit).min(0).fill_opacity(10).legend(legend).tooltip(tooltip)
    return panel(builder, title, description, queries)


def stacked(*arguments):
    return graph(*arguments).stacking(common.StackingConfig().mode(style.StackingMode.NORMAL)).fill_opacity(40)


def number(title, unit, description, expression, **colors):
    """A current value. Each keyword is a color with its lower bound, in ascending order: `orange=1, red=2`."""
    steps = [model.Threshold(None, "text")]
    steps += [model.Threshold(bound, color) for color, bound in colors.items()]
    builder = stat.Panel().unit(unit).graph_mode(style.BigValueGraphMode.NONE)
    builder.reduce_options(common.ReduceDataOptions().calcs(["lastNotNull"]))
    builder.thresholds(dashboard.ThresholdsConfig().mode(model.ThresholdsMode.ABSOLUTE).steps(steps))
    return panel(builder, title, description, [promql(expression, title).instant()], height=4)


def state(title, description, expression, states):
    """A current value, shown as its (text, color) in `states`. A missing value is red."""
    known = model.ValueMap({str(value): model.ValueMappingResult(*shown) for value, shown in states.items()})
    missing = model.DashboardSpecialValueMapOptions(
        model.SpecialValueMatch.NULL, model.ValueMappingResult("Unknown", "red")
    )
    return number(title, "none", description, expression).mappings([known, model.SpecialValueMap(missing)])


def log_lines(title, description, expression):
    builder = logs.Panel().show_time(True).wrap_log_message(True).enable_log_details(True)
    builder.sort_order(style.LogsSortOrder.DESCENDING)
    return panel(builder, title, description, [logql(expression).max_lines(200)], height=10)


def trace_list(title, description, query):
    search = traceql(query).limit(20).table_type(SearchTableType.TRACES)
    return panel(table.Panel().show_header(True), title, description, [search], height=10)


def service_map(title, description):
    query = tempo.Dataquery().datasource(TRACES).query_type("serviceMap")
    return panel(nodegraph.Panel(), title, description, [query], height=14)


# Variables and layout

def source_variable(source):
    name = source.uid.strip("${}")
    return dashboard.DatasourceVariable(name).label(f"{name.capitalize()} source").type(source.type_val)


def label_variable(name, title, source, selector, label):
    builder = dashboard.QueryVariable(name).label(title).datasource(source).query(f"label_values({selector}, {label})")
    return builder.refresh(model.VariableRefresh.ON_TIME_RANGE_CHANGED).sort(model.VariableSort.ALPHABETICAL_ASC)


def with_all(variable):
    everything = model.VariableOption(selected=True, text="All", value="$__all")
    return variable.multi(True).include_all(True).all_value(".+").current(everything)


def node_variables():
    # Nodes of every role export `oteld_connections`.
    return [
        source_variable(MONITORING),
        label_variable("job", "Cluster", MONITORING, "oteld_connections", "job"),
        with_all(label_variable("node", "Node", MONITORING, select("oteld_connections", scope=CLUSTER), "instance")),
    ]


def page(name, title, description, variables, *lines):
    """A dashboard. Each line is a row heading, or a list of panels that share the width equally."""
    others = dashboard.DashboardLink("oteld").type(model.DashboardLinkType.DASHBOARDS).tags(["oteld"])
    builder = dashboard.Dashboard(f"oteld / {title}").uid(f"oteld-{name}").description(description).tags(["oteld"])
    builder.time("now-1h", "now").refresh("1m").tooltip(model.DashboardCursorSync.CROSSHAIR)
    # See findings/grafana-sdk-link-placement.sh.
    builder.variables(variables).link(others.keep_time(True).include_vars(True).placement(None))
    ids = itertools.count(1)
    for line in lines:
        if isinstance(line, str):
            builder.with_row(dashboard.Row(line).id(next(ids)))
            continue
        assert GRID_COLUMNS % len(line) == 0, f"{len(line)} panels do not fill a line"
        for each in line:
            builder.with_panel(each.id(next(ids)).span(GRID_COLUMNS // len(line)))
    return builder.build()
