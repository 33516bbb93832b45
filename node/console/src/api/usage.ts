// The storage usage of a tenant and of the cluster (proto/api/src/usage.rs).
import { ADMIN_API, get, map, type Query } from "./http";

export interface Size {
  bytes: number;
  /** The part of `bytes` from the last 24 hours. */
  last_day_bytes: number;
}

/** A service, a metric or a log pattern. */
export interface UsageRow extends Size {
  signal: "metrics" | "logs" | "traces";
  /** Empty for a service without a name. */
  name: string;
  /** The service of a pattern. */
  service: string | null;
  /** The query that selects the rows, in the language of the signal. */
  selector: string | null;
  /** A shell command that previews a shorter retention. */
  command: string | null;
}

/** The largest rows, and the totals of all rows. */
export interface UsageList {
  rows: UsageRow[];
  count: number;
  bytes: number;
}

export interface Usage {
  services: UsageList;
  metrics: UsageList;
  unread_metrics: UsageList;
  reads_since_unix_nano: number | bigint;
  patterns: UsageList;
}

export interface TenantSize extends Size {
  tenant: string;
  /** Extrapolated in the tenant's first day, and null in its first half hour. */
  daily_growth_bytes: number | null;
  /** The part of `bytes` to which the limit does not apply. */
  rollup_bytes: number;
  bytes_max: number | null;
  /** A shell command that previews a size limit. */
  command: string;
}

export interface ClusterUsage {
  tenants: TenantSize[];
  wal_bytes: number;
}

export function tenantUsage(limit: number): Query<Usage> {
  return get("/api/v1/usage", { limit });
}

export const clusterUsage = get<ClusterUsage>(`${ADMIN_API}/usage`);

/** Lists the tenants with flushed rows. Needs the monitor scope. */
export const storedTenants = map(clusterUsage, ({ tenants }) => tenants.map(({ tenant }) => tenant));

/** Lists the tenants with a policy or recent requests. Needs the admin scope. */
export const activeTenants = map(get<{ tenants: object }>(`${ADMIN_API}/tenants`), ({ tenants }) =>
  Object.keys(tenants),
);
