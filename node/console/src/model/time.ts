// Time ranges, durations and timestamps, in milliseconds unless a name says otherwise.

export const SECOND = 1000;
export const MINUTE = 60 * SECOND;
export const HOUR = 60 * MINUTE;
export const DAY = 24 * HOUR;

const UNITS: Record<string, number> = { s: SECOND, m: MINUTE, h: HOUR, d: DAY };

export interface TimeRange {
  start: number;
  end: number;
}

/** Parses a positive duration such as `15m`. */
export function parseDuration(text: string): number | undefined {
  const [, count, unit = ""] = /^([1-9]\d{0,3})([smhd])$/.exec(text) ?? [];
  return UNITS[unit] && Number(count) * UNITS[unit];
}

/** Parses a duration that ends at `now`, or two RFC 3339 times separated by a slash. */
export function parseRange(text: string, now: number): TimeRange | undefined {
  const duration = parseDuration(text);
  if (duration) return endingAt(now, duration);
  const [start = NaN, end = NaN] = text.split("/").map(Date.parse);
  return start >= 0 && start < end ? { start, end } : undefined;
}

/** The inverse of `parseRange`, widened to multiples of `precision`. */
export function encodeRange({ start, end }: TimeRange, precision = SECOND): string {
  const multiples = [Math.floor(start / precision), Math.ceil(end / precision)];
  return multiples.map((multiple) => rfc3339(multiple * precision).replace(".000", "")).join("/");
}

export function endingAt(end: number, duration: number): TimeRange {
  return { start: Math.max(0, end - duration), end };
}

export function widen({ start, end }: TimeRange, margin: number): TimeRange {
  return { start: Math.max(0, start - margin), end: end + margin };
}

export function rfc3339(time: number): string {
  return new Date(time).toISOString();
}

/** Parses an RFC 3339 time in UTC without losing the digits that `Date` drops. */
export function parseUnixNano(text: string): bigint {
  const [whole, fraction = ""] = text.replace("Z", "").split(".");
  return toNanos(Date.parse(`${whole}Z`)) + BigInt(fraction.padEnd(9, "0"));
}

export function toNanos(millis: number): bigint {
  return BigInt(Math.round(millis)) * 1_000_000n;
}

export function toMillis(nanos: bigint): number {
  return Number(nanos / 1_000_000n) + Number(nanos % 1_000_000n) / 1e6;
}

/** The inverse of `parseUnixNano`. */
export function formatUnixNano(nanos: bigint): string {
  return rfc3339(Number(nanos / 1_000_000n)).replace("Z", `${`${nanos % 1_000_000n}`.padStart(6, "0")}Z`);
}
