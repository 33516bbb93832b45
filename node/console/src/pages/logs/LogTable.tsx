// Log lines, one of which can be expanded to show its fields.
import { Fragment } from "preact";
import { useLayoutEffect, useRef } from "preact/hooks";
import type { LogLine } from "../../api/logs";
import { Toggle } from "../../components/controls";
import { Highlight } from "../../components/text";
import { formatPreciseTime } from "../../model/format";
import { matchingFields } from "../../model/line";
import { toMillis } from "../../model/time";
import { param, replaceParams } from "../../state/router";
import { FIXED_COLUMNS } from "./columns";
import { Level } from "./Level";
import { LineDetails } from "./LineDetails";

/** More than fits in a row. It keeps huge lines out of the layout until they are expanded. */
const PREVIEW_LENGTH_MAX = 500;

/** The same limit, if the lines wrap. */
const WRAPPED_LENGTH_MAX = 4000;

interface LogTableProps {
  lines: LogLine[];
  columns: string[];
  /** Highlights these words. */
  words: string[];
  /** The id of the expanded line, or the empty string. */
  openId: string;
  onOpen(id: string): void;
}

function isWrapping(): boolean {
  return param("wrap") !== "";
}

export function WrapToggle() {
  return (
    <Toggle isOn={isWrapping()} onChange={(isOn) => replaceParams({ wrap: isOn ? 1 : "" })}>
      Wrap lines
    </Toggle>
  );
}

export function LogTable({ lines, columns, words, openId, onOpen }: LogTableProps) {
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
      <table ref={table} class="table log-table" aria-label="Log lines" data-wrap={isWrapping()} onKeyDown={moveFocus}>
        <thead>
          <tr>
            <th>Time</th>
            <th>Level</th>
            {columns.map((column) => (
              <th>{FIXED_COLUMNS.get(column) ?? column}</th>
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
                  <Preview line={line} words={words} />
                </td>
              </tr>
              {line.id === openId && (
                <tr>
                  <td class="log-details" colSpan={columns.length + 3}>
                    <LineDetails line={line} words={words} />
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

/** The start of the text, and the fields that explain why the line matches. */
function Preview({ line, words }: { line: LogLine; words: string[] }) {
  const lengthMax = isWrapping() ? WRAPPED_LENGTH_MAX : PREVIEW_LENGTH_MAX;
  return (
    <>
      <Highlight text={line.text.slice(0, lengthMax)} match={words} />
      {line.text.length > lengthMax && "…"}
      {matchingFields(line.text, line.fields, words).map((field) => (
        <span class="muted">
          {" "}
          <Highlight text={field} match={words} />
        </span>
      ))}
    </>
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
