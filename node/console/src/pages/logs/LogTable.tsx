// Log lines, one of which can be expanded to show its fields.
import { Fragment } from "preact";
import { useLayoutEffect, useRef } from "preact/hooks";
import type { LogLine } from "../../api/logs";
import { CopyButton, IconButton, LinkButton } from "../../components/controls";
import { Properties } from "../../components/display";
import { Highlight } from "../../components/text";
import { formatPreciseTime } from "../../model/format";
import { guessParser, indentJson, splitAtTraceIds } from "../../model/line";
import { toMillis } from "../../model/time";
import { traceLink } from "../../state/links";
import { FilterButtons } from "./filters";
import { Level } from "./Level";
import { surroundingLink } from "./SurroundingLines";
import { parserLink, toggleColumn } from "./view";

/** More than fits in a row. It keeps huge lines out of the layout until they are expanded. */
const PREVIEW_LENGTH_MAX = 500;

interface LogTableProps {
  lines: LogLine[];
  columns: string[];
  match: string;
  /** The id of the expanded line, or the empty string. */
  openId: string;
  onOpen(id: string): void;
}

export function LogTable({ lines, columns, match, openId, onOpen }: LogTableProps) {
  const table = useRef<HTMLTableElement>(null);
  // Reveals the line that a link names. A line that the user expands later is already in view.
  useLayoutEffect(() => {
    table.current?.querySelector("[aria-expanded=true]")?.scrollIntoView({ block: "center" });
  }, []);

  function toggle(event: MouseEvent, { id }: LogLine) {
    const isSelectingText = event.detail > 0 && getSelection()?.type === "Range";
    if (!isSelectingText) onOpen(id === openId ? "" : id);
  }
  return (
    <div class="scroll">
      <table ref={table} class="table log-table" aria-label="Log lines" onKeyDown={moveFocus}>
        <thead>
          <tr>
            <th>Time</th>
            <th>Level</th>
            {columns.map((column) => (
              <th>{column === "service_name" ? "Service" : column}</th>
            ))}
            <th class="wide">Message</th>
          </tr>
        </thead>
        <tbody>
          {lines.map((line, index) => (
            <Fragment key={line.id}>
              <tr class="log-row" onClick={(event) => toggle(event, line)}>
                <td>
                  <button class="muted" aria-expanded={line.id === openId} tabIndex={index === 0 ? 0 : -1}>
                    {formatPreciseTime(toMillis(line.unixNano))}
                  </button>
                </td>
                <td>
                  <Level level={line.fields.detected_level} />
                </td>
                {columns.map((column) => (
                  <td class="muted">{line.fields[column]}</td>
                ))}
                <td class="log-message">
                  <Highlight text={line.text.slice(0, PREVIEW_LENGTH_MAX)} match={match} />
                </td>
              </tr>
              {line.id === openId && (
                <tr>
                  <td class="log-details" colSpan={columns.length + 3}>
                    <LineDetails line={line} />
                  </td>
                </tr>
              )}
            </Fragment>
          ))}
        </tbody>
      </table>
    </div>
  );
}

function moveFocus(event: KeyboardEvent & { currentTarget: HTMLElement }) {
  const step = { ArrowUp: -1, ArrowDown: 1 }[event.key];
  const buttons = [...event.currentTarget.querySelectorAll<HTMLElement>(".log-row button")];
  const index = buttons.findIndex((button) => button === event.target);
  if (!step || index < 0) return;
  event.preventDefault();
  buttons[index + step]?.focus();
}

function LineDetails({ line }: { line: LogLine }) {
  const { trace_id: traceId, span_id: spanId } = line.fields;
  const parser = guessParser(line.text);
  const parsedLink = parser && parserLink(parser);
  const actions = (field: string, value: string) => (
    <>
      <FilterButtons field={field} value={value} />
      {field !== "service_name" && (
        <IconButton icon="column" label={`Toggle the column ${field}`} onClick={() => toggleColumn(field)} />
      )}
    </>
  );
  return (
    <div class="stack">
      <pre>
        {splitAtTraceIds(indentJson(line.text)).map((part, index) =>
          index % 2 ? <a href={traceLink(part.toLowerCase())}>{part}</a> : part,
        )}
      </pre>
      <div class="row">
        <LinkButton icon="logs" href={surroundingLink(line)}>
          Surrounding lines
        </LinkButton>
        {traceId && (
          <LinkButton icon="traces" href={traceLink(traceId, spanId)}>
            Open the trace
          </LinkButton>
        )}
        {parsedLink && (
          <LinkButton icon="column" href={parsedLink}>
            Extract {parser} fields
          </LinkButton>
        )}
        <CopyButton label="Copy the line" text={line.text} />
      </div>
      <Properties values={line.fields} actions={actions} />
    </div>
  );
}
