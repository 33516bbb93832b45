// The ticks of a time axis.
import { formatTimestamp } from "../../model/format";
import { bucketGrid, timestamps } from "../../model/series";
import { DAY, MINUTE, type TimeRange } from "../../model/time";

/** Returns times within the range that are round in the browser's time zone. */
export function timeTicks({ start, end }: TimeRange, countMax: number): number[] {
  const offset = new Date(start).getTimezoneOffset() * MINUTE;
  const local = bucketGrid({ start: start - offset, end: end - offset }, Math.max(countMax, 1));
  return timestamps(local)
    .map((time) => time + offset)
    .filter((time) => time < end);
}

export function timeLabels(ticks: number[]): string[] {
  const [first = 0, second = 0] = ticks;
  return ticks.map((tick) => {
    const [date = "", time = ""] = formatTimestamp(tick).split(" ");
    if (second - first >= DAY || time === "00:00:00.000") return date;
    return time.slice(0, second - first >= MINUTE ? "hh:mm".length : "hh:mm:ss".length);
  });
}
