// The charts that a service's page offers for the metrics of the semantic conventions.
import type { Metric } from "../../model/metrics";
import { functionsOf, type FunctionName } from "../metrics/selection";

/** A chart's metric, function and breakdown. The breakdown may list the names of one label in several conventions. */
type Variant = [metric: string, fn: FunctionName, ...by: string[]];

/** The charts by title. Each lists the current name first, and then older names or those of Prometheus' clients. */
type Charts = Record<string, Variant[]>;

const HTTP_SERVER = ["http_server_request_duration_seconds", "http_server_duration_milliseconds"];
const HTTP_CLIENT = ["http_client_request_duration_seconds", "http_client_duration_milliseconds"];
const STATUS = ["http_response_status_code", "http_status_code"];
// The Java agent has only the summary of a statement.
const OPERATION = ["db_system_name", "db_operation_name", "db_query_summary"];
const PEER = ["server_address", "net_peer_name"];

function each(metrics: string[], fn: FunctionName, ...by: string[]): Variant[] {
  return metrics.map((metric) => [metric, fn, ...by]);
}

export const SERVICE_CHARTS: Record<string, Charts> = {
  HTTP: {
    "Requests by status": each(HTTP_SERVER, "events", ...STATUS),
    // Flask's older instrumentation has the route in `http_target`.
    "Request duration": each(HTTP_SERVER, "p95", "http_route", "http_target"),
    "Active requests": [["http_server_active_requests", "sum"]],
    "Open connections": [["kestrel_active_connections", "sum"]],
    "Outgoing requests": each(HTTP_CLIENT, "events", ...PEER, ...STATUS),
    "Outgoing request duration": each(HTTP_CLIENT, "p95", ...PEER),
  },
  Database: {
    "Database operations": [["db_client_operation_duration_seconds", "events", ...OPERATION]],
    "Database operation duration": [["db_client_operation_duration_seconds", "p95", ...OPERATION]],
    Connections: [
      ["db_client_connection_count", "sum", "db_client_connection_state", "state"],
      ["db_client_connections_usage", "sum", "state"],
    ],
    "Connection limit": each(["db_client_connection_max", "db_client_connections_max"], "sum"),
    "Requests waiting for a connection": each(
      ["db_client_connection_pending_requests", "db_client_connections_pending_requests"],
      "sum",
    ),
    "Wait for a connection": each(
      ["db_client_connection_wait_time_seconds", "db_client_connections_wait_time_milliseconds"],
      "p95",
    ),
  },
  JVM: {
    "JVM memory": [
      ["jvm_memory_used_bytes", "sum", "jvm_memory_type", "area"],
      ["process_runtime_jvm_memory_usage_bytes", "sum", "type"],
    ],
    "JVM garbage collection duration": [
      ["jvm_gc_duration_seconds", "mean", "jvm_gc_name"],
      ["process_runtime_jvm_gc_duration_seconds", "mean", "gc"],
    ],
    "JVM threads": [
      ["jvm_thread_count", "sum", "jvm_thread_state"],
      ["process_runtime_jvm_threads_count", "sum"],
    ],
  },
  Go: {
    "Go memory": [
      ["go_memory_used_bytes", "sum", "go_memory_type"],
      ...each(["process_runtime_go_mem_heap_alloc_bytes", "go_memstats_heap_alloc_bytes"], "sum"),
    ],
    "Go allocations": each(["go_memory_allocated_bytes_total", "go_memstats_alloc_bytes_total"], "rate"),
    Goroutines: each(["go_goroutine_count", "process_runtime_go_goroutines", "go_goroutines"], "sum"),
  },
  "Node.js": {
    "Event loop utilization": [["nodejs_eventloop_utilization_ratio", "max"]],
    "Event loop delay, p99": each(["nodejs_eventloop_delay_p99_seconds", "nodejs_eventloop_lag_p99_seconds"], "max"),
    "V8 heap": each(["v8js_memory_heap_used_bytes", "nodejs_heap_size_used_bytes"], "sum"),
    "V8 garbage collection duration": [
      ["v8js_gc_duration_seconds", "mean", "v8js_gc_type"],
      ["nodejs_gc_duration_seconds", "mean", "kind"],
    ],
  },
  Python: {
    "Python garbage collections": [["cpython_gc_collections_total", "rate", "generation"]],
    "Python objects collected": [["cpython_gc_collected_objects_total", "rate", "generation"]],
  },
  ".NET": {
    ".NET heap": [
      ["dotnet_gc_last_collection_heap_size_bytes", "sum", "dotnet_gc_heap_generation", "gc_heap_generation"],
      ["process_runtime_dotnet_gc_heap_size_bytes", "sum", "generation"],
    ],
    ".NET garbage collections": [
      ["dotnet_gc_collections_total", "rate", "dotnet_gc_heap_generation", "gc_heap_generation"],
      ["process_runtime_dotnet_gc_collections_count_total", "rate", "generation"],
    ],
    ".NET thread pool queue": each(
      [
        "dotnet_thread_pool_queue_length",
        "dotnet_thread_pool_queue_length_total",
        "process_runtime_dotnet_thread_pool_queue_length",
      ],
      "sum",
    ),
    ".NET exceptions": [
      ["dotnet_exceptions_total", "rate", "error_type"],
      ["process_runtime_dotnet_exceptions_count_total", "rate"],
    ],
  },
  Process: {
    "Process CPU": each(
      [
        "process_cpu_time_seconds_total",
        "jvm_cpu_time_seconds_total",
        "dotnet_process_cpu_time_seconds_total",
        "process_runtime_cpython_cpu_time_seconds_total",
        "process_cpu_seconds_total",
      ],
      "rate",
      "cpu_mode",
      "process_cpu_state",
      "state",
      "type",
    ),
    "Process memory": [
      ...each(
        [
          "process_memory_usage_bytes",
          "process_memory_usage",
          "dotnet_process_memory_working_set_bytes",
          "process_resident_memory_bytes",
        ],
        "sum",
      ),
      ["process_runtime_cpython_memory_bytes", "sum", "type"],
    ],
    "Process threads": each(["process_thread_count", "process_runtime_cpython_thread_count"], "sum"),
    "Open files": each(
      ["process_unix_file_descriptor_count", "process_open_file_descriptor_count", "process_open_fds"],
      "sum",
    ),
  },
};

