// The selected time range.
import { computed } from "@preact/signals";
import type { Params } from "../model/params";
import { encodeRange, endingAt, HOUR, parseRange, widen, type TimeRange } from "../model/time";
import { now, param, setParams } from "./router";

export const DEFAULT_RANGE = "1h";

/** The `range` parameter, or its default if it is absent or invalid. */
export const rangeText = computed(() => (parseRange(param("range"), now.value) ? param("range") : DEFAULT_RANGE));

export const range = computed(() => parseRange(rangeText.value, now.value) ?? endingAt(now.value, HOUR));

export function setRange(selected: TimeRange) {
  setParams({ range: encodeRange(selected) });
}

/** Returns the parameters with which a link covers `target`: none if the selected range does, else the hour around it. */
export function covering(target: TimeRange): Params {
  const isCovered = range.value.start <= target.start && target.start <= range.value.end;
  return isCovered ? {} : { range: encodeRange(widen(target, HOUR / 2)) };
}
