// Repeats the queries of the page at the interval in the URL.
import { useEffect } from "preact/hooks";
import { parseDuration, SECOND } from "../model/time";
import { rangeText } from "./range";
import { param, refresh } from "./router";
import { isAnyQueryRunning } from "./useQuery";

export const REFRESH_INTERVALS: Record<string, string> = { "10s": "10 s", "30s": "30 s", "1m": "1 min", "5m": "5 min" };

/** Returns the interval in effect. It is empty if none is selected, or if the time range is fixed. */
export function useAutoRefresh(): string {
  const isOn = Object.hasOwn(REFRESH_INTERVALS, param("refresh")) && parseDuration(rangeText.value);
  const interval = isOn ? param("refresh") : "";
  useEffect(() => {
    if (!interval) return;
    let timer = setTimeout(tick, parseDuration(interval));
    function tick() {
      // A refresh cancels the running queries, so that a slow one would never finish. It also resets forms.
      const mustWait = document.hidden || isAnyQueryRunning() || document.querySelector("dialog[open], :popover-open");
      if (!mustWait) refresh();
      timer = setTimeout(tick, mustWait ? SECOND : parseDuration(interval));
    }
    return () => clearTimeout(timer);
  }, [interval]);
  return interval;
}
