// Puts the findings of the anomaly API into words.
import type { Anomalies, Evidence, Suspect } from "../../api/services";
import { formatCount, formatDuration } from "../../model/format";

export const EVIDENCE_TITLES: Record<Evidence["kind"], string> = {
  local_latency: "Slower operation",
  call_latency: "Slower call",
  request_latency: "Slower requests",
  failures: "More failures",
  error_logs: "More error logs",
  missing_calls: "Missing calls",
  missing_requests: "No longer called",
  missing_spans: "Stopped reporting",
};

/** Healthy windows have a ranking too, so its first service is a cause only if there is an anomaly. */
export function likelyCause(anomalies: Anomalies): Suspect | undefined {
  return anomalies.is_anomalous ? anomalies.services[0] : undefined;
}

export function formatMeasure(kind: Evidence["kind"], value: number): string {
  return kind.endsWith("_latency") ? formatDuration(value) : formatCount(value);
}

export function describeChange({ kind, expected, observed }: Evidence): string {
  return `${formatMeasure(kind, observed)} instead of ${formatMeasure(kind, expected)}`;
}

/**
 * Returns the start of the subject of `error_logs` evidence that is certainly in the log lines. The subject can continue
 * with an exception message and a root cause, which can be in attributes.
 */
export function loggedPart(subject: string): string {
  return subject.replace(/(: |; caused by ).*/s, "");
}

/** Returns text to search for. The pattern itself would miss messages of several lines, as it covers only the first. */
export function longestLiteral(pattern: string): string {
  return pattern
    .split("<_>")
    .reduce((longest, part) => (part.length > longest.length ? part : longest))
    .trim();
}
