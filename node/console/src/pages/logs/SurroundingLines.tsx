// Shows what the source of a line logged before and after it, regardless of the filters.
import { surroundingLines, type LogLine } from "../../api/logs";
import { Select } from "../../components/controls";
import { Dialog } from "../../components/layout";
import { Empty, Result } from "../../components/states";
import { digest } from "../../model/line";
import { encodeSource, sourceQuery } from "../../model/logql";
import { param, paramList, replaceParams, viewLink } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { LogExcerpt } from "./LogExcerpt";

const COUNTS = [20, 100, 500] as const;

export function surroundingLink({ unixNano, text, fields }: LogLine): string {
  return viewLink({ around: unixNano, digest: digest(text), source: encodeSource(fields) });
}

export function SurroundingLines() {
  return /^\d+$/.test(param("around")) ? <SurroundingDialog anchor={BigInt(param("around"))} /> : null;
}

function SurroundingDialog({ anchor }: { anchor: bigint }) {
  const count = COUNTS.find((known) => known === Number(param("context"))) ?? COUNTS[0];
  const query = sourceQuery(paramList("source"));
  const result = useQuery(surroundingLines(query, anchor, count));
  const select = (
    <Select
      label="On each side"
      value={`${count}`}
      options={COUNTS.map((known) => [`${known}`, `${known} lines`])}
      onChange={(context) => replaceParams({ context })}
    />
  );
  return (
    <Dialog
      title="Surrounding lines"
      actions={select}
      onClose={() => replaceParams({ around: "", digest: "", source: "", context: "" })}
    >
      <div class="scroll surrounding-lines" tabIndex={0} autofocus>
        <Result of={result}>{(lines) => <Neighbourhood lines={lines} unixNano={anchor} count={count} />}</Result>
      </div>
      <p class="footnote">
        <code>{query}</code>
      </p>
    </Dialog>
  );
}

function Neighbourhood({ lines, unixNano, count }: { lines: LogLine[]; unixNano: bigint; count: number }) {
  const exact = lines.findIndex((line) => line.unixNano === unixNano && digest(line.text) === param("digest"));
  // The text differs if the query has formatted the line.
  const index = exact >= 0 ? exact : lines.findIndex((line) => line.unixNano === unixNano);
  if (index < 0) return <Empty title="Cannot find the line">It may have expired.</Empty>;
  return (
    <LogExcerpt
      lines={lines.slice(Math.max(0, index - count), index + count + 1)}
      anchorId={lines[exact]?.id}
      linksToSpans
    />
  );
}
