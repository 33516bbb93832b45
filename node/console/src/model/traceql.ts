// Builds and classifies TraceQL queries.
import { quote, withoutStrings } from "./syntax";

export type SpanSearch = {
  service?: string;
  operation?: string;
  status?: string;
  /** A minimum duration, such as `100ms`. */
  slower?: string;
};

export function buildTraceQuery({ service, operation, status, slower }: SpanSearch): string {
  const conditions = [
    service && `resource.service.name = ${quote(service)}`,
    operation && `name = ${quote(operation)}`,
    status && (status === "error" ? "status = error" : "status != error"),
    slower && `duration > ${slower}`,
  ].filter(Boolean);
  return conditions.length > 0 ? `{ ${conditions.join(" && ")} }` : "{ }";
}

/** Selects the spans with an attribute value. Returns nothing for arrays and maps, which have no literals. */
export function attributeQuery(scope: "span" | "resource", key: string, value: unknown): string | undefined {
  if (typeof value === "object") return undefined;
  const attribute = `${scope}.${/^[\w.]+$/.test(key) ? key : quote(key)}`;
  // Some SDKs send status codes as strings, and TraceQL does not convert types.
  if (key.endsWith("status_code") && /^(0|[1-9]\d{0,8})$/.test(`${value}`))
    return `{ ${attribute} = ${value} || ${attribute} = "${value}" }`;
  return `{ ${attribute} = ${typeof value === "string" ? quote(value) : value} }`;
}

export function isTraceId(text: string): boolean {
  return /^[0-9a-f]{16,32}$/i.test(text);
}

export function isMetricQuery(query: string): boolean {
  return /\|\s*(rate|\w+_over_time)\s*\(/.test(withoutStrings(query));
}

/** Returns whether a query has neither pipeline stages nor hints, so that the console can append a stage. */
export function isPlainSelection(query: string): boolean {
  return !/\||\bwith\s*\(/.test(withoutStrings(query).replaceAll("||", ""));
}
