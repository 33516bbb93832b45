// Groups series names into metrics, and finds the type and unit of each.
import { metricUnit } from "./units";

export type MetricType = "counter" | "up-down counter" | "gauge" | "histogram" | "summary" | "info";

export interface Metadata {
  name: string;
  /** A Prometheus type, such as `counter` or `unknown`. */
  type: string;
  unit: string;
  help: string;
  /** Marks an up-down counter, which Prometheus calls a gauge. */
  additive?: boolean;
}

export interface Metric {
  name: string;
  type: MetricType;
  /** See `units.ts`. */
  unit: string;
  help: string;
  /** The suffixes of its series names. A histogram with the empty suffix is native. */
  suffixes: string[];
}

const PARTS = ["_bucket", "_count", "_sum"];

/** Returns the metrics that have any of the series, by name. Without metadata, the suffixes decide the type. */
export function groupMetrics(seriesNames: string[], metadata: Metadata[]): Metric[] {
  const names = new Set(seriesNames);
  const declared = new Map(metadata.filter(({ type }) => type !== "unknown").map((entry) => [entry.name, entry]));
  const helps = new Map(metadata.map(({ name, help }) => [name, help]));

  function isDistribution(name: string): boolean {
    if (["histogram", "summary"].includes(declared.get(name)?.type ?? "")) return true;
    return ["_count", "_sum"].every((part) => names.has(name + part) && !declared.has(name + part));
  }
  function family(name: string): string {
    const part = PARTS.find((part) => name.endsWith(part));
    const base = part && name.slice(0, -part.length);
    return base && (isDistribution(base) || (part === "_bucket" && !declared.has(name))) ? base : name;
  }
  function describe(name: string): Metric {
    // OpenMetrics declares a counter or an info metric without its suffix.
    const short = declared.get(name.replace(/_(total|info)$/, ""));
    const entry = declared.get(name) ?? (short?.type === "counter" || short?.type === "info" ? short : undefined);
    const suffixes = ["", ...PARTS].filter((suffix) => names.has(name + suffix) && family(name + suffix) === name);
    const help = entry?.help ?? helps.get(name) ?? "";
    return { name, type: typeOf(name, suffixes, entry), unit: metricUnit(name, entry?.unit), help, suffixes };
  }
  return [...new Set(seriesNames.map(family))].sort().map(describe);
}

function typeOf(name: string, suffixes: string[], entry: Metadata | undefined): MetricType {
  if (entry?.type === "histogram" || suffixes.includes("_bucket")) return "histogram";
  if (entry?.type === "summary" || suffixes.includes("_count")) return "summary";
  // .NET declares these current values as counters.
  if (/^dotnet_thread_pool_(queue_length|thread_count)_total$/.test(name)) return "up-down counter";
  if (entry ? entry.type === "counter" : name.endsWith("_total")) return "counter";
  if (entry?.type === "info" || name.endsWith("_info")) return "info";
  return entry?.additive ? "up-down counter" : "gauge";
}

/** Tests whether a metric has every word of a search. A word may be written as in OpenTelemetry, with dots. */
export function matchesSearch({ name, type, help }: Metric, search: string): boolean {
  const normalize = (text: string) => text.toLowerCase().replaceAll(".", "_");
  const text = normalize(`${name} ${type} ${help}`);
  return normalize(search)
    .split(/\s+/)
    .every((word) => text.includes(word));
}
