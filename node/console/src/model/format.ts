// Formats numbers and times for display. Times are in the browser's time zone.
import { DAY, HOUR, MINUTE, SECOND, type TimeRange } from "./time";

export const ABSENT = "–";

const whole = new Intl.NumberFormat("en-US", { maximumFractionDigits: 0 });
const short = new Intl.NumberFormat("en-US", { maximumSignificantDigits: 3 });
const compact = new Intl.NumberFormat("en-US", { notation: "compact", maximumSignificantDigits: 4 });

export function formatCount(count: number): string {
  return whole.format(count);
}

export function plural(count: number, noun: string): string {
  return `${formatCount(count)} ${noun}${count === 1 ? "" : "s"}`;
}

export function formatNumber(value: number): string {
  const magnitude = Math.abs(value);
  return magnitude >= 1e15 || (magnitude > 0 && magnitude < 1e-4) ? value.toExponential(2) : compact.format(value);
}

export function formatRate(perSecond: number): string {
  return `${formatNumber(Number(perSecond.toPrecision(3)))}/s`;
}

export function formatPercent(ratio: number): string {
  return ratio > 0 && ratio < 0.001 ? "<0.1%" : `${Number((ratio * 100).toFixed(1))}%`;
}

export function formatDuration(millis: number): string {
  const magnitude = Math.abs(Number(millis.toPrecision(3)));
  if (magnitude === 0) return "0 ms";
  if (magnitude < 1) return `${short.format(millis * 1000)} µs`;
  if (magnitude < SECOND) return `${short.format(millis)} ms`;
  if (magnitude < MINUTE) return `${short.format(millis / SECOND)} s`;
  if (magnitude < HOUR) return `${short.format(millis / MINUTE)} min`;
  return `${short.format(millis / HOUR)} h`;
}

/** Rounds down to a whole unit. An age is negative if the browser's clock is behind, and then counts as zero. */
export function formatAge(millis: number): string {
  const units = Object.entries({ d: DAY, h: HOUR, min: MINUTE });
  const [name, size] = units.find(([, size]) => millis >= 2 * size) ?? ["s", SECOND];
  return `${Math.floor(Math.max(millis, 0) / size)} ${name}`;
}

export function formatBytes(bytes: number): string {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(bytes, 1)) / 10), units.length - 1);
  return `${short.format(bytes / 1024 ** power)} ${units[power]}`;
}

/** Formats a value that the server may not know. */
export function optional(value: number | null | undefined, format: (value: number) => string): string {
  return value == null ? ABSENT : format(value);
}

/** Returns a text such as `2026-01-31 14:05:09.042`. */
export function formatTimestamp(time: number | string): string {
  const date = new Date(time);
  const local = new Date(date.getTime() - date.getTimezoneOffset() * MINUTE);
  return local.toISOString().slice(0, -1).replace("T", " ");
}

/** Same as `formatTimestamp`, without milliseconds. */
export function formatDateTime(time: number): string {
  return formatTimestamp(time).slice(0, -".000".length);
}

/** Same as `formatTimestamp`, without the date if it is today's. */
export function formatPreciseTime(time: number | string): string {
  return formatTimestamp(time).replace(formatTimestamp(Date.now()).slice(0, "YYYY-MM-DD ".length), "");
}

/** Same as `formatPreciseTime`, without milliseconds. */
export function formatTime(time: number | string): string {
  return formatPreciseTime(time).slice(0, -".000".length);
}

/** Omits the dates only if both are today's: a time without a date would seem to have the date of the other. */
export function formatRange({ start, end }: TimeRange): string {
  const times = [start, end];
  const isToday = times.every((time) => formatPreciseTime(time) !== formatTimestamp(time));
  return times.map((time) => (isToday ? formatTime(time) : formatDateTime(time))).join(" – ");
}

/** Formats an attribute value of any type. */
export function formatValue(value: unknown): string {
  if (typeof value !== "object") return String(value);
  return JSON.stringify(value, (_, inner) => (typeof inner === "bigint" ? String(inner) : inner));
}
