// The problems of senders (proto/api/src/doctor.rs).
import { rfc3339 } from "../model/time";
import { get, type Query } from "./http";

export interface Finding {
  /** Empty for metrics without a service name, and for a request that was rejected before it was decoded. */
  service: string;
  problem:
    | "rejected_data"
    | "colliding_writers"
    | "missing_service_name"
    | "clock_skew"
    | "ids_in_span_names"
    | "dropped_attributes"
    | "colliding_metric_names"
    | "ids_in_metric_attributes"
    | "coarse_buckets";
  sdk: string | null;
  /** Rejected requests, or else a lower bound of the affected spans, log records and series. */
  count: number;
  last_seen: string;
  example: string;
  /** Settings and commands are in backquotes. */
  remedy: string;
}

export interface DoctorReport {
  /** The number of services that were examined. */
  services: number;
  /** Sorted by service and problem. */
  findings: Finding[];
}

/** Without an end, the range includes timestamps in the future, which reveal clocks that are ahead. */
export function findProblems({ start, end }: { start: number; end?: number }, service?: string): Query<DoctorReport> {
  return get("/api/v1/doctor", { start: rfc3339(start), end: end && rfc3339(end), service });
}
