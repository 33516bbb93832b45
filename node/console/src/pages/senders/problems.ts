// Puts the problems of senders into words.
import type { Finding } from "../../api/doctor";
import { formatCount, plural } from "../../model/format";

export type Signal = "traces" | "logs" | "metrics";

/** `signals` are those in which the problem can be seen. */
export const PROBLEMS: Record<Finding["problem"], { title: string; effect: string; signals: Signal[] }> = {
  rejected_data: { title: "Rejected data", effect: "The data is lost, unless the sender retries.", signals: [] },
  colliding_writers: {
    title: "Colliding writers",
    effect: "Gauges alternate between the processes, and deltas can be lost.",
    signals: ["metrics"],
  },
  missing_service_name: {
    title: "Missing service name",
    effect: "Unrelated programs appear as one service.",
    signals: ["traces", "logs"],
  },
  clock_skew: {
    title: "Clock skew",
    effect: "Traces look impossible, and recent data is missing from queries.",
    signals: ["traces", "logs"],
  },
  ids_in_span_names: {
    title: "Ids in span names",
    effect: "Each id becomes an operation, until the statistics overflow.",
    signals: ["traces"],
  },
  dropped_attributes: {
    title: "Dropped attributes",
    effect: "Queries do not find what the SDK dropped.",
    signals: ["traces", "logs"],
  },
  colliding_metric_names: {
    title: "Colliding metric names",
    effect: "A query adds up both metrics.",
    signals: ["metrics"],
  },
  ids_in_metric_attributes: {
    title: "Ids in metric attributes",
    effect: "Each id becomes a series, which costs memory and slows queries.",
    signals: ["metrics"],
  },
  coarse_buckets: {
    title: "Coarse buckets",
    effect: "Quantiles are wrong: the median of short durations is always about 2.5 s.",
    signals: ["metrics"],
  },
};

/** The server examines only a sample, except for rejections. */
export function describeCount({ problem, count }: Pick<Finding, "problem" | "count">): string {
  return problem === "rejected_data" ? plural(count, "request") : `at least ${formatCount(count)} affected`;
}

/** Splits a remedy so that the parts at odd indices are its settings. An unpaired backquote remains text. */
export function splitSettings(remedy: string): string[] {
  return remedy.split(/`([^`]+)`/);
}
