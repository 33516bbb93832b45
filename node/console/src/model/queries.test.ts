// Tests the builders of LogQL, TraceQL and PromQL queries.
import { expect, test } from "@playwright/test";
import * as logql from "./logql";
import * as promql from "./promql";
import * as traceql from "./traceql";

test("the source of a line becomes a query, and a field cannot carry query syntax", () => {
  const source = logql.encodeSource({ host_name: 'a="b', service_name: "web", region: "north" });
  expect(logql.sourceQuery([...source, "a | b=c", "host_name"])).toBe('{service_name="web"} | host_name="a=\\"b"');
});

test("comments and strings do not affect the kind of a query", () => {
  expect(["", '# rate\n({a="b"})', 'rate({a="b"}[1m])'].map(logql.isMetricQuery)).toEqual([false, false, true]);
  const queries = ['{ name = "| rate()" } || { }', "{ } | count() > 1", "{ } | rate()"];
  expect(queries.map(traceql.isMetricQuery)).toEqual([false, false, true]);
});

test("unusual names are quoted", () => {
  expect(traceql.attributeQuery("span", "a b", "c")).toBe('{ span."a b" = "c" }');
  expect(promql.metricSelector("注文.数", ['a="b"'])).toBe('{"注文.数", a="b"}');
  expect(promql.pairSelector("a.b=c=d")).toBe('{"a.b"="c=d"}');
});

test("the unit of a PromQL query is known only if no step can change it", () => {
  const cases = {
    'sum by (job) (memory_bytes{path="a/b"})': "bytes",
    "topk(3, sum(rate(sent_bytes_total[5m] offset 1h)) by (job))": "bytes/s",
    "histogram_quantile(0.95, sum by (le) (rate(wait_seconds_bucket[5m])))": "seconds",
    "sum(rate(wait_seconds_count[5m]))": "/s",
    "histogram_count(rate(wait_seconds[5m]))": "/s",
    "memory_bytes / 1024": "",
    "count(memory_bytes)": "",
    "memory_bytes or wait_seconds": "",
  };
  for (const [query, unit] of Object.entries(cases)) expect(promql.queryUnit(query), query).toBe(unit);
});

test("a semi-join keeps the meaning of a typed query", () => {
  const join = (query: string) => traceql.inLogs(query, "L").replace("trace:id in logs(`L`)", "J");
  expect(join("{}")).toBe("{ J }");
  expect(join('{ .a = "}||//" }')).toBe('{ .a = "}||//" && J }');
  expect(join("{ .a || .b } | rate()")).toBe("{ (.a || .b) && J } | rate()");
  for (const query of ["{ .a } >> { .b }", "{ .a } // b"]) expect(join(query)).toBe(`${query}\n| { J }`);
  expect(logql.inTraces('{a="b"} # c', "{ .a = `b` }")).toBe('{a="b"} # c\n| trace_id in traces("{ .a = `b` }")');
});

test("the fields of select() have the keys of the response", () => {
  const query = '{ name = "| select(.x)" } | select(span.user.id, resource."a, b)") | select(.c,span:kind)';
  expect(traceql.selectedFields(query).map(({ key }) => key)).toEqual(["user.id", "a, b)", "c", "kind"]);
});