/** Several processes can report the same host, so these charts never add up instances. */
export const HOST_CHARTS: Charts = {
  "Host CPU": [
    ["system_cpu_time_seconds_total", "avg_rate", "cpu_mode", "state", "system_cpu_state"],
    ["system_cpu_utilization_ratio", "avg", "cpu_mode", "state", "system_cpu_state"],
  ],
  "Host memory": each(["system_memory_usage_bytes", "system_memory_usage"], "avg", "system_memory_state", "state"),
  "Host load": [["system_cpu_load_average_1m", "max", "instance"]],
  "Host disk I/O": [["system_disk_io_bytes_total", "rate", "instance", "disk_io_direction", "direction"]],
  "Host network": each(
    ["system_network_io_bytes_total", "system_network_io_total"],
    "rate",
    "instance",
    "network_io_direction",
    "direction",
  ),
};

export interface ConventionChart {
  title: string;
  metric: Metric;
  fn: FunctionName;
  by: string[];
}

/** Returns the charts for which a metric exists, each with its first such variant. */
export function presentCharts(charts: Charts, metrics: Metric[]): ConventionChart[] {
  const byName = new Map(metrics.map((metric) => [metric.name, metric]));
  return Object.entries(charts).flatMap(([title, variants]) =>
    variants
      .flatMap(([name, fn, ...by]) => {
        const metric = byName.get(name);
        return metric && functionsOf(metric).includes(fn) ? [{ title, metric, fn, by }] : [];
      })
      .slice(0, 1),
  );
}
