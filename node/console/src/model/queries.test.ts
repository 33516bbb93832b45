// Tests the builders of LogQL, TraceQL and PromQL queries.
import { expect, test } from "@playwright/test";
import * as logql from "./logql";
import * as promql from "./promql";
import * as traceql from "./traceql";

test("filters round-trip, and a field cannot carry query syntax", () => {
  const valid = ["a=b", "a!=", "a=x!=y\nz", "注文=1"];
  expect(logql.parseFilters([...valid, "a", "a | b=c"]).map(logql.encodeFilter)).toEqual(valid);
});

test("exclusions accumulate, and an inclusion replaces them", () => {
  const add = (...texts: string[]) => logql.parseFilters(texts).reduce(logql.addFilter, []).map(logql.encodeFilter);
  expect(add("a=1", "a!=1", "a!=2")).toEqual(["a!=1", "a!=2"]);
  expect(add("b=1", "a!=1", "a=2")).toEqual(["b=1", "a=2"]);
});

test("a service filter becomes the stream selector, unless the user wrote one", () => {
  const filters = [logql.equals("service_name", "web")];
  expect(logql.buildLogQuery({ filters, text: 'a."' })).toBe('{service_name="web"}\n|~ "(?i)a\\\\.\\""');
  expect(logql.buildLogQuery({ filters, query: '{a="b"}' })).toBe('{a="b"}\n| service_name="web"');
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

test("the suggested query suits the metric's type and series", () => {
  const suggest = (type: string, ...series: string[]) => promql.suggestQuery({ name: "x", type }, new Set(series));
  expect(suggest("gauge", "x")).toBe("x");
  expect(suggest("counter", "x_total")).toBe("sum by (job) (rate(x_total[5m]))");
  expect(suggest("histogram", "x_count", "x_bucket")).toBe(
    "histogram_quantile(0.95, sum by (job, le) (rate(x_bucket[5m])))",
  );
  expect(suggest("histogram", "x_count", "x")).toBe("histogram_quantile(0.95, sum by (job) (rate(x[5m])))");
  expect(suggest("gauge", "y")).toBeUndefined();
});

test("a numeric status code matches integers and strings", () => {
  const query = (value: unknown) => traceql.attributeQuery("span", "http.status_code", value);
  for (const value of [500, "500"])
    expect(query(value)).toBe('{ span.http.status_code = 500 || span.http.status_code = "500" }');
  expect(query("UNAVAILABLE")).toBe('{ span.http.status_code = "UNAVAILABLE" }');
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
