// The thresholds and the rules of the usual alerts.
import { expect, test } from "@playwright/test";
import { parseExpression } from "./alert";
import { templateText } from "./alert";
import {
  parseUsualRule,
  suggestErrorPercent,
  suggestIdleMinutes,
  suggestLatencyMs,
  USUAL_KINDS,
  usualName,
  usualRule,
} from "./usual";

const calm = (value: number) => Array<number>(30).fill(value);

test("a threshold lies above the usual values and below an incident", () => {
  expect(suggestErrorPercent([])).toBe(5);
  expect(suggestErrorPercent([...calm(0), 0.003])).toBe(5);
  expect(suggestErrorPercent([...calm(0), 0.03])).toBe(1.5);
  expect(suggestErrorPercent([...calm(0.001), ...calm(0.4)])).toBe(5);
  expect(suggestErrorPercent(calm(0.04))).toBe(8);
  expect(suggestErrorPercent(calm(0.25))).toBe(5);
  expect(suggestLatencyMs(calm(0.006))).toBe(100);
  expect(suggestLatencyMs([...calm(0.006), 0.08])).toBe(40);
  expect(suggestLatencyMs([...calm(0.4), ...calm(3)])).toBe(800);
});

test("a service with pauses may be idle for longer", () => {
  expect(suggestIdleMinutes([null, null, null, 1, 0, 1, 0, 0, 0, null])).toBe(5);
  expect(suggestIdleMinutes([1, 0, 0, null, null, 1])).toBe(12);
});

test("the rules of errors and latency can be edited as thresholds", () => {
  expect(parseExpression("promql", usualRule("errors", "a", 0.7).expr)?.threshold).toBe(0.007);
  expect(parseExpression("promql", usualRule("latency", "a", 250).expr)?.threshold).toBe(0.25);
});

test("a service's name cannot change a query or a template", () => {
  const { expr, summary } = usualRule("anomaly", '"{{ 1 }}', 0);
  expect(expr).toBe('oteld_anomaly_score{service="\\"{{ 1 }}"} > 0');
  expect(summary).toBe('"{{ "{{" }} 1 }} has an anomaly');
});

test("the threshold of a usual alert can be read from its rule", () => {
  const service = "{{ pay";
  const thresholds = { errors: 0.7, latency: 333, traffic: 7.5, anomaly: 0 };
  for (const kind of USUAL_KINDS) {
    const { expr, summary } = usualRule(kind, service, thresholds[kind]);
    const labels = { service_name: templateText(service) };
    const rule = { name: usualName(kind, service), query: expr, labels, annotations: { summary } };
    expect(parseUsualRule(rule)).toEqual({ kind, service, threshold: thresholds[kind] });
    expect(parseUsualRule({ ...rule, query: `2 * ${expr}` })).toBeUndefined();
  }
});
