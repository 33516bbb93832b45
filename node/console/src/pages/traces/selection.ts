// The spans that the explorer compares with the other matches: the failed ones, or a region of the heatmap.
import { HAS_FAILED } from "../../model/errors";
import type { Region } from "../../components/chart/Heatmap";
import { formatDuration, formatRange } from "../../model/format";
import { nanos } from "../../model/spansets";
import type { Term } from "../../model/terms";
import { encodeRange, parseRange, type TimeRange } from "../../model/time";

/** The bounds of the region are durations in milliseconds. */
export interface Selection extends Region {
  isFailed?: boolean;
}

/** Returns `failed`, or a text such as `1024..2048@START/END` with nanoseconds, in which each part is optional. */
export function encodeSelection({ isFailed, above, upTo, time }: Selection): string {
  if (isFailed) return "failed";
  const bounds = [above, upTo].map((bound) => (bound === undefined ? "" : Math.round(bound * 1e6)));
  return bounds.join("..") + (time ? `@${encodeRange(time)}` : "");
}

export function parseSelection(text: string): Selection | undefined {
  if (text === "failed") return { isFailed: true };
  const match = /^(\d{1,18})?\.\.(\d{1,18})?(?:@(.+\/.+))?$/.exec(text);
  if (!match || text === "..") return undefined;
  const [above, upTo] = [match[1], match[2]].map((bound) => (bound ? Number(bound) / 1e6 : undefined));
  const time = parseRange(match[3] ?? "", 0);
  return match[3] && !time ? undefined : { above, upTo, time };
}

/** Returns a TraceQL condition for all but the time. */
export function selectionCondition({ isFailed, above, upTo }: Selection): string {
  const conditions = [
    isFailed && HAS_FAILED,
    above !== undefined && `duration > ${nanos(above)}`,
    upTo !== undefined && `duration <= ${nanos(upTo)}`,
  ];
  return conditions.filter(Boolean).join(" && ") || "true";
}

/** Same as `selectionCondition`, as terms of the search box. */
export function selectionTerms({ isFailed, above, upTo }: Selection): Term[] {
  const bound = (operator: string, millis?: number) =>
    millis === undefined ? [] : [{ key: "duration", operator, value: `${millis}ms` }];
  return isFailed ? [{ key: "status", value: "error" }] : [...bound(">", above), ...bound("<=", upTo)];
}

export function describeSelection({ isFailed, above, upTo, time }: Selection): string {
  if (isFailed) return "Failed spans";
  const bounds = [
    above !== undefined && `over ${formatDuration(above)}`,
    upTo !== undefined && `up to ${formatDuration(upTo)}`,
  ];
  return `Spans ${bounds.filter(Boolean).join(" and ")}${time ? `, ${formatRange(time)}` : ""}`;
}

export function intersect(a: TimeRange, b: TimeRange): TimeRange | undefined {
  const common = { start: Math.max(a.start, b.start), end: Math.min(a.end, b.end) };
  return common.start < common.end ? common : undefined;
}
