// Tests the extension of spanset queries.
import { expect, test } from "@playwright/test";
import { durationHistogramInput, fieldSyntax, histogramField, withCondition, withStage } from "./spansets";

test("a condition joins a single filter, and follows any other query", () => {
  const cases = {
    "{ }": "{ c }",
    '{ a || b = "}" } | select(.x)': '{ (a || b = "}") && c } | select(.x)',
    "{ a } >> { b }": "{ a } >> { b } | { c }",
    "{ a } | count() > 2": "{ a } | count() > 2 | { c }",
  };
  for (const [query, expected] of Object.entries(cases)) expect(withCondition(query, "c")).toBe(expected);
});

test("comments and hints do not swallow a stage", () => {
  expect(withStage('{ .url = "http://a" } with (most_recent=true) // note', "rate()")).toBe(
    '{ .url = "http://a" } | rate()',
  );
});

test("histograms are recognized outside strings", () => {
  expect(durationHistogramInput("{ a } | histogram_over_time( duration )")).toBe("{ a }");
  expect(durationHistogramInput("{ a } | histogram_over_time(duration) by (name)")).toBeUndefined();
  expect(histogramField("{ a } | histogram_over_time(span.size) by (name)")).toBe("span.size");
  expect(histogramField('{ name = "| histogram_over_time(duration)" } | rate()')).toBeUndefined();
});

test("unusual attribute names are quoted", () => {
  expect(["span.my key", "span.a.b", "name"].map(fieldSyntax)).toEqual(['span."my key"', "span.a.b", "name"]);
});
