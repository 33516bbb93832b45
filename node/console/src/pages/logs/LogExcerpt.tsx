// A few log lines in full, with only the fields in which they differ.
import type { LogLine } from "../../api/logs";
import { formatPreciseTime } from "../../model/format";
import { pickLabels, varyingLabels } from "../../model/series";
import { toMillis } from "../../model/time";
import { traceLink } from "../../state/links";
import { Level } from "./Level";

/** The time, the level and the link already stand for these fields. */
const IMPLIED_FIELDS = [
  "detected_level",
  "severity_text",
  "severity_number",
  "observed_timestamp",
  "trace_id",
  "span_id",
  "flags",
];

function reveal(element: HTMLElement | null) {
  element?.scrollIntoView({ block: "center" });
}

interface LogExcerptProps {
  lines: LogLine[];
  /** Highlights this line. */
  anchorId?: string;
  linksToSpans?: boolean;
}

export function LogExcerpt({ lines, anchorId, linksToSpans }: LogExcerptProps) {
  const shown = varyingLabels(lines.map(({ fields }) => fields)).filter((name) => !IMPLIED_FIELDS.includes(name));
  return (
    <ol class="log-excerpt">
      {lines.map(({ id, unixNano, text, fields }) => (
        <li key={id} aria-current={id === anchorId} ref={id === anchorId ? reveal : undefined}>
          <span class="muted">{formatPreciseTime(toMillis(unixNano))}</span>
          <Level level={fields.detected_level} />
          <pre>
            {text}
            <span class="muted">
              {Object.entries(pickLabels(fields, shown)).map(([name, value]) => `  ${name}=${value}`)}
            </span>
          </pre>
          {linksToSpans && fields.trace_id && <a href={traceLink(fields.trace_id, fields.span_id)}>span</a>}
        </li>
      ))}
    </ol>
  );
}
