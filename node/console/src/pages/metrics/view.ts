// The explorer's state in the URL.
import type { Params } from "../../model/params";
import { encodeFilter, parseFilters, type Filter } from "../../model/promql";
import { paramList, setParams } from "../../state/router";

/** The value of `by` for a total. Without `by`, a metric has its default breakdown. */
const NO_BREAKDOWN = "-";

/** Leaves the details of a metric. */
export const GRID_PARAMS: Params = { metric: "", fn: "", by: "", filter: "" };

export function selectedBreakdown(): string[] | undefined {
  const labels = paramList("by");
  return labels.length > 0 ? labels.filter((label) => label !== NO_BREAKDOWN) : undefined;
}

export function breakdownParams(labels: string[]): Params {
  return { by: labels.length > 0 ? labels : NO_BREAKDOWN };
}

export function selectedFilters(): Filter[] {
  return parseFilters([...new Set(paramList("filter"))]);
}

export function setFilters(filters: Filter[]) {
  setParams({ filter: filters.map(encodeFilter) });
}

/** Replaces any filter for the same label and value, which could contradict the new one. */
export function addFilter(added: Filter) {
  setFilters([
    ...selectedFilters().filter(({ label, value }) => label !== added.label || value !== added.value),
    added,
  ]);
}
