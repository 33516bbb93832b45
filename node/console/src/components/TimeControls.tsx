// Selects the time range, refreshes the page and copies a permanent link.
import { useRef, useState } from "preact/hooks";
import { formatDateTime, formatRange } from "../model/format";
import { encodeRange, parseDuration, parseRange, type TimeRange } from "../model/time";
import { range, rangeText, setRange } from "../state/range";
import { refresh, viewLink } from "../state/router";
import { REFRESH_INTERVALS, useAutoRefresh } from "../state/useAutoRefresh";
import { CopyButton, IconButton } from "./controls";
import { Icon } from "./Icon";

const PRESETS: Record<string, string> = {
  "5m": "Last 5 minutes",
  "15m": "Last 15 minutes",
  "1h": "Last hour",
  "6h": "Last 6 hours",
  "24h": "Last 24 hours",
  "7d": "Last 7 days",
  "30d": "Last 30 days",
};

export function TimeControls() {
  const popover = useRef<HTMLDivElement>(null);
  const close = () => popover.current?.hidePopover();
  const fixedRange = encodeRange(range.value);
  const interval = useAutoRefresh();
  return (
    <>
      <button class="button" popovertarget="time-range" title="Time range">
        <Icon name="clock" />
        {describe(rangeText.value, range.value)}
        {interval && <span class="muted">every {REFRESH_INTERVALS[interval]}</span>}
        <Icon name="down" />
      </button>
      <div ref={popover} id="time-range" class="time-range" popover="auto">
        <div class="menu">
          {Object.entries(PRESETS).map(([preset, label]) => (
            <a href={viewLink({ range: preset })} aria-current={preset === rangeText.value} onClick={close}>
              {label}
            </a>
          ))}
        </div>
        <div>
          <CustomRange key={fixedRange} onApply={close} />
          {parseDuration(rangeText.value) && <AutoRefresh interval={interval} onApply={close} />}
        </div>
      </div>
      <IconButton icon="refresh" label="Refresh" onClick={refresh} />
      <CopyButton
        icon="link"
        label="Copy a link with fixed times"
        text={location.origin + viewLink({ range: fixedRange, refresh: "" })}
      />
    </>
  );
}

function describe(text: string, selected: TimeRange): string {
  return PRESETS[text] ?? (parseDuration(text) ? `Last ${text}` : formatRange(selected));
}

function AutoRefresh({ interval, onApply }: { interval: string; onApply(): void }) {
  return (
    <nav class="auto-refresh" aria-label="Auto-refresh">
      Auto-refresh
      <div class="tabs">
        {[["", "Off"], ...Object.entries(REFRESH_INTERVALS)].map(([choice, label]) => (
          <a href={viewLink({ refresh: choice })} aria-current={choice === interval} onClick={onApply}>
            {label}
          </a>
        ))}
      </div>
    </nav>
  );
}

function CustomRange({ onApply }: { onApply(): void }) {
  const inputValue = (time: number) => formatDateTime(time).replace(" ", "T");
  const [start, setStart] = useState(inputValue(range.value.start));
  const [end, setEnd] = useState(inputValue(range.value.end));
  const selected = parseRange(`${start}/${end}`, Date.now());

  function apply(event: Event) {
    event.preventDefault();
    if (selected) setRange(selected);
    onApply();
  }
  return (
    <form class="form" onSubmit={apply}>
      <label>
        From
        <input type="datetime-local" step={1} value={start} onInput={(event) => setStart(event.currentTarget.value)} />
      </label>
      <label>
        To
        <input type="datetime-local" step={1} value={end} onInput={(event) => setEnd(event.currentTarget.value)} />
      </label>
      <p class="muted">
        {selected
          ? `Time zone: ${Intl.DateTimeFormat().resolvedOptions().timeZone}`
          : "The start must be before the end."}
      </p>
      <button class="button primary" disabled={!selected}>
        Apply
      </button>
    </form>
  );
}
