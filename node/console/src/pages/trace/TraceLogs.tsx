// The log records that carry the id of a trace, or also of one of its spans.
import { searchLogs, type LogLine } from "../../api/logs";
import { Properties } from "../../components/display";
import { Result } from "../../components/states";
import { secondary, Table, type Column } from "../../components/Table";
import { formatPreciseTime } from "../../model/format";
import { fieldQuery } from "../../model/logql";
import type { Labels } from "../../model/series";
import { encodeRange, MINUTE, toMillis, widen, type TimeRange } from "../../model/time";
import { logsLink, traceLink } from "../../state/links";
import { viewLink } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { Level } from "../logs/Level";
import { LogExcerpt } from "../logs/LogExcerpt";

const LINES_MAX = 200;

/** Allows for clock skew, and for records that have only the time of their arrival. */
const MARGIN = 5 * MINUTE;

const COLUMNS: Column<LogLine>[] = [
  secondary({
    title: "Time",
    cell: ({ unixNano }) => <code class="muted">{formatPreciseTime(toMillis(unixNano))}</code>,
  }),
  { title: "Level", cell: ({ fields }) => <Level level={fields.detected_level} /> },
  { title: "Service", cell: ({ fields }) => fields.service_name },
  { title: "Message", kind: "wide", cell: (line) => <Message {...line} /> },
  {
    title: "Span",
    cell: ({ fields }) => fields.trace_id && <a href={traceLink(fields.trace_id, fields.span_id)}>span</a>,
  },
];

function Message({ text, fields }: LogLine) {
  return (
    <details>
      <summary>
        <pre>{text}</pre>
      </summary>
      <Properties values={fields} />
    </details>
  );
}

export function TraceLogs({ ids, range }: { ids: Labels; range: TimeRange }) {
  const searched = widen(range, MARGIN);
  const result = useQuery(searchLogs(fieldQuery(ids), searched, LINES_MAX, "forward"));
  return (
    <Result of={result}>
      {(lines) =>
        lines.length === 0 ? (
          <p class="footnote">
            No log record has the id of this {ids.span_id ? "span" : "trace"}.
            {ids.span_id && <a href={viewLink({ tab: "logs" })}>All logs of the trace</a>}
          </p>
        ) : (
          <>
            {ids.span_id ? (
              <LogExcerpt lines={lines} />
            ) : (
              <div class="trace-logs">
                <Table name="Log lines" columns={COLUMNS} rows={lines} pageSize={LINES_MAX} />
              </div>
            )}
            <p class="footnote">
              {lines.length === LINES_MAX && `Showing the first ${LINES_MAX} lines.`}
              <a href={logsLink(ids, { range: encodeRange(searched) })}>Open in Logs</a>
            </p>
          </>
        )
      }
    </Result>
  );
}
