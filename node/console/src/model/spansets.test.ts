// Tests the extension of spanset queries.
import { expect, test } from "@playwright/test";
import {
  durationHistogramInput,
  fieldSyntax,
  histogramField,
  sampleHint,
  withCondition,
  withHint,
  withMetricStage,
  withStage,
} from "./spansets";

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

test("a hint joins the existing hints", () => {
  const cases = {
    "{ } | rate()": "{ } | rate() with(sample=true)",
    "{ } | rate() with ( )": "{ } | rate() with(sample=true)",
    '{ } | rate() with (a=1, b="x, y)") // note': '{ } | rate() with(a=1, b="x, y)", sample=true)',
    '{ name = "with(a=1)" } | rate() // with(b=2)': '{ name = "with(a=1)" } | rate() with(sample=true)',
  };
  for (const [query, expected] of Object.entries(cases)) expect(withHint(query, "sample=true")).toBe(expected);
});

test("the sample hint is recognized outside strings and comments", () => {
  expect(sampleHint("{ } | rate() with(a=1, sample = false) // note")).toBe("sample = false");
  expect(sampleHint('{ } | rate() with(span_sample=1, a="b, sample=true")')).toBeUndefined();
  expect(sampleHint("{ } | rate() // with(sample=true)")).toBeUndefined();
});

test("the charts of a search keep its sample hint", () => {
  expect(withMetricStage("{ } with(most_recent=true, sample=false)", "rate()")).toBe("{ } | rate() with(sample=false)");
  expect(durationHistogramInput("{ } | histogram_over_time(duration) with(sample=true)")).toBe("{ } with(sample=true)");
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
