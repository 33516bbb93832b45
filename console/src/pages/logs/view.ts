// The filters and columns of the Logs page, which live in the URL.
import { addFilter, buildLogQuery, encodeFilter, parseFilters, type Filter } from "../../model/logql";
import { param, paramList, setParams } from "../../state/router";

export function currentFilters(): Filter[] {
  return parseFilters(paramList("filter"));
}

export function currentQuery(): string {
  return buildLogQuery({
    query: param("q"),
    text: param("text"),
    pattern: param("pattern"),
    filters: currentFilters(),
  });
}

export function applyFilter(filter: Filter) {
  setParams({ filter: addFilter(currentFilters(), filter).map(encodeFilter), line: "" });
}

export function removeFilter(filter: Filter) {
  setParams({ filter: paramList("filter").filter((text) => text !== encodeFilter(filter)) });
}

export function currentColumns(): string[] {
  return [...new Set(["service_name", ...paramList("column")])];
}

export function toggleColumn(field: string) {
  const columns = paramList("column");
  setParams({ column: columns.includes(field) ? columns.filter((column) => column !== field) : [...columns, field] });
}
