// The selected time range.
import { computed } from "@preact/signals";
import { encodeRange, endingAt, HOUR, parseRange, type TimeRange } from "../model/time";
import { now, param, setParams } from "./router";

/** The `range` parameter, or its default if it is absent or invalid. */
export const rangeText = computed(() => (parseRange(param("range"), now.value) ? param("range") : "1h"));

export const range = computed(() => parseRange(rangeText.value, now.value) ?? endingAt(now.value, HOUR));

export function setRange(selected: TimeRange) {
  setParams({ range: encodeRange(selected) });
}
