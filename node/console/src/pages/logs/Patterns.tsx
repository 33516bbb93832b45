// Summarizes the matching lines as patterns.
import { logPatterns, type LogPattern } from "../../api/logs";
import { primary } from "../../api/schedule";
import { Sparkline } from "../../components/display";
import { NoMatches } from "../../components/search/NoMatches";
import { Result, Skeleton } from "../../components/states";
import { numberColumn, secondary, Table, type Column } from "../../components/Table";
import { PatternText } from "../../components/text";
import { levelColor } from "../../model/plots";
import type { Search } from "../../model/search";
import { range } from "../../state/range";
import { viewLink } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { Level } from "./Level";

const COLUMNS: Column<LogPattern>[] = [
  numberColumn("Lines", ({ count }) => count),
  secondary({ title: "Trend", cell: ({ trend, level }) => <Sparkline values={trend} color={levelColor(level)} /> }),
  { title: "Level", cell: ({ level }) => <Level level={level} />, order: ({ level }) => level },
  {
    title: "Pattern",
    kind: "wide",
    cell: ({ pattern }) => <PatternLink pattern={pattern} />,
  },
];

export function Patterns({ search }: { search: Search }) {
  const result = useQuery(primary(logPatterns(search.query, range.value)));
  return (
    <Result of={result}>
      {(rows) => (
        <Table
          name="Patterns"
          columns={COLUMNS}
          rows={rows}
          empty={result.isLoading ? <Skeleton /> : <NoMatches search={search} />}
        />
      )}
    </Result>
  );
}

function PatternLink({ pattern }: { pattern: string }) {
  const text = <PatternText pattern={pattern} />;
  // As a filter, a pattern without words would match nearly every line.
  if (pattern.replaceAll("<_>", "").trim() === "") return text;
  return (
    <a class="plain" href={viewLink({ pattern, tab: "" })}>
      {text}
    </a>
  );
}
