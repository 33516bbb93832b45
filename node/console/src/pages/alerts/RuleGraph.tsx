// Opens the graph of a rule's expression. A threshold hides all values that do not pass it, so it is drawn apart.
import { useEffect } from "preact/hooks";
import { withoutPreview } from "../../api/http";
import { evaluate } from "../../api/sources";
import { Skeleton } from "../../components/states";
import { splitThreshold } from "../../model/alert";
import { rateGrid } from "../../model/series";
import type { Language } from "../../model/source";
import { range } from "../../state/range";
import { param, replaceLocation, viewLink } from "../../state/router";
import { useQuery } from "../../state/useQuery";

/** Among more series, those that fire would be hard to find, so the threshold keeps selecting them. */
const SERIES_MAX = 30;
const TRIAL_STEPS = 10;

export function RuleGraph({ language }: { language: Language }) {
  const parts = splitThreshold(param("q"));
  const grid = rateGrid(range.value, TRIAL_STEPS);
  const { data, isLoading } = useQuery(parts && withoutPreview(evaluate({ language, query: parts.query }, grid)));
  useEffect(() => {
    if (isLoading) return;
    const isSplit = parts && data && data.series.length <= SERIES_MAX;
    // Only the page of metrics draws several queries.
    const q = isSplit ? [parts.query, ...(language === "promql" ? [parts.threshold] : [])] : param("q");
    replaceLocation(viewLink({ q, rule: "" }));
  }, [isLoading]);
  return <Skeleton />;
}
