// Service statistics, error groups and anomalies (proto/api/src/services.rs, proto/api/src/analysis.rs).
import { rfc3339, type TimeRange } from "../model/time";
import { all, get, map, rangeParams, type Query } from "./http";
import { tagValues, type Call } from "./traces";

export interface SpanStatistics {
  count: number;
  errors: number;
  rate: number;
  latency: { p50_ms: number; p95_ms: number; p99_ms: number } | null;
}

export interface Operation extends SpanStatistics {
  name: string;
  kind: string;
}

export interface Service {
  name: string;
  requests: SpanStatistics;
  error_logs: number;
  operations: Operation[];
}

export interface Dependency {
  client: string;
  server: string;
  connection_type: "database" | "messaging_system" | "virtual_node" | null;
  /** The end that sends no spans. */
  virtual_node: "client" | "server" | null;
  calls: number;
  errors: number;
  rate: number;
}

export interface ServiceStatistics {
  total_services: number;
  services: Service[];
  dependencies: Dependency[];
}

export interface ErrorGroup {
  id: string;
  source: "log" | "span";
  service: string;
  exception_type: string | null;
  pattern: string;
  message: string;
  /** Null if `message` includes it. */
  exception_message: string | null;
  root_cause: string | null;
  count: number;
  first_seen: string;
  last_seen: string;
  example_trace_ids: string[];
}

export interface ErrorGroups {
  total: number;
  total_groups: number;
  groups: ErrorGroup[];
}

export interface Evidence {
  kind:
    | "local_latency"
    | "call_latency"
    | "request_latency"
    | "failures"
    | "error_logs"
    | "missing_calls"
    | "missing_requests"
    | "missing_spans";
  subject: string;
  expected: number;
  observed: number;
  is_anomaly: boolean;
  /** Whether it would be an anomaly if the previous day had not had the same change. */
  is_daily: boolean;
  /** When an anomaly began. */
  start: string | null;
  example_trace_id: string | null;
  spans: AffectedSpans | null;
}

/** The failed or slow spans of an anomaly, and the attribute values that set them apart. */
export interface AffectedSpans {
  query: string;
  /** Null for failed spans. */
  slower_than_ms: number | null;
  count: number;
  traits: { text: string; other_share: number; is_upper_bound: boolean }[];
}

export interface Suspect {
  service: string;
  /** Whether it is a database, broker or outside host, which has no spans of its own. */
  is_peer: boolean;
  score: number;
  evidence: Evidence[];
}

export interface RepeatedCall extends Call {
  calls_max: number;
  total_ms: number;
  is_new: boolean;
  example_trace_id: string;
}

export interface Period {
  start: string;
  end: string;
  traces: number;
}

export interface Anomalies {
  is_anomalous: boolean;
  window: Period;
  baseline: Period;
  /** The share of the traces that were compared, if they were a sample. */
  sampled_share?: number;
  /** The most likely cause first. */
  services: Suspect[];
  repeated_calls: RepeatedCall[];
}

export function serviceStatistics(range: TimeRange, service?: string): Query<ServiceStatistics> {
  return get("/api/v1/services/stats", { ...rangeParams(range), service });
}

/** Lists the services that sent any signal. */
export function serviceNames(range: TimeRange): Query<string[]> {
  const labelValues = (api: string) =>
    map(get<{ data?: string[] }>(`${api}/label/service_name/values`, rangeParams(range)), ({ data }) => data ?? []);
  const lists = all(
    tagValues("resource.service.name", range),
    labelValues("/loki/api/v1"),
    labelValues("/prometheus/api/v1"),
  );
  return map(lists, (names) => [...new Set(names.flat())].sort());
}

export function errorGroups(
  range: TimeRange,
  filters: { service: string; source: string; q: string },
): Query<ErrorGroups> {
  return get("/api/v1/errors", { ...rangeParams(range), ...filters });
}

/** Same as `explainAnomalies` with the default baseline, but faster, because the evidence lacks its spans. */
export function findAnomalies(window: TimeRange): Query<Anomalies> {
  return get("/api/v1/anomalies", { ...rangeParams(window), traits: "false" });
}

/** The default baseline is the hour before the window, or before an incident that lasts into it. */
export function explainAnomalies(window: TimeRange, baseline?: TimeRange): Query<Anomalies> {
  const params = baseline && { baseline_start: rfc3339(baseline.start), baseline_end: rfc3339(baseline.end) };
  return get("/api/v1/anomalies", { ...rangeParams(window), ...params });
}
