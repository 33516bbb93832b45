// The units of charts, with Prometheus' names: `bytes`, `seconds`, `ratio` or any other word, and `/s` for a rate.
import { formatBytes, formatDuration, formatNumber } from "./format";
import { DAY, HOUR, MINUTE, SECOND } from "./time";

export const PER_SECOND = "/s";

/** The units that a user can select, with their labels. */
export const UNIT_CHOICES: [unit: string, label: string][] = [
  [PER_SECOND, "Per second"],
  ["bytes", "Bytes"],
  ["bytes/s", "Bytes per second"],
  ["seconds", "Seconds"],
  ["milliseconds", "Milliseconds"],
  ["ratio", "Ratio (0 to 1)"],
  ["percent", "Percent (0 to 100)"],
];

const MILLIS_PER_UNIT = new Map(
  Object.entries({ nanoseconds: 1e-6, microseconds: 1e-3, milliseconds: 1, seconds: SECOND }),
);

/** OpenTelemetry's units, from UCUM. `1` is absent because senders use it for both ratios and counts. */
const UCUM = new Map(
  Object.entries({
    ns: "nanoseconds",
    us: "microseconds",
    ms: "milliseconds",
    s: "seconds",
    By: "bytes",
    "%": "percent",
    Cel: "celsius",
    Hz: "hertz",
    W: "watts",
    J: "joules",
    V: "volts",
    A: "amperes",
  }),
);

const SYMBOLS = new Map(
  Object.entries({ celsius: "°C", hertz: "Hz", watts: "W", joules: "J", volts: "V", amperes: "A" }),
);

const NAME_SUFFIX = new RegExp(`(?:_(${[...UCUM.values(), "ratio"].join("|")}))?(_per_second)?(?:_total)?$`);

/** Formats a value. The empty unit is a plain number. */
export function formatUnit(value: number, unit = ""): string {
  if (unit.endsWith(PER_SECOND)) return formatUnit(value, unit.slice(0, -PER_SECOND.length)) + PER_SECOND;
  if (value < 0) return `-${formatUnit(-value, unit)}`;
  const millis = MILLIS_PER_UNIT.get(unit);
  if (millis) return formatPeriod(value * millis);
  if (unit === "bytes") return formatBytes(value);
  if (unit === "ratio" || unit === "percent") return `${formatNumber(unit === "ratio" ? value * 100 : value)}%`;
  return `${formatNumber(value)} ${SYMBOLS.get(unit) ?? unit}`.trimEnd();
}

function formatPeriod(millis: number): string {
  if (millis >= 2 * DAY) return `${formatNumber(millis / DAY)} d`;
  return millis > 0 && millis < 1e-3 ? `${formatNumber(millis * 1e6)} ns` : formatDuration(millis);
}

/** Returns the distances between axis ticks that give round labels, or nothing if decimal ones do. */
export function tickSteps(unit = ""): number[] | undefined {
  const base = unit.replace(/\/s$/, "");
  if (base === "bytes") return Array.from({ length: 80 }, (_, index) => 2 ** (index - 20));
  const millis = MILLIS_PER_UNIT.get(base);
  if (!millis) return undefined;
  const decimal = (from: number, count: number) =>
    Array.from({ length: count }, (_, index) => [1, 2, 5].map((digit) => digit * 10 ** (from + index))).flat();
  const steps = [
    ...decimal(-9, 13),
    ...[10, 15, 30].map((count) => count * SECOND),
    ...[1, 2, 5, 10, 15, 30].map((count) => count * MINUTE),
    ...[1, 2, 3, 6, 12].map((count) => count * HOUR),
    ...decimal(0, 9).map((count) => count * DAY),
  ];
  // uPlot ignores a fraction with a rounding error.
  return steps.map((step) => Number((step / millis).toPrecision(12)));
}

/** Returns the unit of a metric's values, from the unit in its metadata or else from its name. */
export function metricUnit(name: string, declared = ""): string {
  // A recording rule is named `level:metric:operations`.
  const [, metric = name, operations = ""] = name.split(":");
  const isRate = /(^|_)i?rate/.test(operations);
  // A point in time is not a duration, and a quotient has lost the unit of its metric.
  if (/(timestamp(_in)?|(start|boot|last_gc|^node)_time)_seconds$/.test(metric)) return "";
  if (/(^|_)ratio/.test(operations)) return "ratio";
  // The host metrics of Node.js lack their unit.
  if (!declared && /^((process|system)_memory_usage|system_network_io_total)$/.test(name)) return "bytes";
  const [, suffix = "", perSecond] = NAME_SUFFIX.exec(metric) ?? [];
  const [numerator = "", denominator] = declared.split("/");
  if (denominator !== undefined && denominator !== "s") return "";
  // Every gauge with the unit `1` gets the suffix `_ratio`, even if it counts something.
  const isCount = suffix === "ratio" && /(count|size|length|depth|threads|connections|requests)_ratio$/.test(metric);
  const base = UCUM.get(numerator) ?? (isCount ? "" : suffix);
  const isQuantile = /quantile|mean|(^|_)p\d/.test(operations);
  return base + (denominator || perSecond || (isRate && !isQuantile) ? PER_SECOND : "");
}

/** Returns the unit of the rate of a value. */
export function rateUnit(unit: string): string {
  return unit.endsWith(PER_SECOND) ? "" : unit + PER_SECOND;
}
