// The search of the Logs or Traces page, which lives in the URL.
import type { Query } from "../api/http";
import { afterSearch } from "../api/search";
import { describeSearch, type SearchParams, type Signal } from "../model/search";
import { removeChoices, searchedWords, toggleTerm, type Term } from "../model/terms";
import { param, path, setParams } from "./router";

export function currentSearch(): SearchParams {
  return { text: param("text"), q: param("q"), pattern: param("pattern"), of: param("of") };
}

/** Adds the search to a title. Other pages than Logs and Traces give its parameters other meanings. */
export function withSearchDescription(title: string): string {
  if (path.value !== "logs" && path.value !== "traces") return title;
  return [title, describeSearch(path.value === "logs" ? "logs" : "spans", currentSearch())].filter(Boolean).join(": ");
}

/** The words to highlight in results. */
export function currentWords(): string[] {
  return searchedWords(param("text"));
}

export function toggleSearchTerm(term: Term) {
  setParams({ text: toggleTerm(param("text"), term) });
}

/** Lists the values of a key as if none were chosen, so that the user can add a second one. */
export function facetQuery<T>(signal: Signal, key: string, build: (query: string) => Query<T>): Query<T> {
  const params = { ...currentSearch(), text: removeChoices(param("text"), key) };
  return afterSearch(signal, params, build);
}
