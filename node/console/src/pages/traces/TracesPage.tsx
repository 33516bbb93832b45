// Searches spans, and shows the result in the form that suits the query.
import { map } from "../../api/http";
import { traceMetrics, traceTotals } from "../../api/traces";
import { Graph } from "../../components/chart/Graph";
import { Page } from "../../components/layout";
import { NoMatches } from "../../components/search/NoMatches";
import { TimeControls } from "../../components/TimeControls";
import { parseSides } from "../../model/comparison";
import type { Search } from "../../model/search";
import { rateGrid } from "../../model/series";
import { durationHistogramInput, histogramField } from "../../model/spansets";
import { isComparison, isMetricQuery } from "../../model/traceql";
import { range } from "../../state/range";
import { Comparison } from "./Comparison";
import { Explorer } from "./Explorer";
import { Histograms } from "./Histograms";
import { SearchForm } from "./SearchForm";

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
  return <Graph query={traceMetrics(query, rateGrid(range.value, 120))} />;
}
