// The charts of senders that deviate from the semantic conventions.
import { expect, test } from "@playwright/test";
import { groupMetrics } from "../../model/metrics";
import { selectionUnit } from "../metrics/selection";
import { HOST_CHARTS, presentCharts, SERVICE_CHARTS } from "./conventions";

function charts(types: Record<string, string>): string[] {
  const metadata = Object.entries(types).map(([name, type]) => ({ name, type, unit: "", help: "" }));
  const metrics = groupMetrics(Object.keys(types), metadata);
  return [...Object.values(SERVICE_CHARTS), HOST_CHARTS]
    .flatMap((section) => presentCharts(section, metrics))
    .map((chart) => `${chart.title}: ${chart.fn} ${selectionUnit(chart)}`.trim());
}

test("the host metrics of Node.js are in bytes, although they have no unit", () => {
  expect(
    charts({ process_memory_usage: "gauge", system_memory_usage: "gauge", system_network_io_total: "counter" }),
  ).toEqual(["Process memory: sum bytes", "Host memory: avg bytes", "Host network: rate bytes/s"]);
});

test("the queue length of .NET is not a rate, although it is a counter", () => {
  expect(charts({ dotnet_thread_pool_queue_length_total: "counter" })).toEqual([".NET thread pool queue: sum"]);
});
