// Turns the parameters of a search into a query.
import { assembleSearch, decodeSearch, SIGNALS, splitQuery } from "../model/search";
import type { Search, SearchParams, Signal, Translation } from "../model/search";
import { all, andThen, constant, get, map, type Query } from "./http";

/** Needs no request unless there are terms. */
export function resolveSearch(signal: Signal, params: SearchParams): Query<Search> {
  const bases = params.text.trim() ? splitQuery(signal, params.q).bases : [];
  const translate = (base: string) => get<Translation>("/api/v1/search/translate", { signal, q: params.text, base });
  const terms = all<Translation[]>(...bases.map(translate));
  const source: Query<Search | undefined> = params.of
    ? resolveSearch(SIGNALS[signal].other, decodeSearch(params.of))
    : constant(undefined);
  const search = map(all(terms, source), ([terms, source]) => assembleSearch(signal, params, terms, source?.query));
  return { ...search, key: JSON.stringify([signal, params]) };
}

/** Resolves a search, and then runs the request that `build` makes from its query. */
export function afterSearch<T>(signal: Signal, params: SearchParams, build: (query: string) => Query<T>): Query<T> {
  return andThen(resolveSearch(signal, params), build(SIGNALS[signal].all).key, ({ query }) => build(query));
}
