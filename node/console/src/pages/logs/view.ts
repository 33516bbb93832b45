// The filters and columns of the Logs page, which live in the URL.
import { addFilter, ALL_LOGS, buildLogQuery, encodeFilter, parseFilters, type Filter } from "../../model/logql";
import { param, paramList, setParams, viewLink } from "../../state/router";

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
  setParams({ filter: addFilter(currentFilters(), filter).map(encodeFilter) });
}

export function removeFilter(filter: Filter) {
  setParams({ filter: paramList("filter").filter((text) => text !== encodeFilter(filter)) });
}

/** Links to the view with a parser stage added, unless the query already has it. */
export function parserLink(parser: string): string | undefined {
  const query = param("q") || ALL_LOGS;
  return query.includes(`| ${parser}`) ? undefined : viewLink({ q: `${query} | ${parser}` });
}

export function currentColumns(): string[] {
  return [...new Set(["service_name", ...paramList("column")])];
}

export function toggleColumn(field: string) {
  const columns = paramList("column");
  setParams({ column: columns.includes(field) ? columns.filter((column) => column !== field) : [...columns, field] });
}
