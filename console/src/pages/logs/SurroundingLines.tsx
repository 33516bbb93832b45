// Shows what the source of a line logged before and after it, regardless of the filters.
import { surroundingLines, type LogLine } from "../../api/logs";
import { Select } from "../../components/controls";
import { Dialog } from "../../components/layout";
import { Empty, Result } from "../../components/states";
import { buildLogQuery, encodeFilter, parseFilters, sourceFilters } from "../../model/logql";
import { param, paramList, replaceParams, viewLink } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { LogExcerpt } from "./LogExcerpt";

const COUNTS = [20, 100, 500] as const;

export function surroundingLink({ unixNano, fields }: LogLine): string {
  return viewLink({ around: unixNano, source: sourceFilters(fields).map(encodeFilter) });
}

export function SurroundingLines() {
  return /^\d+$/.test(param("around")) ? <SurroundingDialog anchor={BigInt(param("around"))} /> : null;
}

function SurroundingDialog({ anchor }: { anchor: bigint }) {
  const count = COUNTS.find((known) => known === Number(param("context"))) ?? COUNTS[0];
  const query = buildLogQuery({ filters: parseFilters(paramList("source")) });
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
      onClose={() => replaceParams({ around: "", source: "", context: "" })}
    >
      <div class="scroll surrounding-lines" tabIndex={0}>
        <Result of={result}>
          {(lines) =>
            lines.length > 0 ? (
              <LogExcerpt lines={lines} anchor={anchor} linksToSpans />
            ) : (
              <Empty title="No lines within an hour" />
            )
          }
        </Result>
      </div>
      <p class="footnote">
        <code>{query}</code>
      </p>
    </Dialog>
  );
}
