// Tests the units of charts.
import { expect, test } from "@playwright/test";
import { formatUnit, metricUnit, tickSteps } from "./units";

test("values are scaled to their unit", () => {
  const cases: [number, string, string][] = [
    [300 * 2 ** 20, "bytes", "300 MiB"],
    [-2048, "bytes/s", "-2 KiB/s"],
    [0.25, "seconds", "250 ms"],
    [2500, "milliseconds", "2.5 s"],
    [40, "nanoseconds", "40 ns"],
    [864_000, "seconds", "10 d"],
    [0.0004, "ratio", "0.04%"],
    [12, "percent", "12%"],
    [2.5, "/s", "2.5/s"],
    [21, "celsius", "21 °C"],
    [2, "constructor", "2 constructor"],
    [1500, "", "1.5K"],
  ];
  for (const [value, unit, text] of cases) expect(formatUnit(value, unit)).toBe(text);
});

test("the unit comes from the metadata, or else from the name", () => {
  const cases: [name: string, declared: string, unit: string][] = [
    ["latency", "ms", "milliseconds"],
    ["speed_bytes_per_second", "By/s", "bytes/s"],
    ["cost_seconds_per_byte", "s/By", ""],
    ["node_cpu_seconds_total", "", "seconds"],
    ["cpu_utilization_ratio", "1", "ratio"],
    ["thread_count_ratio", "1", ""],
    ["connections", "{connection}", ""],
    ["process_start_time_seconds", "s", ""],
    ["service:request_duration_seconds:p95", "", "seconds"],
    ["job:sent_bytes:rate5m", "", "bytes/s"],
    ["job:latency_seconds:ratio_rate5m", "", "ratio"],
  ];
  for (const [name, declared, unit] of cases) expect(metricUnit(name, declared), name).toBe(unit);
});

test("axis ticks are round in the displayed unit", () => {
  expect(tickSteps("bytes/s")).toContain(2 ** 20);
  expect(tickSteps("seconds")).toEqual(expect.arrayContaining([0.0002, 60, 3600]));
  expect(tickSteps("seconds")).not.toContain(100);
});
