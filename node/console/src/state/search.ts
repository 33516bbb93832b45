// The search of the Logs or Traces page, which lives in the URL.
import type { Query } from "../api/http";
import { afterSearch } from "../api/search";
import type { SearchParams, Signal } from "../model/search";
import { addTerm, removeChoices, searchedWords, toggleTerm, type Term } from "../model/terms";
import { param, setParams } from "./router";

export function currentSearch(): SearchParams {
  return { text: param("text"), q: param("q"), pattern: param("pattern"), of: param("of") };
}

/** The words to highlight in results. */
export function currentWords(): string[] {
  return searchedWords(param("text"));
}

export function addSearchTerms(...terms: Term[]) {
  setParams({ text: terms.reduce(addTerm, param("text")) });
}

export function toggleSearchTerm(term: Term) {
  setParams({ text: toggleTerm(param("text"), term) });
}

/** Lists the values of a key as if none were chosen, so that the user can add a second one. */
export function facetQuery<T>(signal: Signal, key: string, build: (query: string) => Query<T>): Query<T> {
  const params = { ...currentSearch(), text: removeChoices(param("text"), key) };
  return afterSearch(signal, params, build);
}
