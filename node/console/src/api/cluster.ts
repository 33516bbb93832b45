// The read-only part of the admin API (proto/api/src/admin.rs), and the listeners of a node.
import { ADMIN_API, get, map, type Query } from "./http";

export type Verdict = "healthy" | "degraded" | "unavailable";
export type NodeState = "joining" | "active" | "unreachable" | "draining" | "down" | "removed";
export type ReplicaState = "active" | "catching_up" | "unreachable" | "read_only" | "unknown";

export interface ClusterNode {
  name: string;
  address: string;
  roles: ("front" | "storage" | "meta")[];
  zone: string | null;
  /** Null if the node does not respond. */
  version: string | null;
  state: NodeState;
  shards: number;
  disk_bytes: number | null;
  disk_free_bytes: number | null;
  /** Null if the disk lasts for more than a year, or if the node reports no stored data. */
  days_until_full: number | null;
  ingest_items_per_second: number | null;
}

export interface ClusterStatus {
  verdict: Verdict;
  reasons: string[];
  notes: string[];
  meta: { leader: string | null };
  nodes: ClusterNode[];
  shards: { total: number; under_replicated: number; moving: number };
}

export interface Replica {
  node: string;
  state: ReplicaState;
}

export interface Shard {
  shard: number;
  replicas: Replica[];
  /** The target replicas, while the shard moves. */
  new?: Replica[];
  step?: "fencing" | "copying";
}

export interface Rebalance {
  state: "idle" | "running" | "paused" | "cancelled";
  moves: { shard: number; from: string[]; to: string[]; bytes: number | null }[];
  /** The estimated time to completion. */
  seconds: number | null;
}

export interface StorageUsage {
  signal: string;
  /** Absent for segments that mix many tenants. */
  tenant?: string;
  rows: number;
  bytes_by_age: number[];
  /** The part of the bytes that is in the object store. */
  tiered_bytes: number;
  oldest_unix_nano: number | bigint;
}

export const clusterStatus = get<ClusterStatus>(`${ADMIN_API}/cluster/status`);
export const shardList = get<Shard[]>(`${ADMIN_API}/shards`);
export const rebalanceStatus = get<Rebalance>(`${ADMIN_API}/rebalance`);
export const storageUsage = get<StorageUsage[]>(`${ADMIN_API}/storage`);

/** Returns the port on which the node that serves the console receives OTLP/HTTP, if it does. */
export function otlpHttpPort(): Query<number | null> {
  return map(get<{ otlp_http_port: number | null }>("/api/v1/status/listeners"), (body) => body.otlp_http_port);
}
