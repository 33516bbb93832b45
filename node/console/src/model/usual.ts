// The usual alerts of a service: their rules, and thresholds that suit its recent requests.
import { quantileOf, templateText } from "./alert";
import { shortenName } from "./board";
import type { Labels, Series } from "./series";
import { durationLiteral } from "./source";
import { latencyQuantile, STATISTICS_LAG_MAX, sumRequests } from "./statistics";
import { quote } from "./syntax";
import { MINUTE } from "./time";

export const USUAL_KINDS = ["errors", "latency", "traffic", "anomaly"] as const;
export type UsualKind = (typeof USUAL_KINDS)[number];

/** The range of the error percentage and of the latency. */
export const USUAL_RANGE = "[5m]";
export const LATENCY_QUANTILE = 0.95;

/** With few requests, a single failure is a high percentage. */
export const FAILURES_MIN = 3;

const ERROR_PERCENT_DEFAULT = 5;
const LATENCY_MS_DEFAULT = 100;
const IDLE_MINUTES_DEFAULT = 5;

export interface UsualRule {
  expr: string;
  for?: string;
  severity: string;
  summary: string;
  unit?: string;
}

export interface UsualAlert {
  kind: UsualKind;
  service: string;
  /** As in `usualRule`. */
  threshold: number;
}

interface StoredRule {
  name: string;
  query: string;
  labels: Labels;
  annotations?: Labels;
}

/** The inverse of `usualRule`. Returns nothing for other rules. */
export function parseUsualRule({ name, query, labels, annotations }: StoredRule): UsualAlert | undefined {
  const service = (labels.service_name ?? "").replaceAll(templateText("{{"), "{{");
  const kind = USUAL_KINDS.find((kind) => usualName(kind, service) === name);
  if (!kind) return undefined;
  const limit = Number(/> (\S+)$/.exec(query)?.[1]);
  // The expression has only the rounded minutes.
  const minutes = Number(/at least (\S+) min$/.exec(annotations?.summary ?? "")?.[1]);
  const thresholds = { errors: limit * 100, latency: limit * 1000, traffic: minutes, anomaly: 0 };
  const threshold = Number(thresholds[kind].toPrecision(12));
  return usualRule(kind, service, threshold).expr === query ? { kind, service, threshold } : undefined;
}

export function usualName(kind: UsualKind, service: string): string {
  const prefix = { errors: "Errors of", latency: "Latency of", traffic: "No traffic to", anomaly: "Anomaly in" }[kind];
  return shortenName(`${prefix} ${service}`);
}

/** `threshold` is a percentage of errors, a latency in milliseconds, or the minutes without requests. */
export function usualRule(kind: UsualKind, service: string, threshold: number): UsualRule {
  const subject = templateText(service);
  const scaled = (divisor: number) => Number((threshold / divisor).toFixed(9));
  switch (kind) {
    case "errors": {
      const count = (of: "calls" | "failures") => sumRequests(service, of, "increase", USUAL_RANGE);
      return {
        expr: `((${count("failures")} >= ${FAILURES_MIN}) / ${count("calls")}) > ${scaled(100)}`,
        severity: "critical",
        summary: `{{ humanizePercentage $value }} of the requests to ${subject} failed`,
        unit: "ratio",
      };
    }
    case "latency":
      return {
        expr: `(${latencyQuantile(service, LATENCY_QUANTILE, USUAL_RANGE)}) > ${scaled(1000)}`,
        // One slow minute stays in the range for up to 5 minutes.
        for: "5m",
        severity: "warning",
        summary: `The p95 latency of ${subject} is {{ humanizeDuration $value }}`,
        unit: "seconds",
      };
    case "traffic":
      return {
        expr: noTraffic(service, threshold * MINUTE),
        severity: "critical",
        summary: `${subject} has had no requests for at least ${threshold} min`,
      };
    case "anomaly":
      return {
        expr: `oteld_anomaly_score{service=${quote(service)}} > 0`,
        severity: "warning",
        summary: `${subject} has an anomaly`,
      };
  }
}

/**
 * An idle service has zeros for 15 minutes, and then no series, like a service whose statistics do not exist yet.
 * Its statistics of the last day tell the two apart. After that day, the alert's own series keeps it firing.
 */
function noTraffic(service: string, idle: number): string {
  const window = durationLiteral(Math.ceil((idle + STATISTICS_LAG_MAX) / MINUTE) * MINUTE);
  const requests = (range: string) => sumRequests(service, "calls", "increase", range);
  const ownSeries = `count(count_over_time(ALERTS{alertname=${quote(usualName("traffic", service))}}[1h]))`;
  return `(${requests(`[${window}]`)}\n  or 0 * ${requests("[1d]")}\n  or 0 * ${ownSeries}) == 0`;
}

/** Suggests twice the usual value or the default, whichever is greater, but less than a current incident. */
function aboveUsual(values: number[], standard: number): number {
  const twice = 2 * quantileOf(values, 0.25);
  const latest = values.at(-1) ?? 0;
  // Far below the default, a rise is only noise.
  const isIncident = latest > twice && latest >= standard / 2.5;
  return Number(Math.max(twice, isIncident ? Math.min(standard, latest / 2) : standard).toPrecision(2));
}

export function suggestErrorPercent(ratios: number[]): number {
  const percentages = ratios.map((ratio) => ratio * 100);
  const suggestion = aboveUsual(percentages, ERROR_PERCENT_DEFAULT);
  // A usual percentage above the default is an incident that began before the data.
  return suggestion > 2 * ERROR_PERCENT_DEFAULT ? ERROR_PERCENT_DEFAULT : suggestion;
}

export function suggestLatencyMs(seconds: number[]): number {
  const millis = seconds.map((value) => value * 1000);
  return aboveUsual(millis, LATENCY_MS_DEFAULT);
}

/** Suggests three times the longest pause between requests. `perMinute` has their number in each minute. */
export function suggestIdleMinutes(perMinute: Series["values"]): number {
  const busy = perMinute.flatMap((count, minute) => (count ? [minute] : []));
  const pauses = busy.map((minute, index) => minute - (busy[index - 1] ?? minute) - 1);
  return Math.max(IDLE_MINUTES_DEFAULT, ...pauses.map((pause) => 3 * pause));
}
