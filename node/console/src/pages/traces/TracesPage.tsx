// Searches spans, and shows the result in the form that suits the query.
import { map } from "../../api/http";
import { traceMetrics, traceTotals } from "../../api/traces";
import { Graph } from "../../components/chart/Graph";
import { Chip } from "../../components/controls";
import { Page } from "../../components/layout";
import { NoMatches } from "../../components/search/NoMatches";
import { TimeControls } from "../../components/TimeControls";
import { parseSides } from "../../model/comparison";
import type { Search } from "../../model/search";
import { fixedGrid, rateGrid } from "../../model/series";
import { durationHistogramInput, histogramField } from "../../model/spansets";
import { parseDuration } from "../../model/time";
import { isComparison, isMetricQuery } from "../../model/traceql";
import { range } from "../../state/range";
import { param, setParams } from "../../state/router";
import { Comparison } from "./Comparison";
import { Explorer } from "./Explorer";
import { Histograms } from "./Histograms";
import { SearchForm } from "./SearchForm";

/** A graph whose URL sets its step shows only so many of the newest steps. */
const FIXED_STEPS_MAX = 1440;

export function TracesPage() {
  return (
    <Page title="Traces" actions={<TimeControls />}>
      <SearchForm>{(search) => <Answer search={search} />}</SearchForm>
    </Page>
  );
}

function Answer({ search }: { search: Search }) {
  const { query } = search;
  if (isComparison(query)) return <Comparison query={map(traceTotals(query, range.value), parseSides)} />;
  const spans = isMetricQuery(query) ? durationHistogramInput(query) : query;
  if (spans) return <Explorer query={spans} empty={<NoMatches search={search} />} />;
  const field = histogramField(query);
  if (field) return <Histograms query={query} field={field} />;
  const step = parseDuration(param("step"));
  if (!step) return <Graph query={traceMetrics(query, rateGrid(range.value, 120))} />;
  const { start, end } = range.value;
  const grid = fixedGrid({ start: Math.max(start, end - FIXED_STEPS_MAX * step), end }, step);
  const chip = <Chip text="fixed step" onRemove={() => setParams({ step: "" })} />;
  return <Graph query={traceMetrics(query, grid)} actions={chip} />;
}
